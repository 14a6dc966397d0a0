//! The table of all options. The parser, the suggestions for typos and the editor's hints read it.

use proc_macro2::{Ident, Span, TokenStream};
use syn::{
    LitStr, Token, parenthesized,
    parse::{ParseStream, Parser},
    token::Paren,
};

use super::{
    args::{Args, Macro},
    blocking::Blocking,
    java, job,
    kind::KindArg,
    list::{Key, entries},
    once::{self, OnceArgs},
    path::PathArg,
    transactional::{Isolation, Transactional},
    until_commit::UntilCommitArg,
    values::{crate_path, flag, function, limit, timeout, value},
    without_lock,
};
use crate::errors::{Errors, suggestion};

/// An option whose value is stored in a `T`.
pub(crate) struct Definition<T> {
    pub(crate) name: &'static str,
    /// The text that an editor shows for the option.
    pub(crate) summary: &'static str,
    /// Parses the tokens that follow the name.
    pub(super) parse: fn(&mut T, &Ident, ParseStream<'_>, &mut Errors) -> syn::Result<()>,
}

/// The options of `#[zk_lock]`, in the order in which error messages list them.
pub(crate) const OPTIONS: &[Definition<Args>] = &[
    Definition {
        name: "path",
        summary: "Names the lock, as in `path = \"/orders/{id}\"`. It is the only required option.",
        parse: |args, key, input, _| {
            args.path_seen = true;
            set(&mut args.path, PathArg::parse(key, input)?)
        },
    },
    Definition {
        name: "fair",
        summary: "With `fair = false`, serves waiters in order only within each process.",
        parse: |args, key, input, _| set(&mut args.fair, flag(key, input)?),
    },
    Definition { name: "read", summary: "Takes the shared side of a read-write lock.", parse: kind },
    Definition { name: "write", summary: "Takes the exclusive side of a read-write lock.", parse: kind },
    Definition {
        name: "permits",
        summary: "Takes one permit of a semaphore of this size, as in `permits = 3`.",
        parse: kind,
    },
    Definition {
        name: "ttl",
        summary: "On ZooKeeper, lets the lock outlive its process, as in `ttl = \"30s\"`.",
        parse: kind,
    },
    Definition {
        name: "timeout",
        summary: "Limits how long the lock is held, as in `timeout = \"5s\"`.",
        parse: |args, key, input, _| {
            args.timeout_seen = true;
            set(&mut args.timeout, timeout(key, input)?)
        },
    },
    Definition {
        name: "wait",
        summary: "Limits the wait for the lock, as in `wait = \"2s\"`. `\"0s\"` tries once.",
        parse: |args, key, input, _| {
            args.wait_seen = true;
            set(&mut args.wait, limit(key, input)?)
        },
    },
    Definition {
        name: "at_least",
        summary: "Keeps the lock taken this long from the grant, as in `at_least = \"30s\"`. It needs a `wait`.",
        parse: |args, key, input, _| set(&mut args.at_least, (key.span(), limit(key, input)?)),
    },
    Definition {
        name: "once_per",
        summary: "Runs the body once per period in all processes together, as in `once_per = \"5m\"`.",
        parse: |args, key, input, _| args.job.parse_once_per(key, input),
    },
    Definition {
        name: "cron",
        summary: "Runs the body once for each time of a pattern, as in `cron = \"0 3 * * *\"`.",
        parse: |args, key, input, _| args.job.parse_cron(key, input),
    },
    Definition {
        name: "zone",
        summary: "Sets the time zone of `cron`, as in `zone = \"Europe/Berlin\"`. The default is UTC.",
        parse: |args, key, input, _| args.job.parse_zone(key, input),
    },
    Definition {
        name: "attempts",
        summary: "Lets a job start this often per period, as in `attempts = 3`.",
        parse: |args, key, input, _| set(&mut args.job.attempts, (key.span(), job::attempts(key, input)?)),
    },
    Definition {
        name: "skip",
        summary: "Lists the parameters of a job that are not in its path, as in `skip(pool)`.",
        parse: |args, key, input, _| set(&mut args.skip, (key.clone(), once::skip(key, input)?)),
    },
    Definition {
        name: "blocking",
        summary: "Locks a plain `fn`, and needs an explicit `timeout`.",
        parse: |args, key, input, _| args.blocking.insert(Blocking::new(key)).parse(input),
    },
    Definition {
        name: "transactional",
        summary: "Runs the body in a transaction, which the `#[tx]` parameter receives.",
        parse: transactional,
    },
    Definition {
        name: "retry",
        summary: "Repeats a `transactional` call after a conflict, as in `retry = 3`.",
        parse: |args, key, input, _| args.retry.parse_limit(key, input),
    },
    Definition {
        name: "retry_if",
        summary: "Names the function that decides which errors `retry` repeats.",
        parse: |args, key, input, _| set(&mut args.retry.predicate, (key.span(), function(key, input)?)),
    },
    Definition {
        name: "until_commit",
        summary: "Holds the lock until the caller's transaction ends, as in `until_commit = tx`.",
        parse: |args, key, input, _| set(&mut args.until_commit, UntilCommitArg::parse(key, input)?),
    },
    Definition {
        name: "ignore_transactions",
        summary: "Releases the lock on return, even inside a transaction. The lock must guard none of its data.",
        parse: |args, key, input, _| {
            set(&mut args.ignore_transactions, flag(key, input)?.then(|| key.span()))
        },
    },
    Definition {
        name: "once",
        summary: "Commits the body at most once per key, as in `once(name = \"pay\", key = \"{key}\")`.",
        parse: once,
    },
    Definition {
        name: "locks",
        summary: "Selects a `Locks` instead of the installed one, as in `locks = self.locks`.",
        parse: |args, key, input, _| {
            set(&mut args.locks, value(key, input, "the `Locks` to use, such as `self.locks`")?)
        },
    },
    Definition {
        name: "on_error",
        summary: "Names the function that converts a `zklock::Error` into the return type.",
        parse: |args, key, input, _| set(&mut args.on_error, function(key, input)?),
    },
    Definition {
        name: "crate",
        summary: "Names the zklock crate, for macros that re-export it.",
        parse: |args, key, input, _| set(&mut args.krate, crate_path(key, input)?),
    },
];

/// The options inside `transactional(..)`.
pub(crate) const TRANSACTIONAL: &[Definition<Transactional>] = &[
    Definition {
        name: "pool",
        summary: "Names the variable or field that has the pool, as in `pool = self.db`.",
        parse: |args, key, input, _| {
            set(
                &mut args.pool,
                value(key, input, "the variable or field that has the pool, such as `self.db`")?,
            )
        },
    },
    Definition {
        name: "isolation",
        summary: "Sets the isolation level, as in `isolation = \"serializable\"`.",
        parse: |args, key, input, _| set(&mut args.isolation, Isolation::parse(key, input)?),
    },
    Definition {
        name: "unfenced",
        summary: "Skips the fence row, so a call that has lost its lock can still commit.",
        parse: |args, key, input, _| set(&mut args.unfenced, flag(key, input)?),
    },
    Definition {
        name: "requires_new",
        summary: "Begins a separate transaction although the caller has one open.",
        parse: |args, key, input, _| set(&mut args.requires_new, flag(key, input)?.then(|| key.clone())),
    },
    Definition {
        name: "commit_if",
        summary: "Names the function that decides from the return value whether to commit.",
        parse: |args, key, input, _| set(&mut args.commit_if, function(key, input)?),
    },
];

/// The options inside `once(..)`.
pub(crate) const ONCE: &[Definition<OnceArgs>] = &[
    Definition {
        name: "name",
        summary: "Names the operation that owns the keys, as in `name = \"pay\"`. Changing it forgets them.",
        parse: |args, key, input, _| {
            args.name_seen = true;
            set(&mut args.name, once::name(key, input)?)
        },
    },
    Definition {
        name: "key",
        summary: "Builds the idempotency key from arguments, as in `key = \"{account} {key}\"`.",
        parse: |args, key, input, _| set(&mut args.key, once::key(key, input)?),
    },
    Definition {
        name: "same",
        summary: "Lists values that a repeat must share with the first call, as in `same = \"{amount}\"`.",
        parse: |args, key, input, _| set(&mut args.same, once::same(key, input)?),
    },
    Definition {
        name: "skip",
        summary: "Lists the parameters that a repeat may change, as in `skip(state, trace_id)`.",
        parse: |args, key, input, _| set(&mut args.skip, once::skip(key, input)?),
    },
    Definition {
        name: "keep",
        summary: "Sets how long an idempotency key is remembered, as in `keep = \"24h\"`.",
        parse: |args, key, input, _| set(&mut args.keep, once::keep(key, input)?),
    },
    Definition {
        name: "scope",
        summary: "Finds the keys that are stored under a path template, or with `scope = path` under the path.",
        parse: |args, key, input, _| set(&mut args.scope, once::scope(key, input)?),
    },
];

/// Parses the tokens in the parentheses of `attribute`.
pub(crate) fn parse(attribute: Macro, tokens: TokenStream, errors: &mut Errors) -> Args {
    let mut args = Args { attribute, ..Args::default() };
    let option = match attribute {
        Macro::Lock => option,
        Macro::Transactional => {
            args.transactional = Some(Transactional::new(Span::call_site()));
            without_lock::option
        }
    };

    let parser = |input: ParseStream<'_>| {
        entries(input, errors, |key, input, errors| option(&mut args, key, input, errors))
    };
    if let Err(error) = parser.parse2(tokens) {
        errors.push(error);
    }
    args
}

fn option(args: &mut Args, key: &Key, input: ParseStream<'_>, errors: &mut Errors) -> syn::Result<()> {
    let Key::Word(key) = key else {
        if !input.peek(LitStr) {
            return Err(input.error(format!("expected one of `{}`", names(OPTIONS).join("`, `"))));
        }
        // This flag prevents a second error, which would say that `path` is missing.
        args.path_seen = true;
        return Err(input.error("the path is missing its option name; write `path = \"/orders/{id}\"`"));
    };

    if let Some(option) = OPTIONS.iter().find(|option| key == option.name) {
        return (option.parse)(args, key, input, errors);
    }

    let message = if ["name", "same", "keep", "scope"].iter().any(|name| key == name) {
        once::misplaced(key)
    } else if TRANSACTIONAL.iter().any(|option| key == option.name) {
        let value = if key == "unfenced" || key == "requires_new" { "" } else { " = .." };
        format!("`{key}` is an option of `transactional`; write `transactional({key}{value})`")
    } else {
        args.path_seen |= java::PATH_OPTIONS.iter().any(|name| key == name);
        format!("unknown option `{key}`{}", correction(key, OPTIONS))
    };
    Err(syn::Error::new(key.span(), message))
}

fn kind(args: &mut Args, key: &Ident, input: ParseStream<'_>, _: &mut Errors) -> syn::Result<()> {
    args.kind = Some(KindArg::parse(key, input, args.kind.as_ref())?);
    Ok(())
}

fn transactional(
    args: &mut Args,
    key: &Ident,
    input: ParseStream<'_>,
    errors: &mut Errors,
) -> syn::Result<()> {
    let args = args.transactional.insert(Transactional::new(key.span()));
    if input.peek(Paren) {
        let content;
        parenthesized!(content in input);
        entries(&content, errors, |key, input, errors| transactional_option(args, key, input, errors))?;
    } else if input.peek(Token![=]) {
        return Err(input.error(
            "`transactional` takes no value; write `transactional`, or `transactional(..)` with options",
        ));
    }
    Ok(())
}

fn transactional_option(
    args: &mut Transactional,
    key: &Key,
    input: ParseStream<'_>,
    errors: &mut Errors,
) -> syn::Result<()> {
    let Key::Word(key) = key else {
        return Err(input.error(format!("expected one of `{}`", names(TRANSACTIONAL).join("`, `"))));
    };

    if let Some(option) = TRANSACTIONAL.iter().find(|option| key == option.name) {
        return (option.parse)(args, key, input, errors);
    }

    let message = if key == "retry" || key == "retry_if" {
        format!("`{key}` is not an option of `transactional`; write `{key} = .., transactional`")
    } else {
        format!("unknown option `{key}` of `transactional`{}", correction(key, TRANSACTIONAL))
    };
    Err(syn::Error::new(key.span(), message))
}

fn once(args: &mut Args, key: &Ident, input: ParseStream<'_>, errors: &mut Errors) -> syn::Result<()> {
    if !input.peek(Paren) {
        return Err(syn::Error::new(key.span(), once::WITHOUT_PARENTHESES));
    }

    let content;
    parenthesized!(content in input);
    let (_, args) = args.once.insert((key.span(), OnceArgs::default()));
    entries(&content, errors, |key, input, errors| once_option(args, key, input, errors))
}

fn once_option(
    args: &mut OnceArgs,
    key: &Key,
    input: ParseStream<'_>,
    errors: &mut Errors,
) -> syn::Result<()> {
    let Key::Word(key) = key else {
        return Err(input.error(format!("expected one of `{}`", names(ONCE).join("`, `"))));
    };

    if let Some(option) = ONCE.iter().find(|option| key == option.name) {
        return (option.parse)(args, key, input, errors);
    }

    let correction = suggestion(&key.to_string(), &names(ONCE));
    Err(syn::Error::new(key.span(), format!("unknown option `{key}` of `once`{correction}")))
}

/// Returns the end of the error message about the option `unknown`.
pub(super) fn correction<T>(unknown: &Ident, known: &[Definition<T>]) -> String {
    let unknown = unknown.to_string();
    java::advice(&unknown).map_or_else(|| suggestion(&unknown, &names(known)), str::to_owned)
}

pub(crate) fn names<T>(options: &[Definition<T>]) -> Vec<&'static str> {
    options.iter().map(|option| option.name).collect()
}

#[expect(clippy::unnecessary_wraps, reason = "the parsers in the table return this result")]
fn set<T>(field: &mut T, value: impl Into<T>) -> syn::Result<()> {
    *field = value.into();
    Ok(())
}
