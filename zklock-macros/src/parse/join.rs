//! Parses `#[tx(join)]`, whose argument is a pool or a transaction to join.

use proc_macro2::{Ident, Span, TokenStream};
use syn::{Attribute, Lifetime, Meta, Pat, Type, spanned::Spanned};

use crate::errors::Errors;

/// The argument that callers pass for a `#[tx(join)]` parameter.
///
/// The plan works on a signature without this argument, so no path or key can use it, and `once` does not compare it.
pub(crate) struct Join {
    /// The tokens in the parentheses of `#[tx(..)]`.
    pub(crate) written: TokenStream,
    /// The name of the argument. The body does not see it, because the `#[tx]` binding has the same name.
    pub(crate) source: Ident,
    /// The position among the parameters that callers see.
    pub(crate) position: usize,
    /// The lifetime of the parameter's reference, if it has a name.
    pub(crate) lifetime: Option<Lifetime>,
    /// Whether the attribute and the parameter's type have no error.
    pub(crate) is_valid: bool,
}

impl Join {
    /// Returns `None` for a plain `#[tx]`. Wrong options still count as `join`, which spares the callers follow-up errors.
    pub(super) fn parse(
        marker: &Attribute,
        pat: &Pat,
        ty: &Type,
        position: usize,
        errors: &mut Errors,
    ) -> Option<Self> {
        let written = match &marker.meta {
            Meta::Path(_) => return None,
            Meta::List(list) => list.tokens.clone(),
            Meta::NameValue(_) => TokenStream::new(),
        };

        let is_valid = syn::parse2::<Ident>(written.clone()).is_ok_and(|option| option == "join");
        if !is_valid {
            errors.at(
                marker,
                "the only option of `#[tx]` is `join`; write `#[tx]` or `#[tx(join)]`, and put other options in \
                 the function's attribute",
            );
        }

        let mut source = match pat {
            Pat::Ident(pat) => pat.ident.clone(),
            _ => Ident::new("__source", Span::call_site()),
        };
        // With this span, lints treat the name as generated, so they do not report the use of a `_tx`.
        source.set_span(Span::call_site().located_at(pat.span()));

        let lifetime = if let Type::Reference(reference) = ty { reference.lifetime.clone() } else { None };
        Some(Self { written, source, position, lifetime, is_valid })
    }
}
