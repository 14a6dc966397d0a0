//! Chooses the spans of generated code, which errors, editors and coverage reports rely on.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::token::Brace;

use super::editor;

/// Returns a hygienic identifier, which the user's code can neither see nor shadow.
pub(super) fn local(name: &str) -> Ident {
    // rust-analyzer offers hygienic names as completions, in place of a user's equal name.
    let prefix = if editor::is_host() { "__" } else { "" };
    Ident::new(&format!("{prefix}{name}"), Span::mixed_site())
}

/// Returns a hygienic identifier whose errors point at `span`.
pub(super) fn local_at(name: &str, span: Span) -> Ident {
    Ident::new(name, Span::mixed_site().located_at(for_errors(span)))
}

/// Gives `tokens` the location of `span`, so that their errors point there. In an editor they stay
/// unchanged, for the reason that [`for_errors`] gives.
pub(super) fn respan(tokens: &TokenStream, span: Span) -> TokenStream {
    if editor::is_host() {
        return tokens.clone();
    }
    tokens
        .clone()
        .into_iter()
        .map(|mut token| {
            token.set_span(token.span().located_at(span));
            token
        })
        .collect()
}

/// Returns the span for generated code whose errors should point at the user's `span`.
///
/// rust-analyzer treats all tokens with one span as the same token. It would therefore add zklock's
/// internals to the hover and the definitions of the user's token.
pub(super) fn for_errors(span: Span) -> Span {
    if editor::is_host() { Span::call_site() } else { span }
}

/// Generates the body of an async block or a closure, so that coverage counts the user's lines.
///
/// The compiler instruments only code inside the span of that body, so the outer block gets the
/// user's `brace`. The inner block has the edition of this crate, and therefore drops the
/// temporaries of the last expression before `#[tx]`, `#[guard]` and the arguments. With only the
/// outer block, a last line that borrows one of those would not compile in edition 2021.
pub(super) fn covered_block(brace: Brace, statements: &TokenStream) -> TokenStream {
    let mut block = TokenStream::new();
    brace.surround(&mut block, |tokens| tokens.extend(quote!({ #statements })));
    block
}
