//! The options of `#[transactional]`, which takes no lock.
//!
//! They are the options of `#[zk_lock(.., transactional(..))]` that need no lock, in one flat list. They have the same
//! parsers and fill the same `Args`, so the later steps serve both attributes.

use proc_macro2::Ident;
use syn::{parse::ParseStream, token::Paren};

use super::{
    args::Args,
    java,
    list::Key,
    once,
    options::{self, Definition, ONCE, TRANSACTIONAL, correction, names},
};
use crate::errors::Errors;

/// The end of each error message about something that needs a lock.
pub(crate) const LOCK_ADVICE: &str = "`#[transactional]` takes no lock; for a transaction under a lock, replace it with \
    `#[zk_lock(path = \"/orders/{id}\", transactional)]`";

/// The options of `#[transactional]`, in the order in which error messages list them.
pub(crate) const OPTIONS: &[Definition<Args>] = &[
    shared("isolation", "Sets the isolation level, as in `isolation = \"read committed\"`."),
    shared("pool", "Names the variable or field that has the pool, as in `pool = self.db`."),
    shared("requires_new", "Begins a separate transaction although the caller has one open."),
    shared("commit_if", "Names the function that decides from the return value whether to commit."),
    shared("timeout", "Limits how long the transaction lasts, as in `timeout = \"1m\"`. The default is 5 s."),
    shared("wait", "Limits the wait before the body starts, as in `wait = \"2s\"`."),
    shared("retry", "Repeats the call after a conflict, as in `retry = 3`."),
    shared("retry_if", "Names the function that decides which errors `retry` repeats."),
    shared("once", "Commits the body at most once per key, as in `once(name = \"pay\", key = \"{key}\")`."),
    shared("locks", "Selects a `Locks` instead of the installed one, as in `locks = self.locks`."),
    shared("on_error", "Names the function that converts a `zklock::Error` into the return type."),
    shared("crate", "Names the zklock crate, for macros that re-export it."),
];

const fn shared(name: &'static str, summary: &'static str) -> Definition<Args> {
    Definition { name, summary, parse: parse_shared }
}

/// Parses the option `key` with its parser in the tables of `#[zk_lock]`.
fn parse_shared(
    args: &mut Args,
    key: &Ident,
    input: ParseStream<'_>,
    errors: &mut Errors,
) -> syn::Result<()> {
    if let Some(option) = find(key, options::OPTIONS) {
        return (option.parse)(args, key, input, errors);
    }
    match (find(key, TRANSACTIONAL), &mut args.transactional) {
        (Some(option), Some(transactional)) => (option.parse)(transactional, key, input, errors),
        _ => Err(refusal(key)),
    }
}

/// Parses one entry in the parentheses of `#[transactional(..)]`.
pub(super) fn option(
    args: &mut Args,
    key: &Key,
    input: ParseStream<'_>,
    errors: &mut Errors,
) -> syn::Result<()> {
    let Key::Word(key) = key else {
        return Err(input.error(format!("expected one of `{}`", names(OPTIONS).join("`, `"))));
    };

    if key == "once" && !input.peek(Paren) {
        let message =
            "`once` takes its options in parentheses; write `once(name = \"pay\", key = \"{key}\")`";
        return Err(syn::Error::new(key.span(), message));
    }

    let option = find(key, OPTIONS).ok_or_else(|| refusal(key))?;
    (option.parse)(args, key, input, errors)
}

/// Returns the error for an option that `#[transactional]` does not have.
fn refusal(key: &Ident) -> syn::Error {
    let name = key.to_string();
    let message = match name.as_str() {
        "transactional" => "the options of `#[transactional]` are not nested; write them directly, as in \
             `#[transactional(isolation = \"read committed\")]`"
            .to_owned(),
        "until_commit" => {
            "`until_commit` is an option of `#[zk_lock]`, because `#[transactional]` takes no lock; to \
             run in the caller's transaction, mark the parameter `#[tx(join)]`"
                .to_owned()
        }
        "blocking" => {
            "`blocking` is an option of `#[zk_lock]`; `#[transactional]` needs an `async fn`, because its \
             transaction is async"
                .to_owned()
        }
        // `#[zk_lock]` refuses these options beside `transactional`.
        "at_least" | "attempts" | "cron" | "once_per" | "zone" => format!(
            "`{key}` needs a lock, but `#[transactional]` takes none; put it on a `#[zk_lock]` function that calls \
             this one"
        ),
        _ if find(key, ONCE).is_some() => once::misplaced(key),
        _ if find(key, options::OPTIONS).is_some() || find(key, TRANSACTIONAL).is_some() => {
            format!("`{key}` needs a lock, but {LOCK_ADVICE}")
        }
        _ if java::selects_database(&name) => {
            format!("unknown option `{key}`; select the database with `pool = self.db`")
        }
        _ => format!("unknown option `{key}`{}", correction(key, OPTIONS)),
    };
    syn::Error::new(key.span(), message)
}

fn find<T>(key: &Ident, table: &'static [Definition<T>]) -> Option<&'static Definition<T>> {
    table.iter().find(|option| key == option.name)
}
