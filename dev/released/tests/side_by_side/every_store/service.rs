use std::time::{Duration, SystemTime};

use zklock::sqlx::{self, Connection as _};
use zklock_fixtures::jobs::YEAR;

use super::Site;
use crate::{
    once::Keys,
    support::{Outcome, SOON},
    versions::{Refused, builder},
};

/// A service with all that the checks on every store need.
pub(super) trait FullService: Keys {
    /// Creates all tables from the SQL that this version gives to operators.
    async fn create_tables(site: &Site) -> Outcome;
    /// Connects under `identity`, which the other version sees in the queue.
    async fn connect(site: &Site, identity: &str) -> Outcome<Self>;
    /// Connects to the store at `locks` with a long session, so that the service does not soon notice a lost lock.
    /// The pool has one connection, and every lock goes through the store's queue.
    async fn connect_unaware(locks: &str, database: &str) -> Outcome<Self>;

    async fn take(&self, kind: Kind, path: &str) -> Outcome<Self::Guard>;
    async fn try_take(&self, kind: Kind, path: &str) -> Outcome<Option<Self::Guard>>;
    /// Returns whether the store has a queue entry of `identity` for `path`.
    async fn sees_queued(&self, identity: &str, path: &str) -> bool;
    async fn set_permits(&self, path: &str, permits: u32) -> Outcome;
    /// Takes `path` away from its holder, as an operator would.
    async fn break_lock(&self, path: &str) -> Outcome;

    /// Awaits `body` in a fenced transaction under the lock `/tx/{id}`, and returns the token.
    async fn transaction(&self, id: u32, wait: Option<Duration>, body: Body<'_>) -> Result<String, Refused>;

    /// Calls a yearly job with three attempts, and returns whether it has run. Its body awaits `body`, and then
    /// fails unless it `succeeds`.
    async fn job(&self, path: &str, succeeds: bool, body: Body<'_>) -> Result<bool, Refused>;
    /// Returns the start, the attempt and the outcome in the record of a job.
    async fn job_record(&self, path: &str) -> Outcome<(SystemTime, u32, String)>;
}

pub(super) type Body<'a> = std::pin::Pin<Box<dyn Future<Output = ()> + 'a>>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Mutex,
    Unfair,
    Read,
    Write,
    Permits(u32),
}

macro_rules! full_service {
    ($version:ident, $zklock:ident, $name:ident, $database:ident, $connection:ident) => {
        const _: () = {
            #[$zklock::zk_lock(
                path = "/tx/{id}", timeout = "60s", wait = wait, locks = locks, transactional, crate = $zklock
            )]
            async fn transaction(
                locks: &$zklock::Locks,
                id: u32,
                wait: Option<Duration>,
                body: Body<'_>,
                #[guard] guard: &$zklock::Guard,
                #[tx] _tx: &mut sqlx::$connection,
            ) -> Result<String, Refused> {
                body.await;
                Ok(guard.fencing_token().to_string())
            }

            fn lock(locks: &$zklock::Locks, kind: Kind, path: &str) -> $zklock::Lock {
                match kind {
                    Kind::Mutex => locks.mutex(path),
                    Kind::Unfair => locks.mutex(path).fair(false),
                    Kind::Read => locks.read(path),
                    Kind::Write => locks.write(path),
                    Kind::Permits(permits) => locks.semaphore(path, permits),
                }
            }

            impl FullService for crate::versions::$version::$name {
                async fn create_tables(site: &Site) -> Outcome {
                    let mut statements = vec![
                        (site.database.clone(), $zklock::fence_table_sql::<sqlx::$database>()),
                        (site.database.clone(), $zklock::once_table_sql::<sqlx::$database>()),
                    ];
                    let lock_tables = $zklock::lock_tables_sql::<sqlx::$database>();
                    statements.extend(site.lock_database().map(|url| (url, lock_tables)));
                    for (url, sql) in statements {
                        let mut connection = sqlx::$connection::connect(&url).await?;
                        sqlx::raw_sql(sql).execute(&mut connection).await?;
                        connection.close().await?;
                    }
                    Ok(())
                }

                async fn connect(site: &Site, identity: &str) -> Outcome<Self> {
                    let pool = sqlx::pool::PoolOptions::new().max_connections(2).connect(&site.database).await?;
                    let builder = builder!($zklock, &site.locks, &site.database, pool.clone());
                    let builder = builder.identity(identity).migrate(site.migrate);
                    Ok(Self { locks: builder.default_timeout(None).default_wait(None).connect().await?, pool })
                }

                async fn connect_unaware(locks: &str, database: &str) -> Outcome<Self> {
                    let pool = sqlx::pool::PoolOptions::new().max_connections(1).connect(database).await?;
                    let builder = $zklock::Locks::builder(locks).pool(pool.clone()).transaction_locks(false);
                    Ok(Self { locks: builder.session_timeout(SOON).default_wait(None).connect().await?, pool })
                }

                async fn take(&self, kind: Kind, path: &str) -> Outcome<Self::Guard> {
                    Ok(lock(&self.locks, kind, path).acquire().await?)
                }

                async fn try_take(&self, kind: Kind, path: &str) -> Outcome<Option<Self::Guard>> {
                    Ok(lock(&self.locks, kind, path).try_acquire().await?)
                }

                async fn sees_queued(&self, identity: &str, path: &str) -> bool {
                    let queue = self.locks.inspect(path).await.expect("the queue can be inspected");
                    // The holder of a transaction lock is listed too, although it has no queue entry.
                    let mut queued = queue.iter().filter(|entry| entry.name != "transaction");
                    queued.any(|entry| entry.identity.as_deref() == Some(identity))
                }

                async fn set_permits(&self, path: &str, permits: u32) -> Outcome {
                    Ok(self.locks.set_permits(path, permits).await?)
                }

                async fn break_lock(&self, path: &str) -> Outcome {
                    let admin = self.locks.admin();
                    let holder = admin.show(path).await?.holders.pop().ok_or("the path has no holder")?;
                    assert!(admin.break_lock(&holder).await?);
                    Ok(())
                }

                async fn transaction(
                    &self,
                    id: u32,
                    wait: Option<Duration>,
                    body: Body<'_>,
                ) -> Result<String, Refused> {
                    transaction(&self.locks, id, wait, body).await
                }

                async fn job(&self, path: &str, succeeds: bool, body: Body<'_>) -> Result<bool, Refused> {
                    let job = self.locks.mutex(path).timeout(SOON).wait(SOON).once_per(YEAR).attempts(3);
                    job.run(async |_| {
                        body.await;
                        if succeeds { Ok(()) } else { Err(Refused::by_body("the job fails")) }
                    })
                    .await
                }

                async fn job_record(&self, path: &str) -> Outcome<(SystemTime, u32, String)> {
                    let record = self.locks.admin().job(path).await?.ok_or("the job has no record")?;
                    Ok((record.started, record.attempt, record.outcome.to_string()))
                }
            }
        };
    };
}

full_service!(old, old_zklock, OnPostgres, Postgres, PgConnection);
full_service!(old, old_zklock, OnMariaDb, MySql, MySqlConnection);
full_service!(old, old_zklock, OnSqlite, Sqlite, SqliteConnection);
full_service!(new, zklock, OnPostgres, Postgres, PgConnection);
full_service!(new, zklock, OnMariaDb, MySql, MySqlConnection);
full_service!(new, zklock, OnSqlite, Sqlite, SqliteConnection);
