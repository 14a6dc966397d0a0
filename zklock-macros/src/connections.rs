//! Finds the parameters through which a caller may pass in its own transaction.

use proc_macro2::Ident;
use syn::{FnArg, Pat, Signature, Type};

use crate::injected::{is_mutable, ungrouped};

/// Returns the names of the `&mut` parameters, any of which may be a database connection.
///
/// The body may write through such a parameter in a transaction that ends after the call returns. A
/// macro cannot resolve types, so the generated code lets the compiler determine which of the
/// parameters are connections.
pub(crate) fn possible_connections(sig: &Signature) -> Vec<Ident> {
    let name = |input: &FnArg| {
        let FnArg::Typed(param) = input else { return None };
        // A conditionally compiled parameter may not exist, so the generated code must not refer to
        // it.
        if param.attrs.iter().any(|attr| attr.path().is_ident("cfg") || attr.path().is_ident("cfg_attr")) {
            return None;
        }
        match (&*param.pat, ungrouped(&param.ty)) {
            (Pat::Ident(pat), Type::Reference(reference)) if is_mutable(reference) => Some(pat.ident.clone()),
            _ => None,
        }
    };
    sig.inputs.iter().filter_map(name).collect()
}
