//! The annotated functions and the methods through which a [`Call`] reaches zklock.
//!
//! The attribute fixes its options at compile time, so each combination needs a function for each driver.
//! Those functions take most of this crate's build time. Whatever can vary at run time comes from `Running`.
//! Each entry of the table below stands for all the ways to pick one alternative from each of its lines, and an
//! alternative may be empty. [`attribute`](super::attribute) turns each such row of words into a function.

use std::sync::LazyLock;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use zklock::sqlx::{MySql, MySqlConnection, PgConnection, Postgres, Sqlite, SqliteConnection};
use zklock::{Guard, zk_lock};

use super::attribute::{add_rows, argument, define, functions, row_of, translate};
use super::call::{Reply, Running, should_commit, should_retry};
use crate::database::{Connection, Pool};
use crate::language::{Call, Form, PERMITS};
use crate::setups::Dialect;

functions! {
    without_driver: {
        {
            (plain | standalone | outsider)
            (| unfair | write | read | permit)
        }
    }

    every_driver: {
        {
            (transactional | transactional retry | transactional commit_if | joined | joined commit_if)
            (| unfair | write | unfenced | unfenced unfair | unfenced write | unfenced read | unfenced permit)
            (| once)
        }
        {
            (until_commit | unnamed)
            (| unfair | write | read | permit)
        }
        {
            (joined bare unfenced | until_commit bare | unnamed bare)
        }
        {
            (transactional tx_join | transactional tx_join retry | joined bare | joined bare retry)
            (| once)
        }
        {
            (transactional | joined)
            (read_uncommitted | read_committed | repeatable_read | serializable)
        }
        {
            (transactional no_lock)
            (| retry | commit_if | read_committed | read_committed retry | repeatable_read)
            (| once)
        }
        {
            (joined no_lock | joined no_lock once | transactional no_lock tx_join)
        }
    }

    postgres_and_mysql: {
        {
            (requires_new | requires_new retry | requires_new commit_if)
            (| unfair | write | unfenced | unfenced unfair | unfenced write | unfenced read | unfenced permit)
            (| once)
        }
        // Each level with every other option would triple the number of functions.
        {
            (transactional | requires_new)
            (read_uncommitted | read_committed | repeatable_read | serializable)
            (once | retry | retry once | write commit_if | unfenced | unfenced read retry)
        }
        {
            (requires_new no_lock)
            (| read_committed)
        }
    }

    postgres: {
        {
            (until_commit once)
            (| unfair | write | read | permit)
        }
    }
}

/// An annotated function.
pub(crate) struct Function {
    /// The words of its row.
    pub(crate) row: &'static [&'static str],
    start: for<'a> fn(&'a Running, Option<Connection<'a>>) -> Started<'a>,
}

/// Hides a connection from the attribute.
struct Hidden<'a, C>(&'a mut C);

type Started<'a> = LocalBoxFuture<'a, Result<Reply>>;

/// Returns `true` if the interpreter can run `call`. Only a call through the attribute needs a row in the table.
pub(crate) fn can_run(dialect: Dialect, call: &Call) -> bool {
    call.is_method()
        || !call.form.calls_zklock()
        || call.form == Form::Killed
        || function_for(dialect, call).is_some()
}

pub(crate) fn function_for(dialect: Dialect, call: &Call) -> Option<&'static Function> {
    let words = row_of(call);
    all_functions(dialect).find(|function| {
        function.row.len() == words.len() && words.iter().all(|word| function.row.contains(word))
    })
}

pub(crate) fn all_functions(dialect: Dialect) -> impl Iterator<Item = &'static Function> {
    let with_driver = match dialect {
        Dialect::Postgres => &POSTGRES,
        Dialect::MySql => &MYSQL,
        Dialect::Sqlite => &SQLITE,
    };
    WITHOUT_DRIVER.iter().chain(with_driver.iter())
}

/// Starts the call of `running`, which [`can_run`] must have accepted.
pub(super) fn call<'a>(running: &'a Running, connection: Option<Connection<'a>>) -> Started<'a> {
    if running.call.is_method() && running.call.form.is_plain() {
        return Box::pin(run_with_guard(running));
    }
    if running.call.is_method() {
        return call_method(running, connection);
    }
    match function_for(running.dialect(), &running.call) {
        Some(function) => (function.start)(running, connection),
        None => unreachable!("no function has the options of {}", running.call),
    }
}

async fn run_with_guard(running: &Running) -> Result<Reply> {
    let guard = running.lock().acquire().await?;
    guard.run(running.body(None, Some(&guard))).await?
}

fn call_method<'a>(running: &'a Running, connection: Option<Connection<'a>>) -> Started<'a> {
    macro_rules! with_driver {
        ($driver:ident, $connection:ident, $pool:ident) => {{
            let has_key = running.call.key.is_some();
            let body =
                async move |tx: &mut $connection| running.body(Some(Connection::$driver(tx)), None).await;

            match (running.call.form, connection) {
                (Form::Transactional, _) if !running.call.takes_lock() => {
                    Box::pin(running.locks().transaction(body))
                }
                (Form::Transactional, _) if has_key => Box::pin(once(running).run($pool, body)),
                (Form::Transactional, _) => Box::pin(running.lock().transaction(body)),
                (Form::Joined, Some(Connection::$driver(outer))) if has_key => {
                    Box::pin(once(running).run::<$driver, _, _>(outer, body))
                }
                (Form::Joined, Some(Connection::$driver(outer))) => {
                    Box::pin(running.lock().transaction_on::<$driver, _, _>(outer, body))
                }
                (Form::UntilCommit, Some(Connection::$driver(outer))) => Box::pin(async move {
                    running.lock().until_commit(outer).await?;
                    body(outer).await
                }),
                _ => unreachable!("no method has the options of {}", running.call),
            }
        }};
    }

    match running.pool() {
        Pool::Postgres(pool) => with_driver!(Postgres, PgConnection, pool),
        Pool::MySql(pool) => with_driver!(MySql, MySqlConnection, pool),
        Pool::Sqlite(pool) => with_driver!(Sqlite, SqliteConnection, pool),
    }
}

/// Returns a call with the same keys as the annotated functions. It needs their name to share those keys.
fn once(running: &Running) -> zklock::OnceCall {
    running.lock().function(concat!(module_path!(), "::function")).once("pay", running.key_text())
}
