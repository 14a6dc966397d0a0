//! Keeps passwords and oversized arguments out of the errors about the command line.

use clap::error::{ContextKind, ContextValue};
use zklock::__private::typed::{shown, split_scheme};

use crate::output::escape;

/// Replaces the arguments that `error` quotes with the form that a message may repeat.
pub(crate) fn safe_to_print(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(typed)) = error.get(kind) else { continue };
        let (safe, advice) = (escape(&shown(typed)), advice_for_address(typed));
        if safe != *typed || advice.is_some() {
            error.insert(kind, ContextValue::String(safe));
            // clap's own tips can repeat the argument.
            let tips = advice.into_iter().map(Into::into).collect();
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
    error
}

/// Returns advice if a misplaced `argument` is an address.
pub(crate) fn advice_for_address(argument: &str) -> Option<&'static str> {
    let (scheme, _) = split_scheme(argument);
    (!scheme.is_empty()).then_some("to select the lock store, set ZKLOCK_URL or pass --url")
}
