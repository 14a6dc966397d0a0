use std::time::Duration;

use zklock::sqlx::{self, Connection as _};

use super::Site;
use crate::{
    support::Outcome,
    versions::{Refused, Service, builder},
};

/// Extends [`Service`] with the features that 5800c38 added.
pub(super) trait FullService: Service {
    /// Creates all tables from the SQL that this version gives to operators.
    async fn create_tables(site: &Site) -> Outcome;
    /// Connects under `identity`, which the other version sees in the queue.
    async fn connect(site: &Site, identity: &str) -> Outcome<Self>;

    async fn take(&self, kind: Kind, path: &str) -> Outcome<Self::Guard>;
    async fn try_take(&self, kind: Kind, path: &str) -> Outcome<Option<Self::Guard>>;
    /// Returns whether the store has a queue entry of `identity` for `path`.
    async fn sees_queued(&self, identity: &str, path: &str) -> bool;
    async fn set_permits(&self, path: &str, permits: u32) -> Outcome;

    /// Awaits `body` in a fenced transaction under the lock `/tx/{id}`, and returns the token.
    async fn transaction(&self, id: u32, wait: Option<Duration>, body: Body<'_>) -> Result<String, Refused>;
    /// Returns whether a transactional try waits for a second if the holder has not yet committed the
    /// path's fence row.
    fn may_report_busy_late(&self) -> bool;
    /// Adds `amount` to the counter once for each `key`, and returns the new value of the counter.
    async fn pay(&self, key: &str, amount: i64) -> Result<i64, Refused>;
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
        // A `once` record stores the full name of its function, and any other function is refused
        // that key. An unnamed constant gives `pay` the same name in both versions. The dumps
        // contain that name too.
        const _: () = {
            #[$zklock::zk_lock(
                path = "/payments/{key}", once = "{key}", same = "{amount}", timeout = "60s", locks = locks,
                transactional, crate = $zklock
            )]
            async fn pay(
                locks: &$zklock::Locks,
                key: &str,
                amount: i64,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                let update = format!("UPDATE counter SET value = value + {amount}");
                sqlx::query(sqlx::AssertSqlSafe(update)).execute(&mut *tx).await?;
                Ok(sqlx::query_scalar("SELECT value FROM counter").fetch_one(&mut *tx).await?)
            }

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

                async fn transaction(
                    &self,
                    id: u32,
                    wait: Option<Duration>,
                    body: Body<'_>,
                ) -> Result<String, Refused> {
                    transaction(&self.locks, id, wait, body).await
                }

                fn may_report_busy_late(&self) -> bool {
                    (stringify!($version), stringify!($database)) == ("v5800c38", "Postgres")
                }

                async fn pay(&self, key: &str, amount: i64) -> Result<i64, Refused> {
                    pay(&self.locks, key, amount).await
                }
            }
        };
    };
}

linked_releases!(full_service, OnPostgres, Postgres, PgConnection);
linked_releases!(full_service, OnMariaDb, MySql, MySqlConnection);
linked_releases!(full_service, OnSqlite, Sqlite, SqliteConnection);
full_service!(new, zklock, OnPostgres, Postgres, PgConnection);
full_service!(new, zklock, OnMariaDb, MySql, MySqlConnection);
full_service!(new, zklock, OnSqlite, Sqlite, SqliteConnection);
