//! Refuses the options that cannot be combined, and those that need another option.
//!
//! The plan calls these checks between its other steps, which sets the order of the errors. Only a
//! second kind of lock is refused by the parser instead, because `Args` has room for one kind.

use std::time::Duration;

use proc_macro2::Span;

use crate::{
    errors::Errors,
    parse::{
        args::Args,
        injected::Injected,
        kind::{Kind, KindArg},
        once::Scope,
        path::PathArg,
        until_commit::UntilCommitArg,
        values::Limit,
        without_lock::LOCK_ADVICE,
    },
};

/// Reports a `#[zk_lock]` without a `path`.
pub(super) fn missing_path(args: &Args, errors: &mut Errors) {
    if args.path_seen {
        return;
    }

    let message = if args.transactional.is_some() {
        "the `path` option is missing; name the path to lock, as in `#[zk_lock(path = \"/orders/{id}\", \
         transactional)]`, or write `#[zklock::transactional]` for a transaction without a lock"
    } else {
        "the `path` option is missing; name the path to lock, as in `#[zk_lock(path = \"/orders/{id}\")]`"
    };
    errors.on(Span::call_site(), message);
}

/// Reports the parts of a `#[transactional]` function that need a lock. The parser has refused such options.
pub(super) fn without_lock(args: &Args, injected: &Injected, errors: &mut Errors) {
    if let Some(guard) = &injected.guard {
        errors.at(&guard.marker, format!("`#[guard]` needs a lock, but {LOCK_ADVICE}"));
    }
    if let Some((span, once)) = &args.once
        && matches!(once.scope, Scope::Path)
    {
        errors.on(*span, format!("`scope = path` needs the path of a lock, but {LOCK_ADVICE}"));
    }
}

/// Reports the options that a job needs or cannot have. Returns `false` after a conflict, because the
/// other checks would advise adding options that a job cannot have either.
pub(super) fn job(args: &Args, injected: &Injected, errors: &mut Errors) -> bool {
    if let Some((span, _)) = args.job.zone
        && !args.job.is_cron
    {
        errors
            .on(span, "`zone` belongs to `cron`; to run a job at a local time, write `cron = \"0 3 * * *\"`");
    }

    let option = if args.job.is_cron { "cron" } else { "once_per" };
    let Some(span) = args.job.span else {
        if let Some((span, _)) = args.job.attempts {
            errors.on(
                span,
                "`attempts` limits the starts of a scheduled job; add `once_per = \"5m\"`, or write `retry = 3` to \
                 repeat a `transactional` call after a conflict",
            );
        }
        if let Some(due) = &injected.due {
            errors.at(
                &due.marker,
                "only a job has a due time; add `once_per` or `cron`, or remove this parameter",
            );
        }
        return true;
    };

    if !args.timeout_seen && args.blocking.is_none() {
        errors.on(
            span,
            format!(
                "`{option}` needs a `timeout`, because the default is too short for most jobs; allow ample time, as \
                 in `timeout = \"10m\"`"
            ),
        );
    }

    let conflict = if args.once_span().is_some() && args.transactional.is_none() {
        "`once`; to commit the job's writes once in each period, replace `once` with `transactional`"
    } else if args.once_span().is_some() && !has_only_name(args) {
        "this `once`, because the period is the job's key; remove `once`, or write only `once(name = \"bill\")` to \
         continue the dates that are stored under that name"
    } else if keeps_until_commit(args) {
        "`until_commit`, because a job must know whether its transaction has committed; write `transactional`, and \
         add a `#[tx]` parameter"
    } else if injected.tx.as_ref().is_some_and(|tx| tx.join.is_some()) {
        "`#[tx(join)]`, because a job must know whether its transaction has committed; write `#[tx]`, and select a \
         pool with `transactional(pool = ..)`"
    } else if args.transactional.as_ref().is_some_and(|transactional| transactional.commit_if.is_some()) {
        "`commit_if`, because a job's period is done once it has committed; remove `commit_if`, and return `Ok` to \
         commit"
    } else if args.retry.span().is_some() && args.transactional.is_some() {
        "`retry`, because `schedule` already repeats a transactional job; remove `retry`"
    } else if args.at_least.is_some() {
        "`at_least`, because the job's record already prevents a second run; remove `at_least`, and also \
         `wait = \"0s\"` so that callers wait for the job's result"
    } else if args.retry.span().is_some() {
        "`retry`; write `attempts = 3` to let other calls repeat a failed run"
    } else if let Some(KindArg { key, .. }) = &args.kind {
        &format!("`{key}`, because a job takes a plain mutex; remove `{key}`")
    } else if args.fair == Some(false) {
        "`fair = false`, because a job takes a fair mutex; remove `fair = false`"
    } else if matches!(args.path, Some(PathArg::List(_))) {
        "a list of paths; give the job one path, and lock the others in its body"
    } else if args.blocking.is_some_and(|blocking| blocking.is_reentrant) {
        "`blocking(reentrant)`, because a job does not re-enter a lock; write `blocking`"
    } else {
        return true;
    };

    errors.on(span, format!("`{option}` cannot be combined with {conflict}"));
    false
}

/// Returns whether `once(..)` has a `name` and no other option.
fn has_only_name(args: &Args) -> bool {
    args.once.as_ref().is_some_and(|(_, once)| {
        once.name_seen
            && once.key.is_none()
            && once.same.is_none()
            && once.skip.is_empty()
            && matches!((&once.keep, &once.scope), (Limit::Default, Scope::Name))
    })
}

/// Reports a missing `timeout`, and the options that only an async function can have. Returns
/// `false` if there is such an option, because the other checks would give advice for async code.
pub(super) fn blocking(args: &Args, errors: &mut Errors) -> bool {
    let Some(blocking) = args.blocking else { return true };

    if !args.timeout_seen {
        errors.on(
            blocking.span,
            "`blocking` needs a `timeout`, because zklock cannot stop a thread, and the next holder would run \
             beside a slow body; allow ample time, as in `timeout = \"10m\"`, or write `timeout = \"none\"`",
        );
    }

    let (span, problem) = if let Some(transactional) = &args.transactional {
        (
            transactional.span,
            "`transactional` cannot be combined with `blocking`, because its transaction is async; begin the \
             transaction in the body. If PostgreSQL stores the locks, you can also take the caller's connection and \
             write `until_commit = conn`",
        )
    } else if let Some(span) = args.retry.span() {
        (
            span,
            "`retry` cannot be combined with `blocking`, because zklock cannot roll the body back; repeat your \
             own transaction in a loop while `zklock::is_retryable` allows it",
        )
    } else if let Some(span) = args.once_span()
        && !has_transaction(args)
    {
        (
            span,
            "`once` needs a transaction, because it commits the key together with the body's writes; on \
             PostgreSQL, add `until_commit = conn`",
        )
    } else {
        return true;
    };

    errors.on(span, problem);
    false
}

/// Reports an option that ties the lock of `at_least` to a transaction, or else a missing `wait`.
pub(super) fn at_least(args: &Args, errors: &mut Errors) {
    let Some((span, ref period)) = args.at_least else { return };
    let conflict = if args.transactional.is_some() {
        "transactional"
    } else if keeps_until_commit(args) {
        "until_commit"
    } else {
        if !args.wait_seen && !matches!(period, Limit::None | Limit::Some(Duration::ZERO)) {
            errors.on(
                span,
                "`at_least` needs a `wait`, because a call that waits repeats the work after the period; write \
                 `wait = \"0s\"` to run a job once, or a longer `wait` if the callers should take turns",
            );
        }
        return;
    };
    let message = format!(
        "`at_least` cannot be combined with `{conflict}`, whose lock ends with the transaction; to commit \
         at most once in a period, use `once` and `keep`, as in `once(name = \"report\", keep = \"30s\")`"
    );
    errors.on(span, message);
}

/// Reports an `until_commit` that names no transaction, and anything that rules out `until_commit = tx`. Returns
/// `false` after such an error.
pub(super) fn until_commit(args: &Args, errors: &mut Errors) -> bool {
    if let Some(UntilCommitArg::Bare(span)) = args.until_commit {
        errors.on(
            span,
            "`until_commit` must name the transaction, as in `until_commit = tx` or `until_commit = self.tx`. If the \
             function has no such argument, remove the option, because an enclosing `transactional` call keeps an \
             inner lock by default",
        );
        return false;
    }

    if let Some(UntilCommitArg::False(span)) = args.until_commit {
        errors.on(
            span,
            "`until_commit` must name a transaction; to release the lock on return, replace `until_commit = false` \
             with `ignore_transactions`",
        );
        return false;
    }

    let Some(UntilCommitArg::Given { tx, .. }) = &args.until_commit else { return true };
    let problem = if !cfg!(any(test, feature = "transactional")) {
        "`until_commit = ..` needs a database driver; enable the feature of zklock for your database library"
    } else if args.kind.as_ref().is_some_and(|option| option.key == "ttl") {
        "`until_commit = ..` needs a lock that can end with its transaction; remove `ttl`"
    } else if args.ignore_transactions.is_some() {
        "`until_commit = ..` keeps the lock until the commit, but `ignore_transactions` releases it on return; keep \
         only one of them"
    } else {
        return true;
    };
    errors.at(tx, problem);
    false
}

/// Reports `once` without a transaction.
pub(super) fn once(args: &Args, errors: &mut Errors) {
    let Some(span) = args.once_span() else { return };
    if !has_transaction(args) {
        errors.on(
            span,
            "`once` needs a transaction, because it commits the key together with the \
             body's writes; add `transactional`, or on PostgreSQL `until_commit = tx`",
        );
    }
}

/// Reports the options that do not fit the kind of the lock.
pub(super) fn kind(args: &Args, errors: &mut Errors) {
    let Some(KindArg { key, kind }) = &args.kind else { return };
    if args.fair == Some(false) {
        errors.at(key, format!("a lock with `{key}` is always fair; remove `fair = false`"));
    }
    if matches!(kind, Kind::Read | Kind::Permits(_))
        && let Some(transactional) = &args.transactional
        && !transactional.unfenced
    {
        errors.on(
            transactional.span,
            format!(
                "`{key}` lets several calls hold the lock at once, but fencing allows \
                 only one transaction at a time; write `transactional(unfenced)`"
            ),
        );
    }
}

/// Reports the options with which zklock could not repeat a call safely. `has_commit_if` describes the
/// planned transaction, and is `false` if that has an error of its own.
pub(super) fn retry(args: &Args, has_commit_if: bool, errors: &mut Errors) {
    let Some(span) = args.retry.span else {
        if let Some((span, _)) = args.retry.predicate {
            errors.on(span, "`retry_if` needs the number of further attempts; add `retry = 3`");
        }
        return;
    };

    let problem = if keeps_until_commit(args) {
        "`retry` cannot be combined with `until_commit`, because only the caller can begin its transaction \
         again; move `retry` to the outer `transactional` function, or repeat your own transaction in a loop"
    } else if args.transactional.is_none() {
        "`retry` needs `transactional`, because zklock repeats only a body that it has rolled back; add \
         `transactional` and a `#[tx]` parameter, or write `wait = \"10s\"` to keep trying to get the lock"
    } else if has_commit_if {
        "`retry` cannot be combined with `commit_if`, which can commit an error; remove `commit_if`, and \
         return an outcome that must be committed as `Ok`"
    } else {
        return;
    };

    errors.on(span, problem);
}

/// Returns `true` if the body runs in a transaction that zklock can write to.
fn has_transaction(args: &Args) -> bool {
    args.transactional.is_some() || matches!(args.until_commit, Some(UntilCommitArg::Given { .. }))
}

fn keeps_until_commit(args: &Args) -> bool {
    matches!(args.until_commit, Some(UntilCommitArg::Given { .. }))
}
