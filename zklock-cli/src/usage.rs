//! Keeps passwords and oversized arguments out of the errors about the command line.

use std::{ffi::OsStr, path::Path};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use zklock::__private::typed::{shown, shown_argument, split_scheme};

use crate::output::escape;

/// Replaces the arguments that `error` quotes with the form that a message may repeat.
pub(crate) fn safe_to_print(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(typed)) = error.get(kind) else { continue };

        let is_misplaced = match kind {
            // In other errors, this is clap's own text, such as `--zookeeper-auth <USER:PASSWORD>`.
            ContextKind::InvalidArg => error.kind() == ErrorKind::UnknownArgument,
            _ => error.kind() != ErrorKind::ValueValidation,
        };
        let safe = if is_misplaced { shown_argument(typed) } else { shown(typed) };
        let safe = escape(&safe);
        let advice = advice_for_address(typed);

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

/// Returns the name of `program` in a form that may be printed or stored. A name that is not a file may
/// be a whole command line in quotes, so only its first word is kept.
pub(crate) fn shown_program(program: &OsStr) -> String {
    let name = program.to_string_lossy();
    if Path::new(program).exists() {
        return shown(&name);
    }
    match name.match_indices([' ', '\t', '\n', '=']).next() {
        Some((at, separator)) if !name[..at].contains("://") => {
            format!("{}{separator}..", shown_argument(&name[..at]))
        }
        _ => shown_argument(&name),
    }
}
