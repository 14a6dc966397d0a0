//! A blocking call waits at its fence row, and advances that row, without the runtime of the pool.

macro_rules! tests_on {
    ($server:ident, $database:ty, $connection:ty) => {
        mod $server {
            use std::{
                sync::{
                    Arc,
                    atomic::{AtomicU32, Ordering},
                },
                time::Duration,
            };

            use zklock::{
                Error, Locks,
                sqlx::{self, pool::PoolOptions},
                zk_lock,
            };
            use zklock_fixtures::{Outcome, PATIENCE, empty, until, with_long_limits};

            #[zk_lock(path = "/fenced/{id}", locks = locks, until_commit = tx)]
            async fn debit(locks: &Locks, id: u32, tx: &mut $connection) -> Result<(), Error> {
                Ok(())
            }

            #[zk_lock(path = "/fenced/{id}", locks = locks, timeout = "none", wait = wait, blocking)]
            fn credit(locks: &Locks, id: u32, wait: Option<Duration>) -> Result<(), Error> {
                Ok(())
            }

            /// Each blocking call stops the only thread that drives the pool's connections. The pool sends no ping,
            /// because a ping on such a connection succeeds only now and then, if its reply arrives before the first read.
            #[tokio::test]
            async fn g04_a_blocking_call_takes_part_in_the_fence() -> Outcome {
                let (url, _database) = empty::$server().await?;
                let pool = PoolOptions::<$database>::new().test_before_acquire(false).connect(&url).await?;
                let locks = with_long_limits("memory:").pool(pool.clone()).await?;
                let mut tx = pool.begin().await?;
                debit(&locks, 1, &mut tx).await?;

                let busy = credit(&locks, 1, Some(Duration::ZERO));
                assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");
                tx.commit().await?;

                let writer = async || -> sqlx::Result<Vec<u8>> {
                    let query = "SELECT writer FROM zklock_fence WHERE path = '/fenced/1'";
                    sqlx::query_scalar(query).fetch_one(&pool).await
                };
                let before = writer().await?;
                until("an idle connection", async || pool.num_idle() > 0).await?;
                credit(&locks, 1, None)?;
                // The call waits only briefly for its release. This wait keeps the thread blocked too.
                assert!(zklock::blocking::wait(locks.flush(PATIENCE)));
                assert_ne!(writer().await?, before);
                Ok(())
            }

            /// A process keeps such connections for only one pool of each server, so this test has its own address.
            #[tokio::test]
            async fn blocking_calls_reuse_connections_that_have_the_hooks_of_the_pool() -> Outcome {
                const CALLS: u32 = 40;

                let (url, _database) = empty::$server().await?;
                let proxy = zklock_testkit::Proxy::start(&url).await?;
                let opened = Arc::new(AtomicU32::new(0));
                let count = opened.clone();
                let options = PoolOptions::<$database>::new().after_connect(move |_, _| {
                    count.fetch_add(1, Ordering::Relaxed);
                    Box::pin(async { Ok(()) })
                });
                let pool = options.connect(&proxy.url(&url)).await?;
                let locks = with_long_limits("memory:").pool(pool.clone()).await?;
                let mut tx = pool.begin().await?;
                debit(&locks, 1, &mut tx).await?;
                tx.commit().await?;

                opened.store(0, Ordering::Relaxed);
                let calls = move || (0..CALLS).try_for_each(|_| credit(&locks, 1, None));
                tokio::task::spawn_blocking(calls).await??;
                let opened = opened.load(Ordering::Relaxed);
                assert!((1..CALLS).contains(&opened), "{CALLS} calls have opened {opened} connections");
                Ok(())
            }
        }
    };
}

tests_on!(postgres, sqlx::Postgres, sqlx::PgConnection);
tests_on!(mariadb, sqlx::MySql, sqlx::MySqlConnection);
