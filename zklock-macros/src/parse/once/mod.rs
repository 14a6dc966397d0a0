//! Parses the options inside `once(..)`.

use std::time::Duration;

use proc_macro2::Ident;
use syn::{Expr, LitStr, Token, ext::IdentExt, parenthesized, parse::ParseStream, token::Paren};

use super::values::{self, Limit, ungrouped};

/// The error for `once` and `once = ".."`, which must never compile.
///
/// Release 0.1 stored the keys of these spellings under the path's template or under the path itself, with the
/// function's Rust path as their name. If they silently got another scope, a repeated request would run again.
/// `docs/internals/formats.md` describes the records.
pub(super) const WITHOUT_PARENTHESES: &str = "`once` takes its options in parentheses, as in \
    `once(name = \"pay\", key = \"{key}\")`. If this function has stored keys, their requests would run again unless \
    `name` and `scope` select their records, which this query lists:\n\n    \
    SELECT DISTINCT function_name, template FROM zklock_once\n\n\
    Leave the text of the key, `same` and `keep` as it is, and write the function's `function_name` as the `name`. \
    Write its `template` as the `scope`, such as `scope = \"/accounts/{}\"`. If the function has no key, or if an \
    expression builds any of its paths, write `scope = path` instead. Keep the `name` and the `scope` from then on";

/// The options inside `once(..)`, as the user wrote them.
#[derive(Default)]
pub(crate) struct OnceArgs {
    pub(crate) name: Option<LitStr>,
    /// Whether the user wrote a `name`, even one that failed to parse.
    pub(crate) name_seen: bool,
    pub(crate) key: Option<LitStr>,
    pub(crate) same: Option<LitStr>,
    pub(crate) skip: Vec<Ident>,
    pub(crate) keep: Limit,
    pub(crate) scope: Scope,
}

/// Selects the records among which a call looks for its key.
#[derive(Clone, Default)]
pub(crate) enum Scope {
    /// The records under the call's `name`.
    #[default]
    Name,
    /// The records under a path template with `{}` for each placeholder.
    Template(String),
    /// The records under the locked path.
    Path,
}

pub(super) fn name(option: &Ident, input: ParseStream<'_>) -> syn::Result<LitStr> {
    let what = "`name` takes a string that names the operation, such as `name = \"pay\"`; with a `scope`, it \
         must be the `function_name` that the records in `zklock_once` have";
    let name = values::text(option, input, what)?;
    if name.value().trim().is_empty() {
        return Err(syn::Error::new(name.span(), what));
    }

    // The stored name of a function that is declared inside a closure or an async function may
    // contain `{{closure}}`.
    if name.value().replace("{{closure}}", "").contains('{') {
        let message = "`name` is the same for every call, so it cannot have a placeholder; put the \
             value into the key, as in `key = \"{kind} {key}\"`";
        return Err(syn::Error::new(name.span(), message));
    }
    Ok(name)
}

pub(super) fn key(option: &Ident, input: ParseStream<'_>) -> syn::Result<LitStr> {
    values::text(option, input, "the idempotency key must be a string, such as `\"{account} {key}\"`")
}

pub(super) fn same(option: &Ident, input: ParseStream<'_>) -> syn::Result<LitStr> {
    let what = "`same` takes a string with the values that a repeated call must share \
         with the first call, such as `same = \"{amount} {account}\"`";
    values::text(option, input, what)
}

pub(super) fn skip(option: &Ident, input: ParseStream<'_>) -> syn::Result<Vec<Ident>> {
    let what = "`skip` takes the names of parameters in parentheses, such as `skip(state, trace_id)`";
    if !input.peek(Paren) {
        return Err(syn::Error::new(option.span(), what));
    }

    let content;
    parenthesized!(content in input);
    let names = content.parse_terminated(Ident::parse_any, Token![,]);
    // Consume the rest of an invalid list, which would otherwise cause a second error.
    content.parse::<proc_macro2::TokenStream>()?;
    names.map(Vec::from_iter).map_err(|error| syn::Error::new(error.span(), what))
}

pub(super) fn keep(option: &Ident, input: ParseStream<'_>) -> syn::Result<Limit> {
    let keep = values::limit(option, input)?;
    if let Limit::Some(Duration::ZERO) = keep {
        let message = "a `keep` of zero would forget each key immediately, so repeated \
             calls would run again; write a longer duration, or omit `keep` to \
             remember keys forever";
        return Err(syn::Error::new(option.span(), message));
    }
    Ok(keep)
}

/// Parses the value of `scope`. Text that no record can have is refused, because such a scope would
/// silently forget every key.
pub(super) fn scope(option: &Ident, input: ParseStream<'_>) -> syn::Result<Scope> {
    let what = "the word `path`, or the `template` that the records in `zklock_once` have, which is a path \
         with `{}` for each placeholder, such as `\"/accounts/{}\"`";
    let scope = values::value(option, input, what)?;
    if matches!(ungrouped(&scope), Expr::Path(word) if word.path.is_ident("path")) {
        return Ok(Scope::Path);
    }

    values::string(&scope)
        .map(LitStr::value)
        .filter(|text| text.starts_with('/') && !text.replace("{}", "").contains(['{', '}']))
        .map(Scope::Template)
        .ok_or_else(|| syn::Error::new_spanned(scope, format!("`scope` takes {what}")))
}

/// Returns the error message for an `option` of `once` that is outside its parentheses.
pub(crate) fn misplaced(option: &Ident) -> String {
    format!("`{option}` is an option of `once`; move it into the parentheses of `once(name = \"pay\", ..)`")
}
