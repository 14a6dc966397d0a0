//! The annotated functions and the methods through which a [`Call`] reaches zklock.
//!
//! The attribute fixes its options at compile time, so each combination needs a function for each driver.
//! Those functions take most of this crate's build time. Whatever can vary at run time comes from `Running`.

#![allow(
    deprecated,
    reason = "a bare `until_commit` warns, but gets only transactions that zklock has begun"
)]

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use zklock::sqlx::{MySql, MySqlConnection, PgConnection, Postgres, Sqlite, SqliteConnection};
use zklock::{Guard, zk_lock};

use super::call::{Reply, Running, should_commit, should_retry};
use crate::database::{Connection, Pool};
use crate::language::{Call, Form, Kind, PERMITS};

type Started<'a> = LocalBoxFuture<'a, Result<Reply>>;

/// Defines a function with these further parameters and options, and calls it with these further arguments.
macro_rules! annotated {
    ($running:ident, ($($parameter:tt)*), $connection:expr, ($($argument:expr)?), $($option:tt)*) => {{
        #[zk_lock(
            path = ["/accounts/{segment}" for segment in $running.segments()],
            locks = $running.locks(),
            wait = $running.wait(),
            timeout = $running.timeout(),
            $($option)*
        )]
        async fn function($running: &Running, #[guard] guard: &Guard, $($parameter)*) -> Result<Reply> {
            $running.body($connection, Some(guard)).await
        }
        Box::pin(function($running, $($argument)?)) as Started<'_>
    }};
}

/// Like `annotated!`, but adds `once` if the call has a key. All functions share their keys.
macro_rules! keyed {
    ($running:ident, $key:literal, $($rest:tt)*) => {
        if $running.call.key.is_some() {
            annotated!($running, $($rest)*, once = $key, name = "pay")
        } else {
            annotated!($running, $($rest)*)
        }
    };
}

pub(super) fn call<'a>(running: &'a Running, connection: Option<Connection<'a>>) -> Started<'a> {
    match (running.call.form, running.pool(), connection) {
        (Form::Plain, ..) => plain(running),
        (form, Pool::Postgres(pool), _) if form.begins_transaction() => postgres::begin(running, pool),
        (form, Pool::MySql(pool), _) if form.begins_transaction() => mysql::begin(running, pool),
        (form, Pool::Sqlite(pool), _) if form.begins_transaction() => sqlite::begin(running, pool),
        (_, _, Some(Connection::Postgres(outer))) => postgres::inside(running, outer),
        (_, _, Some(Connection::MySql(outer))) => mysql::inside(running, outer),
        (_, _, Some(Connection::Sqlite(outer))) => sqlite::inside(running, outer),
        (_, _, None) => missing(&running.call),
    }
}

fn plain(running: &Running) -> Started<'_> {
    match running.call.kind {
        Kind::Mutex => annotated!(running, (), None, (), until_commit = false),
        Kind::Write => annotated!(running, (), None, (), until_commit = false, write),
        Kind::Read => annotated!(running, (), None, (), until_commit = false, read),
        Kind::Permit => annotated!(running, (), None, (), until_commit = false, permits = PERMITS),
    }
}

/// Panics, which fails the round. The generator must not choose a call that this file lacks.
fn missing(call: &Call) -> Started<'_> {
    unreachable!("no function has the options of {call}")
}

#[rustfmt::skip]
macro_rules! functions_for {
    ($module:ident, $driver:ident, $connection:ident) => {
        mod $module {
            use super::*;

            /// Starts a call that begins a transaction.
            pub(super) fn begin<'a>(running: &'a Running, pool: &'a zklock::sqlx::Pool<$driver>) -> Started<'a> {
                let call = &running.call;
                let body = async move |tx: &mut $connection| running.body(Some(Connection::$driver(tx)), None).await;

                match (call.form, call.kind) {
                    (Form::Transactional, _) if call.is_method && call.key.is_some() => Box::pin(once(running).run(pool, body)),
                    (Form::Transactional, _) if call.is_method => Box::pin(running.lock().transaction(body)),
                    (Form::Transactional, Kind::Mutex) if call.commit_if.is_some() => keyed!(running, "{running.key_text()}",
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional(commit_if = should_commit)),
                    (Form::Transactional, Kind::Mutex) => keyed!(running, "{running.key_text()}",
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional),
                    (Form::Transactional, Kind::Read) => annotated!(running,
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional(unfenced), read),
                    (Form::Transactional, Kind::Permit) => annotated!(running,
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional(unfenced), permits = PERMITS),

                    (Form::Retry, Kind::Mutex) => keyed!(running, "{running.key_text()}",
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional, retry = 2, retry_if = should_retry),
                    (Form::Retry, Kind::Write) => annotated!(running,
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional, retry = 2, retry_if = should_retry, write),

                    (Form::RequiresNew, Kind::Mutex) => keyed!(running, "{running.key_text()}",
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional(requires_new)),
                    (Form::RequiresNew, Kind::Write) => annotated!(running,
                        (#[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (), transactional(requires_new), write),
                    _ => missing(call),
                }
            }

            /// Starts a call in the transaction of `outer`.
            pub(super) fn inside<'a>(running: &'a Running, outer: &'a mut $connection) -> Started<'a> {
                let call = &running.call;
                let body = async move |tx: &mut $connection| running.body(Some(Connection::$driver(tx)), None).await;

                match (call.form, call.kind) {
                    (Form::Joined, _) if call.is_method && call.key.is_some() => Box::pin(once(running).run::<$driver, _, _>(outer, body)),
                    (Form::Joined, _) if call.is_method => Box::pin(running.lock().transaction_on::<$driver, _, _>(outer, body)),
                    (Form::Joined, Kind::Mutex) if call.commit_if.is_some() => keyed!(running, "{running.key_text()}",
                        (outer: &mut $connection, #[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (outer),
                        transactional(pool = outer, commit_if = should_commit)),
                    (Form::Joined, Kind::Mutex) => keyed!(running, "{running.key_text()}",
                        (outer: &mut $connection, #[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (outer),
                        transactional(pool = outer)),
                    (Form::Joined, Kind::Read) => annotated!(running,
                        (outer: &mut $connection, #[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (outer),
                        transactional(pool = outer, unfenced), read),
                    (Form::Joined, Kind::Permit) => annotated!(running,
                        (outer: &mut $connection, #[tx] tx: &mut $connection), Some(Connection::$driver(tx)), (outer),
                        transactional(pool = outer, unfenced), permits = PERMITS),

                    (Form::UntilCommit, _) if call.is_method => Box::pin(async move {
                        running.lock().until_commit(outer).await?;
                        body(outer).await
                    }),
                    (Form::UntilCommit, Kind::Mutex) => keyed!(running, "{running.key_text()}",
                        (tx: &mut $connection), Some(Connection::$driver(tx)), (outer), until_commit = tx),
                    (Form::UntilCommit, Kind::Write) => annotated!(running,
                        (tx: &mut $connection), Some(Connection::$driver(tx)), (outer), until_commit = tx, write),

                    (Form::BareUntilCommit, Kind::Mutex) => annotated!(running,
                        (tx: &mut $connection), Some(Connection::$driver(tx)), (outer), until_commit),
                    (Form::BareUntilCommit, Kind::Write) => annotated!(running,
                        (tx: &mut $connection), Some(Connection::$driver(tx)), (outer), until_commit, write),
                    (Form::BareUntilCommit, Kind::Read) => annotated!(running,
                        (tx: &mut $connection), Some(Connection::$driver(tx)), (outer), until_commit, read),
                    (Form::BareUntilCommit, Kind::Permit) => annotated!(running,
                        (tx: &mut $connection), Some(Connection::$driver(tx)), (outer), until_commit, permits = PERMITS),
                    _ => missing(call),
                }
            }
        }
    };
}

functions_for!(postgres, Postgres, PgConnection);
functions_for!(mysql, MySql, MySqlConnection);
functions_for!(sqlite, Sqlite, SqliteConnection);

/// Returns a call with the same keys as the annotated functions.
fn once(running: &Running) -> zklock::OnceCall {
    running.lock().once("/accounts/{}", running.key_text()).name("pay")
}
