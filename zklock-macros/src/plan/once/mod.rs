//! Checks the options of `once(..)` against the function's parameters and its path.

use proc_macro2::{Ident, Span};
use syn::{LitStr, Signature};

use super::{
    Path, parameters,
    template::{self, Part},
};
use crate::{
    errors::Errors,
    parse::{
        args::Args,
        function::Function,
        injected::Injected,
        once::{OnceArgs, Scope},
        values::Limit,
    },
};

/// The checked settings of a function that commits at most once per key.
pub(crate) struct Once {
    pub(crate) name: String,
    pub(crate) scope: Scope,
    /// The parts of the idempotency key. If there are none, the body commits once in its scope.
    pub(crate) key: Vec<Part>,
    /// The values that a repeated call must share with the first call. Empty if `same` is not set.
    pub(crate) same: Vec<Part>,
    /// The span that type errors about the placeholder values point at.
    pub(crate) span: Span,
    pub(crate) keep: Limit,
}

/// `path` is `None` if the attribute has no path that could be parsed.
pub(super) fn plan(
    args: &Args,
    path: Option<&Path>,
    function: &Function,
    injected: &Injected,
    errors: &mut Errors,
) -> Option<Once> {
    let (span, written) = args.once.as_ref()?;

    if !written.name_seen {
        errors.on(
            *span,
            "`once` needs a `name`, under which its keys are stored; write `once(name = \"pay\", ..)` with a \
             name that no other operation has, and never change it",
        );
    }
    let once = Once::new(*span, written, &function.sig, injected, errors);
    parameters::check_skip(&written.skip, function, injected, errors);

    // After an error, a value may be missing only because it could not be parsed.
    let path = path.filter(|_| errors.is_empty())?;
    if once.key.is_empty() && !path.is_constant() && !matches!(once.scope, Scope::Path) {
        errors.on(
            *span,
            "without a `key`, the body would commit only once for all paths together; add a key, such as \
             `key = \"{id}\"`, or write `scope = path` to commit once for each path",
        );
        return None;
    }

    for name in parameters::uncompared(&once, args, path, function) {
        if !written.skip.contains(&name) {
            errors.at(&name, uncompared_message(&name, &once, path));
        }
    }
    Some(once)
}

/// Removes the `once` of a job from `args`, and returns its name. The runtime builds the key of such a function.
pub(super) fn take_name_of_job(args: &mut Args, path: Option<&Path>, errors: &mut Errors) -> Option<String> {
    let (span, once) = args.once.take_if(|_| args.job.span.is_some())?;
    if path.is_some_and(|path| !path.is_constant()) {
        errors.on(
            span,
            "under one name, each period would commit only once for all paths of this job together; remove `once`, \
             so that each path has its own keys. If keys are already stored under that name, keep them in a \
             function that a job without a transaction calls",
        );
    }
    once.name.as_ref().map(LitStr::value)
}

/// Explains what to do about the parameter `name`. For a function that may have stored keys, the advice must keep
/// those keys valid.
fn uncompared_message(name: &Ident, once: &Once, path: &Path) -> String {
    if !parameters::is_partly_in_key(name, once, path) {
        return format!(
            "`once` does not compare `{name}`, so a call with another value would get the first call's \
             result; add `{{{name}}}` to `same` or `key`, or write `skip({name})` if a repeat may change it"
        );
    }

    let stored_keys = if once.same.is_empty() {
        "Both keep the stored keys valid"
    } else {
        "Only `skip` keeps the stored keys valid, because their repeats get `KeyReused` after a change of `same`"
    };
    format!(
        "the key has only a part of `{name}`, so a call that changes another part would get the first call's \
         result; leave the key as it is, and add the fields that a repeat must not change to `same`, or write \
         `skip({name})` if a repeat may change them all. {stored_keys}"
    )
}

impl Once {
    /// Parses the templates. `span` is that of the word `once`.
    fn new(span: Span, args: &OnceArgs, sig: &Signature, injected: &Injected, errors: &mut Errors) -> Self {
        let mut parts = |text: Option<&LitStr>, if_constant: &str| {
            let Some(text) = text else { return Vec::new() };
            if !text.value().contains('{') {
                errors.at(text, if_constant);
            }
            template::parse_key(text, sig, injected, errors)
        };

        let key = parts(
            args.key.as_ref(),
            "this key has no placeholder, so only the first call would ever run; use an argument, as in \
             `key = \"{key}\"`, or omit the key if that is intended",
        );
        let same = parts(
            args.same.as_ref(),
            "`same` has no placeholder, so it would match every call; name the arguments that must not change, \
             as in `same = \"{amount}\"`",
        );

        Self {
            name: args.name.as_ref().map_or_default(LitStr::value),
            scope: args.scope.clone(),
            key,
            same,
            span: args.key.as_ref().map_or(span, LitStr::span),
            keep: args.keep.clone(),
        }
    }
}
