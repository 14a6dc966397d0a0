//! A locked function for each form of call.

use zklock::sqlx::{Connection as _, MySqlConnection, PgConnection, PgPool};
use zklock::{Guard, zk_lock};

use super::call::{Call, Uncommitted};
use super::failure::Failure;
use crate::torture::unwell::journal::{CallId, Outcome, Success};
use crate::torture::unwell::plan::{Form, Inner, ORDER};
use crate::torture::unwell::sql::Sql;

/// Each body returns the id of its call, so that a stored result reveals which call has committed.
type Reply = Result<CallId, Failure>;

/// Defines the functions for one database, because a `transactional` function cannot be generic over it.
#[rustfmt::skip]
macro_rules! forms {
    ($module:ident, $connection:ident, $until_commit_once:ident) => { pub(super) mod $module {
        use super::*;

        pub(in super::super) async fn run(call: &Call) -> Result<Success, Failure> {
            let author = match call.plan.form {
                Form::Plain => plain(call).await,
                Form::Reader => reader(call).await,
                Form::Transactional => call.unless_hung_up(Box::pin(transactional(call))).await,
                Form::List => call.unless_hung_up(Box::pin(list(call))).await,
                Form::Once => call.unless_hung_up(Box::pin(once(call))).await,
                Form::Retry => call.unless_hung_up(Box::pin(retry(call))).await,
                Form::Nested(inner) => {
                    let uncommitted = call.unless_hung_up(Box::pin(nested(call, inner))).await?;
                    return Ok(call.on_commit(uncommitted));
                }
                Form::InApplication(inner) | Form::WithoutOuterLock(inner) => {
                    let uncommitted = call.unless_hung_up(Box::pin(without_lock(call, inner))).await?;
                    return Ok(call.on_commit(uncommitted));
                }
            };
            author.map(Success::ResultOf)
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", read, transactional(unfenced),
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn reader(call: &Call, #[tx] _tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            Ok(call.hold(guard).await)
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", transactional,
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn transactional(call: &Call, #[tx] tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = ["/accounts/{account}" for account in call.plan.written_accounts()], transactional,
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn list(call: &Call, #[tx] tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", transactional,
            once(name = "once", key = "{call.plan.key}"),
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn once(call: &Call, #[tx] tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", transactional, retry = 2, retry_if = always,
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn retry(call: &Call, #[tx] tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = "/orders/{call.id}", transactional(isolation = "read committed"),
            wait = call.plan.timeout, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn nested(
            call: &Call,
            inner: Inner,
            #[tx] tx: &mut $connection,
        ) -> Result<Uncommitted, Failure> {
            Box::pin(place_order(call, inner, tx)).await
        }

        #[zklock::transactional(
            isolation = "read committed",
            wait = call.plan.timeout, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn without_lock(
            call: &Call,
            inner: Inner,
            #[tx] tx: &mut $connection,
        ) -> Result<Uncommitted, Failure> {
            Box::pin(place_order(call, inner, tx)).await
        }

        /// Writes a row in the outer transaction, and then makes the inner call.
        pub(super) async fn place_order(
            call: &Call,
            inner: Inner,
            tx: &mut $connection,
        ) -> Result<Uncommitted, Failure> {
            call.write_ledger(tx, ORDER).await?;
            let result = match inner {
                Inner::Joined => joined(call, tx).await,
                Inner::JoinedOnce => joined_once(call, tx).await,
                Inner::UntilCommit => until_commit(call, tx).await,
                Inner::UntilCommitOnce => $until_commit_once(call, tx).await,
                Inner::Unnamed => unnamed(call, tx).await,
                Inner::Reader => inner_reader(call, tx).await,
            };
            call.go_on(inner, result).await
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", transactional,
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn joined(call: &Call, #[tx(join)] tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", transactional,
            once(name = "joined_once", key = "{call.plan.key}"),
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn joined_once(call: &Call, #[tx(join)] tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", until_commit = tx,
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn until_commit(call: &Call, tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            call.increment(tx, guard).await
        }

        #[zk_lock(
            path = "/accounts/{call.plan.account}", read, until_commit = tx,
            wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
        )]
        async fn inner_reader(call: &Call, tx: &mut $connection, #[guard] guard: &Guard) -> Reply {
            tx.query("SELECT balance FROM accounts").await?;
            Ok(call.hold(guard).await)
        }
    } };
}

forms!(postgres, PgConnection, until_commit_once);
// Only PostgreSQL supports `until_commit` with `once`, so MySQL gets the replacement.
forms!(mysql, MySqlConnection, joined_once);

pub(super) async fn in_application(call: &Call, inner: Inner, pool: &PgPool) -> Result<Success, Failure> {
    let mut connection = pool.acquire().await?;
    let failure = match connection.begin().await {
        Ok(mut tx) => {
            match call.unless_hung_up(Box::pin(postgres::place_order(call, inner, &mut tx))).await {
                Ok(uncommitted) => {
                    call.set_outcome(Outcome::Running("the application's COMMIT".to_owned()));
                    match tx.commit().await {
                        Ok(()) => return Ok(call.on_commit(uncommitted)),
                        Err(error) => Failure::Commit(error),
                    }
                }
                Err(failure) => {
                    call.set_outcome(Outcome::Running(format!(
                        "the application's ROLLBACK after: {failure}"
                    )));
                    if tx.rollback().await.is_ok() {
                        return Err(failure);
                    }
                    failure
                }
            }
        }
        Err(error) => Failure::Sql(error),
    };

    // If its own BEGIN, COMMIT or ROLLBACK fails, sqlx can return an open transaction to the pool.
    connection.close_on_drop();
    Err(failure)
}

#[zk_lock(
    path = "/accounts/{call.plan.account}", until_commit = tx,
    once(name = "until_commit_once", key = "{call.plan.key}"),
    wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
)]
async fn until_commit_once(call: &Call, tx: &mut PgConnection, #[guard] guard: &Guard) -> Reply {
    call.increment(tx, guard).await
}

#[zk_lock(
    path = "/accounts/{call.plan.account}", ignore_transactions,
    wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
)]
async fn plain(call: &Call, #[guard] guard: &Guard) -> Reply {
    Ok(call.hold(guard).await)
}

#[zk_lock(
    path = "/accounts/{call.plan.account}",
    wait = call.plan.wait, timeout = call.plan.timeout, locks = call.locks
)]
async fn unnamed(call: &Call, tx: &mut dyn Sql, #[guard] guard: &Guard) -> Reply {
    call.increment(tx, guard).await
}

fn always(_: &Failure) -> bool {
    true
}
