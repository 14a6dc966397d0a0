//! Finds the parameters through which a caller may pass in its own transaction.
//!
//! The body may write through such a parameter in a transaction that ends after the call returns. A
//! macro cannot resolve types, so the generated code describes each candidate to the runtime.

use proc_macro2::{Ident, TokenStream};
use quote::ToTokens;
use syn::{Attribute, FnArg, Pat, ReceiverKind, Signature, Type, parse_quote};

use crate::syntax::{is_mutable, mentions, ungrouped};

/// The names of common types that cannot borrow a connection. Leaving them out only shortens the
/// generated code.
const PLAIN: [&str; 11] =
    ["bool", "i32", "i64", "u32", "u64", "usize", "str", "String", "Duration", "LockPath", "Locks"];

/// A parameter that may be a connection, or may contain one.
pub(crate) struct Candidate {
    /// The `#[cfg]` attributes of the parameter.
    pub(crate) cfgs: Vec<Attribute>,
    /// The name of the parameter, unless it is `self` or a pattern.
    pub(crate) name: Option<Ident>,
    /// The type of the parameter, or `None` if it cannot be written in an expression, as is the case
    /// for `impl Trait`.
    pub(crate) ty: Option<Type>,
    /// Whether the parameter is a `&mut` reference with a name.
    pub(crate) is_mutable: bool,
}

/// Returns the parameters of `sig` through which `body` may reach a connection.
pub(crate) fn candidates(sig: &Signature, body: &TokenStream) -> Vec<Candidate> {
    let candidate = |input: &FnArg| {
        let (attrs, name, ty): (_, _, Type) = match input {
            FnArg::Receiver(receiver) => match &receiver.kind {
                ReceiverKind::Reference(_, _, mutable) => {
                    (&receiver.attrs, None, parse_quote!(&#mutable Self))
                }
                ReceiverKind::Typed(_, ty) => (&receiver.attrs, None, (**ty).clone()),
                _ => (&receiver.attrs, None, parse_quote!(Self)),
            },
            FnArg::Typed(param) => match &*param.pat {
                Pat::Wild(_) => return None,
                Pat::Ident(pat) if pat.by_ref.is_none() && pat.subpat.is_none() => {
                    (&param.attrs, Some(pat.ident.clone()), ungrouped(&param.ty).clone())
                }
                _ => (&param.attrs, None, ungrouped(&param.ty).clone()),
            },
        };

        // A `cfg_attr` can expand to a `cfg` that removes the parameter.
        if is_plain(&ty) || attrs.iter().any(|attr| attr.path().is_ident("cfg_attr")) {
            return None;
        }

        let is_mutable = name.is_some() && matches!(&ty, Type::Reference(reference) if is_mutable(reference));
        // A macro in the type may expand to `impl Trait`.
        let ty = Some(ty)
            .filter(|ty| !mentions(ty.to_token_stream(), "impl") && !mentions(ty.to_token_stream(), "!"));

        // Without a type, the generated code needs the value. A boxed future must not capture a value
        // that the body does not use.
        let is_used = name.as_ref().is_some_and(|name| mentions(body.clone(), &name.to_string()));

        let cfgs = attrs.iter().filter(|attr| attr.path().is_ident("cfg")).cloned().collect();
        (ty.is_some() || is_mutable || is_used).then_some(Candidate { cfgs, name, ty, is_mutable })
    };

    sig.inputs.iter().filter_map(candidate).collect()
}

fn is_plain(ty: &Type) -> bool {
    match ungrouped(ty) {
        Type::Reference(reference) => is_plain(&reference.elem),
        Type::Path(path) => PLAIN.iter().any(|name| path.path.is_ident(name)),
        _ => false,
    }
}
