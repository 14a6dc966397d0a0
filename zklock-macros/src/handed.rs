use proc_macro2::Ident;
use syn::{FnArg, Pat, Signature, Type};

use crate::injected::{is_mutable, ungrouped};

/// The parameters that may be connections: what their types really are, the compiler finds out. Whoever writes through one
/// of them may do so in a transaction that ends later than the call.
pub(crate) fn handed(sig: &Signature) -> Vec<Ident> {
    let name = |input: &FnArg| {
        let FnArg::Typed(param) = input else { return None };
        // It may not be there.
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
