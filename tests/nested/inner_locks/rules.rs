//! The two rules for inner locks, on PostgreSQL and MariaDB. Such a lock lasts until its transaction ends, and it
//! needs READ COMMITTED unless its path was held at BEGIN.

use std::future::ready;

use zklock::{
    Error, Locks, TestTransaction,
    sqlx::{self, Executor, MySqlConnection, MySqlPool, PgConnection, PgPool, Transaction},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, Problem, log, patient, soon};
use zklock_testkit::wait_until;

use super::{Called, kept, mariadb_url, postgres_url};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Level {
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

/// A way to lock `/inner`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Spelling {
    Joined,
    JoinedUnfenced,
    UntilCommit,
    Reader,
    Permit,
    Unnamed,
    /// `until_commit` names an `impl Executor`, on which zklock can send nothing.
    Opaque,
    Guard,
    Released,
}

use Spelling::{Guard, Joined, JoinedUnfenced, Opaque, Permit, Reader, Released, Unnamed, UntilCommit};

const NAMED: [Spelling; 5] = [Joined, JoinedUnfenced, UntilCommit, Reader, Permit];

const UNNAMED: [Spelling; 3] = [Unnamed, Opaque, Guard];

#[zk_lock(path = "/inner", locks = locks, ignore_transactions)]
async fn released(locks: &Locks) -> Called {
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks, blocking, timeout = "1h")]
fn blocking(locks: &Locks) -> Called {
    Ok(())
}

async fn is_held(locks: &Locks) -> Called<bool> {
    Ok(!locks.inspect("/inner").await?.is_empty())
}

#[track_caller]
fn assert_refused(result: Called, texts: &[&str]) {
    let Err(Problem::Lock(error @ Error::Config { .. })) = result else { panic!("{texts:?}: {result:?}") };
    assert!(texts.iter().all(|text| error.to_string().contains(text)), "{error}");
}

macro_rules! rule_tests {
    ($module:ident, $url:ident, $pool:ty, $connection:ty, $database:ty, $set_level:literal) => {
        mod $module {
            use super::*;

            #[zk_lock(path = "/inner", locks = locks, transactional)]
            async fn joined(locks: &Locks, #[tx(join)] _tx: &mut $connection) -> Called {
                Ok(())
            }

            #[zk_lock(path = "/inner", locks = locks, transactional(unfenced))]
            async fn unfenced(locks: &Locks, #[tx(join)] _tx: &mut $connection) -> Called {
                Ok(())
            }

            #[zk_lock(path = "/inner", locks = locks, until_commit = tx)]
            async fn until_commit(locks: &Locks, tx: &mut $connection) -> Called {
                Ok(())
            }

            #[zk_lock(path = "/inner", locks = locks, read, until_commit = tx)]
            async fn reader(locks: &Locks, tx: &mut $connection) -> Called {
                Ok(())
            }

            #[zk_lock(path = "/inner", locks = locks, permits = 1, until_commit = tx)]
            async fn permit(locks: &Locks, tx: &mut $connection) -> Called {
                Ok(())
            }

            #[zk_lock(path = "/inner", locks = locks, until_commit = db)]
            async fn opaque(locks: &Locks, db: impl Executor<'_, Database = $database>) -> Called {
                Ok(sqlx::raw_sql("SELECT 1").execute(db).await.map(drop)?)
            }

            async fn call(spelling: Spelling, locks: &Locks, tx: &mut $connection) -> Called {
                match spelling {
                    Joined => Box::pin(joined(locks, tx)).await,
                    JoinedUnfenced => Box::pin(unfenced(locks, tx)).await,
                    UntilCommit => Box::pin(until_commit(locks, tx)).await,
                    Reader => Box::pin(reader(locks, tx)).await,
                    Permit => Box::pin(permit(locks, tx)).await,
                    Unnamed => Box::pin(kept(locks, "inner", ready(Ok(())))).await,
                    Opaque => Box::pin(opaque(locks, tx)).await,
                    Guard => Ok(Box::pin(locks.mutex("/inner").acquire()).await?.release().await?),
                    Released => Box::pin(released(locks)).await,
                }
            }

            /// Returns locks whose pool runs at `level`. The database stores the locks.
            async fn open(url: &str, level: Level) -> Outcome<(Locks, $pool)> {
                let statement = match level {
                    Level::ReadCommitted => concat!($set_level, " READ COMMITTED"),
                    Level::RepeatableRead => concat!($set_level, " REPEATABLE READ"),
                    Level::Serializable => concat!($set_level, " SERIALIZABLE"),
                };
                let options =
                    sqlx::pool::PoolOptions::<$database>::new().after_connect(move |connection, _| {
                        Box::pin(async move { sqlx::raw_sql(statement).execute(connection).await.map(drop) })
                    });
                let pool = options.connect(url).await?;
                Ok((patient(url).pool(pool.clone()).await?, pool))
            }

            #[tokio::test]
            async fn g04_an_inner_lock_lasts_until_the_commit_unless_it_opts_out() -> Outcome {
                let (locks, _pool) = &open(&$url().await?, Level::ReadCommitted).await?;
                for spelling in NAMED.into_iter().chain(UNNAMED).chain([Released]) {
                    let body = async |tx: &mut $connection| {
                        call(spelling, locks, tx).await?;
                        if spelling == Released {
                            // The call does not wait for the store to confirm its release.
                            let is_free = async || is_held(locks).await.is_ok_and(|is_held| !is_held);
                            wait_until(PATIENCE, "the early release", is_free).await.unwrap();
                        }
                        is_held(locks).await
                    };
                    assert_eq!(
                        locks.mutex("/outer").transaction(body).await?,
                        spelling != Released,
                        "{spelling:?}"
                    );
                    soon("the release", locks.mutex("/inner").acquire()).await?.release().await?;
                }
                Ok(())
            }

            /// The locks have no `wait`, so a call that joined the queue behind the holder would never return.
            #[tokio::test]
            async fn g02_a_lock_above_read_committed_is_refused_before_it_queues() -> Outcome {
                for level in [Level::RepeatableRead, Level::Serializable] {
                    let (locks, _pool) = &open(&$url().await?, level).await?;
                    let body = async |tx: &mut $connection| {
                        for spelling in NAMED {
                            assert_refused(call(spelling, locks, tx).await, &["above READ COMMITTED"]);
                        }
                        for spelling in UNNAMED {
                            let texts = ["above READ COMMITTED", "`ignore_transactions`"];
                            assert_refused(call(spelling, locks, tx).await, &texts);
                        }
                        Called::Ok(())
                    };

                    let holder = locks.mutex("/inner").acquire().await?;
                    soon("the refusals", locks.mutex("/outer").transaction(body)).await?;
                    soon("the refusals without a lock", locks.transaction(body)).await?;

                    holder.release().await?;
                    locks.mutex("/outer").transaction(body).await?;
                    locks.transaction(async |tx: &mut $connection| call(Released, locks, tx).await).await?;
                }
                Ok(())
            }

            #[tokio::test]
            async fn a_path_that_was_held_at_begin_works_at_every_level() -> Outcome {
                for level in [Level::ReadCommitted, Level::RepeatableRead, Level::Serializable] {
                    let (locks, _pool) = &open(&$url().await?, level).await?;
                    let body = async |tx: &mut $connection| {
                        for spelling in [Joined, JoinedUnfenced, UntilCommit].into_iter().chain(UNNAMED) {
                            call(spelling, locks, tx).await?;
                        }
                        Called::Ok(())
                    };

                    log::checked(locks.all(["/inner", "/outer"]).transaction(body)).await?;
                    log::checked(kept(locks, "inner", locks.transaction(body))).await?;
                }
                Ok(())
            }

            #[zk_lock(path = "/outer", locks = locks, transactional(isolation = "read committed"))]
            async fn at_read_committed(locks: &Locks, #[tx(join)] tx: &mut $connection) -> Called {
                call(Joined, locks, tx).await
            }

            #[zk_lock(path = "/outer", locks = locks, transactional(isolation = "serializable"))]
            async fn at_serializable(locks: &Locks, #[tx(join)] tx: &mut $connection) -> Called {
                call(Joined, locks, tx).await
            }

            #[tokio::test]
            async fn a_function_with_isolation_joins_only_a_transaction_of_that_level() -> Outcome {
                let (locks, _pool) = &open(&$url().await?, Level::ReadCommitted).await?;
                let body = async |tx: &mut $connection| {
                    assert_refused(
                        at_serializable(locks, &mut *tx).await,
                        &["SERIALIZABLE", "READ COMMITTED"],
                    );
                    at_read_committed(locks, tx).await
                };
                log::checked(locks.transaction(body)).await?;

                let (locks, _pool) = &open(&$url().await?, Level::Serializable).await?;
                let body = async |tx: &mut $connection| {
                    assert_refused(
                        at_read_committed(locks, &mut *tx).await,
                        &["SERIALIZABLE", "READ COMMITTED"],
                    );
                    at_serializable(locks, tx).await
                };
                Ok(log::checked(locks.all(["/inner", "/outer"]).transaction(body)).await?)
            }

            #[tokio::test]
            async fn the_outermost_call_in_a_test_transaction_has_the_level_of_production() -> Outcome {
                for level in [Level::ReadCommitted, Level::RepeatableRead] {
                    let (_, pool) = &open(&$url().await?, level).await?;
                    let test = TestTransaction::begin(pool).await?;
                    let locks = &patient("memory:").pool(pool.clone()).test_transaction(&test).await?;

                    at_read_committed(locks, pool).await?;
                    at_read_committed(locks, &mut *test.connection().await).await?;
                    assert_refused(at_serializable(locks, pool).await, &["above READ COMMITTED"]);

                    let result =
                        locks.transaction(async |tx: &mut $connection| call(Joined, locks, tx).await).await;
                    assert_eq!(result.is_ok(), level == Level::ReadCommitted, "{result:?}");
                }
                Ok(())
            }

            #[tokio::test]
            async fn g04_a_lock_that_the_applications_transaction_cannot_keep_is_refused() -> Outcome {
                let url = $url().await?;
                let (locks, pool) = &open(&url, Level::ReadCommitted).await?;
                let in_memory = &patient("memory:").pool(pool.clone()).await?;
                let texts = ["that the application began", "`#[zklock::transactional]`"];

                let mut own: Transaction<'_, $database> = pool.begin().await?;
                for spelling in NAMED {
                    assert_refused(call(spelling, in_memory, &mut own).await, &texts);

                    let is_taken_over = url.starts_with("postgres") && !matches!(spelling, Reader | Permit);
                    if !is_taken_over {
                        assert_refused(call(spelling, locks, &mut own).await, &texts);
                    }
                }
                assert_refused(call(Opaque, locks, &mut own).await, &["`transactional`"]);
                Ok(own.commit().await?)
            }
        }
    };
}

rule_tests!(
    mariadb,
    mariadb_url,
    MySqlPool,
    MySqlConnection,
    sqlx::MySql,
    "SET SESSION TRANSACTION ISOLATION LEVEL"
);
rule_tests!(
    postgres,
    postgres_url,
    PgPool,
    PgConnection,
    sqlx::Postgres,
    "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL"
);

#[tokio::test]
async fn g04_a_plain_lock_is_refused_inside_a_call_in_the_applications_transaction() -> Outcome {
    let url = postgres_url().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;

    let body = async |_: &mut PgConnection| {
        assert_refused(
            kept(locks, "inner", ready(Ok(()))).await,
            &["zklock did not begin", "`ignore_transactions`"],
        );
        released(locks).await?;
        kept(locks, "joined", ready(Ok(()))).await
    };
    let mut own = pool.begin().await?;
    locks.mutex("/joined").transaction_on(&mut own, body).await?;
    Ok(own.commit().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn g04_a_blocking_function_is_refused_inside_a_transaction() -> Outcome {
    let locks = &patient("memory:").pool(PgPool::connect(&postgres_url().await?).await?).await?;
    let body = async |_: &mut PgConnection| tokio::task::block_in_place(|| blocking(locks));
    assert_refused(locks.mutex("/outer").transaction(body).await, &["`ignore_transactions`"]);
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks, transactional(requires_new))]
async fn audit(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Called {
    kept(locks, "counter", ready(Ok(()))).await
}

#[tokio::test]
async fn a_separate_transaction_releases_its_own_lock_but_not_its_inner_ones() -> Outcome {
    let locks = &patient("memory:").pool(PgPool::connect(&postgres_url().await?).await?).await?;
    let body = async |_: &mut PgConnection| {
        audit(locks).await?;
        assert!(!is_held(locks).await?);
        assert_eq!(locks.inspect("/counter").await?.len(), 1);
        Called::Ok(())
    };
    Ok(locks.mutex("/outer").transaction(body).await?)
}
