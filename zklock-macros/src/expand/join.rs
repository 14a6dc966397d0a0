//! Generates the parameter through which the callers of a `#[tx(join)]` function pass a pool or a transaction.

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use syn::{
    Lifetime, Signature, Type, TypeParamBound, TypeTraitObject, parse_quote, spanned::Spanned,
    visit_mut::VisitMut,
};

use super::{editor, spans::respan};
use crate::parse::{injected::Param, join::Join};

/// The text that an editor shows for `join`.
const SUMMARY: &str = "Lets callers pass a pool to begin a transaction, or their own transaction to join it.";

/// Returns the signature that callers see. If `tx` has `join`, that signature takes an `impl Source` in its place.
pub(super) fn signature(sig: &Signature, tx: Option<&Param>, rt: &TokenStream) -> Signature {
    let mut sig = sig.clone();
    let Some(Param { ty, join: Some(join), .. }) = tx else { return sig };

    let bounds = match ty {
        // To complete `join`, rust-analyzer also expands a misspelled copy, whose hint must be at the same offset.
        Type::Reference(reference) if join.is_valid || editor::is_host() => {
            source_bounds(&reference.elem, join, &sig, rt)
        }
        // The macro has reported an error, so any argument will do.
        _ => quote!(::core::marker::Sized),
    };
    let source = &join.source;
    sig.inputs.insert(join.position, parse_quote!(#source: impl #bounds));
    sig
}

/// Generates the same bounds as `impl Source<'_, DB>` has, so that a trait can declare the method with that type.
fn source_bounds(connection: &Type, join: &Join, sig: &Signature, rt: &TokenStream) -> TokenStream {
    let span = connection.span();
    let mut connection = connection.clone();
    MakeStatic.visit_type_mut(&mut connection);
    let database = respan(&quote!(<#connection as #rt::TxParam>::Database), span);

    let mut boxed = BoxedLifetime(None);
    if sig.asyncness.is_none() {
        boxed.visit_return_type_mut(&mut sig.output.clone());
    }
    let outlives = boxed.0.as_ref().map(|lifetime| quote!(+ #lifetime));

    let lifetime = match join.lifetime.as_ref().or(boxed.0.as_ref()) {
        Some(lifetime) => quote!(#lifetime),
        None if sig.asyncness.is_some() => quote!('_),
        // Only an `async fn` may have an anonymous lifetime in `impl Trait`.
        None => quote!('static),
    };
    respan(&quote!(#rt::Source<#lifetime, #database> #outlives), span)
}

/// Generates the statement that gives `join` completion and a hover, as [`editor::hints`] does for the other options.
pub(super) fn hint(tx: Option<&Param>) -> Option<TokenStream> {
    let join = tx?.join.as_ref().filter(|_| editor::is_host())?;
    let written: Ident = syn::parse2(join.written.clone()).ok()?;
    Some(quote!({
        #[allow(non_upper_case_globals)]
        mod options {
            #[doc = #SUMMARY]
            pub const join: () = ();
        }
        use options::#written as _;
    }))
}

/// A visitor that replaces lifetimes with `'static`. They do not affect the database, and each `'_` would give the
/// function another lifetime parameter.
struct MakeStatic;

impl VisitMut for MakeStatic {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        *lifetime = Lifetime::new("'static", lifetime.span());
    }
}

/// A visitor that finds the lifetime of a boxed future, such as `'async_trait`, which the argument must outlive.
struct BoxedLifetime(Option<Lifetime>);

impl VisitMut for BoxedLifetime {
    fn visit_type_trait_object_mut(&mut self, future: &mut TypeTraitObject) {
        self.0 = future.bounds.iter().find_map(|bound| match bound {
            TypeParamBound::Lifetime(lifetime) => Some(lifetime.clone()),
            _ => None,
        });
    }
}
