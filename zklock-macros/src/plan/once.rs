//! Checks the templates of `once` and `same` against the function's parameters.

use proc_macro2::Span;
use syn::{LitStr, Signature};

use super::template::{self, Part};
use crate::{
    errors::Errors,
    parse::{injected::Injected, once::OnceArgs, values::Limit},
};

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

pub(super) fn plan(
    args: &OnceArgs,
    template: Option<String>,
    sig: &Signature,
    injected: &Injected,
    errors: &mut Errors,
) -> Option<Once> {
    let (span, key) = args.once.as_ref()?;

    let mut parts = |text: &LitStr, constant: &str| {
        let parts = template::parse_key(text, sig, injected, errors);
        if !parts.iter().any(|part| matches!(part, Part::Value { .. })) && !text.value().contains('{') {
            errors.at(text, constant);
        }
        parts
    };

    let at = key.as_ref().map_or(*span, LitStr::span);
    let key = key.as_ref().map(|key| {
        parts(
            key,
            "this key has no placeholder, so only the first call would ever run; use an \
             argument, as in `once = \"{key}\"`, or write `once` without a value to run \
             once per path",
        )
    });

    let same = args.same.as_ref().map(|same| {
        parts(
            same,
            "`same` has no placeholder, so it would match every call; name the arguments \
             that must not change, as in `same = \"{amount}\"`",
        )
    });

    Some(Once {
        template,
        key: key.unwrap_or_default(),
        same: same.unwrap_or_default(),
        span: at,
        name: args.name.as_ref().map(LitStr::value),
        keep: args.keep.as_ref().map_or(Limit::Default, |(_, keep)| keep.clone()),
    })
}
