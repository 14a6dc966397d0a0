//! Parses and checks the options for idempotent calls: `once`, `same`, `keep` and `name`.

use std::time::Duration;

use proc_macro2::{Ident, Span};
use syn::{LitStr, Signature, Token, parse::ParseStream, token::Paren};

use crate::{
    errors::Errors,
    parse::{
        injected::Injected,
        values::{self, Limit},
    },
    plan::template::{self, Part},
};

/// The options `once`, `same`, `keep` and `name`, as the user wrote them.
#[derive(Default)]
pub(crate) struct OnceArgs {
    once: Option<(Span, Option<LitStr>)>,
    same: Option<LitStr>,
    keep: Option<(Span, Limit)>,
    name: Option<LitStr>,
}

/// The checked settings of a function that commits at most once per key.
pub(crate) struct Once {
    /// The path template with `{}` for each placeholder, which scopes the keys. It is `None` if an
    /// expression builds the path.
    pub(crate) template: Option<String>,
    /// The parts of the idempotency key. If there are none, the path serves as the key.
    pub(crate) key: Vec<Part>,
    /// The values that a repeated call must share with the first call. Empty if `same` is not set.
    pub(crate) same: Vec<Part>,
    /// The span that type errors about the placeholder values point at.
    pub(crate) span: Span,
    pub(crate) keep: Limit,
    /// The name that is stored in place of the function's own name.
    pub(crate) name: Option<String>,
}

impl OnceArgs {
    /// Returns the span of the word `once`, if the user wrote it.
    pub(crate) fn span(&self) -> Option<Span> {
        self.once.as_ref().map(|(span, _)| *span)
    }

    pub(crate) fn option(&mut self, key: &Ident, input: ParseStream<'_>) -> syn::Result<()> {
        match key.to_string().as_str() {
            "once" if input.peek(Token![=]) => {
                let what = "`once` takes an idempotency key as a string, such as `once = \"{key}\"`; \
                     write `once` without a value to run once per path";
                self.once = Some((key.span(), Some(values::text(key, input, what)?)));
            }
            "once" if input.peek(Paren) => {
                return Err(input.error("`once` takes no parentheses; write `once` or `once = \"{key}\"`"));
            }
            "once" => self.once = Some((key.span(), None)),
            "same" => {
                let what = "`same` takes a string with the values that a repeated call must share \
                     with the first call, such as `same = \"{amount} {account}\"`";
                self.same = Some(values::text(key, input, what)?);
            }
            "name" => self.name = Some(name(key, input)?),
            _ => {
                let keep = values::limit(key, input)?;
                if let Limit::Some(Duration::ZERO) = keep {
                    let message = "a `keep` of zero would forget each key immediately, so repeated \
                         calls would run again; write a longer duration, or omit `keep` to \
                         remember keys forever";
                    return Err(syn::Error::new(key.span(), message));
                }
                self.keep = Some((key.span(), keep));
            }
        }
        Ok(())
    }

    pub(crate) fn plan(
        self,
        template: Option<String>,
        has_transaction: bool,
        sig: &Signature,
        injected: &Injected,
        errors: &mut Errors,
    ) -> Option<Once> {
        let Some((span, key)) = self.once else {
            if let Some(same) = &self.same {
                errors.at(same, "`same` has no effect without an idempotency key; add `once = \"{key}\"`");
            }
            if let Some((keep, _)) = self.keep {
                errors.on(keep, "`keep` has no effect without an idempotency key; add `once = \"{key}\"`");
            }
            if let Some(name) = &self.name {
                errors.at(name, "`name` has no effect without an idempotency key; add `once = \"{key}\"`");
            }
            return None;
        };
        if !has_transaction {
            errors.on(
                span,
                "`once` needs a transaction, because it commits the key together with the \
                 body's writes; add `transactional` or `until_commit = tx`",
            );
        }
        let mut parts = |text: &LitStr, constant: &str| {
            let parts = template::parse_key(text, sig, injected, errors);
            if !parts.iter().any(|part| matches!(part, Part::Value { .. })) && !text.value().contains('{') {
                errors.at(text, constant);
            }
            parts
        };
        let at = key.as_ref().map_or(span, LitStr::span);
        let key = key.map(|key| {
            parts(
                &key,
                "this key has no placeholder, so only the first call would ever run; use an \
                 argument, as in `once = \"{key}\"`, or write `once` without a value to run \
                 once per path",
            )
        });
        let same = self.same.map(|same| {
            parts(
                &same,
                "`same` has no placeholder, so it would match every call; name the arguments \
                 that must not change, as in `same = \"{amount}\"`",
            )
        });
        Some(Once {
            template,
            key: key.unwrap_or_default(),
            same: same.unwrap_or_default(),
            span: at,
            name: self.name.as_ref().map(LitStr::value),
            keep: self.keep.map_or(Limit::Default, |(_, keep)| keep),
        })
    }
}

fn name(key: &Ident, input: ParseStream<'_>) -> syn::Result<LitStr> {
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
