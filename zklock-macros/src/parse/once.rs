//! Parses the options for idempotent calls: `once`, `same`, `keep` and `name`.

use std::time::Duration;

use proc_macro2::{Ident, Span};
use syn::{LitStr, Token, parse::ParseStream, token::Paren};

use super::values::{self, Limit};

/// The options `once`, `same`, `keep` and `name`, as the user wrote them.
#[derive(Default)]
pub(crate) struct OnceArgs {
    pub(crate) once: Option<(Span, Option<LitStr>)>,
    pub(crate) same: Option<LitStr>,
    pub(crate) keep: Option<(Span, Limit)>,
    pub(crate) name: Option<LitStr>,
}

impl OnceArgs {
    /// Returns the span of the word `once`, if the user wrote it.
    pub(crate) fn span(&self) -> Option<Span> {
        self.once.as_ref().map(|(span, _)| *span)
    }
}

/// Parses the value of `once`, which is optional.
pub(super) fn key(key: &Ident, input: ParseStream<'_>) -> syn::Result<Option<LitStr>> {
    if input.peek(Paren) {
        return Err(input.error("`once` takes no parentheses; write `once` or `once = \"{key}\"`"));
    }
    let what = "`once` takes an idempotency key as a string, such as `once = \"{key}\"`; \
         write `once` without a value to run once per path";
    input.peek(Token![=]).then(|| values::text(key, input, what)).transpose()
}

pub(super) fn same(key: &Ident, input: ParseStream<'_>) -> syn::Result<LitStr> {
    let what = "`same` takes a string with the values that a repeated call must share \
         with the first call, such as `same = \"{amount} {account}\"`";
    values::text(key, input, what)
}

pub(super) fn keep(key: &Ident, input: ParseStream<'_>) -> syn::Result<Limit> {
    let keep = values::limit(key, input)?;
    if let Limit::Some(Duration::ZERO) = keep {
        let message = "a `keep` of zero would forget each key immediately, so repeated \
             calls would run again; write a longer duration, or omit `keep` to \
             remember keys forever";
        return Err(syn::Error::new(key.span(), message));
    }
    Ok(keep)
}

pub(super) fn name(key: &Ident, input: ParseStream<'_>) -> syn::Result<LitStr> {
    let what = "`name` takes the function name to store with each key as a string, such as \
         `name = \"shop::pay\"`";
    let name = values::text(key, input, what)?;
    if name.value().trim().is_empty() {
        return Err(syn::Error::new(name.span(), what));
    }
    // The compiler's name for a function that is declared inside a closure or an async function
    // contains `{{closure}}`, and must be accepted as the function's former name.
    if name.value().replace("{{closure}}", "").contains('{') {
        let message = "`name` is the same for every call, so it cannot have a placeholder; put the \
             value into the key, as in `once = \"{kind} {key}\"`";
        return Err(syn::Error::new(name.span(), message));
    }
    Ok(name)
}
