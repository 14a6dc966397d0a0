use std::{any::Any, fmt};

use crate::support::Outcome;

/// A service that uses one version of zklock and one database.
pub(crate) trait Service: Sized {
    type Guard;

    /// Connects with a pool of `connections` connections. If `locks` equals `database`, the locks
    /// are stored in the pool's database, so that transactions can take them directly.
    async fn open(locks: &str, database: &str, connections: u32) -> Outcome<Self>;
    async fn close(self);

    async fn acquire(&self, fair: bool) -> Outcome<Self::Guard>;
    async fn try_acquire(&self, fair: bool) -> Outcome<Option<Self::Guard>>;
    async fn release(guard: Self::Guard) -> Outcome;
    /// Returns the ensemble id and the fencing token as text. Tokens sort the same way as text.
    fn token(guard: &Self::Guard) -> (String, String);
    /// Returns how many locks the service holds, and how many it is waiting for.
    fn holds_and_waits(&self) -> (usize, usize);

    /// Increments the counter with a separate read and write, so that overlapping calls lose updates.
    async fn count(&self, lock: CountUnder, name: &str) -> Result<(), Refused>;
    /// Takes a connection out of the pool until the value is dropped.
    async fn borrow_connection(&self) -> Outcome<Box<dyn Any>>;
    async fn execute(&self, text: &'static str) -> Outcome;
    async fn number(&self, query: &'static str) -> Outcome<i64>;

    async fn clean_fence(&self) -> Outcome<u64>;
    async fn adopt_fence(&self) -> Outcome<u64>;
    async fn add_fence_owner(&self) -> Outcome;
}

/// The kind of lock that protects an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountUnder {
    FairLockAndFence,
    FairLock,
    UnfairLock,
}

/// The error of a locked call, from either version of zklock.
#[derive(Debug)]
pub(crate) struct Refused {
    pub(crate) kind: &'static str,
    pub(crate) is_retryable: bool,
    text: String,
}

impl Refused {
    /// Returns the error of a body that has failed by itself.
    pub(crate) fn by_body(text: impl ToString) -> Self {
        Self { kind: "body", is_retryable: false, text: text.to_string() }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Refused {}

impl From<zklock::sqlx::Error> for Refused {
    fn from(error: zklock::sqlx::Error) -> Self {
        Self::by_body(error)
    }
}

/// Defines the module `$version`, which has one [`Service`] for each database.
macro_rules! version {
    ($version:ident, $zklock:ident) => {
        impl From<$zklock::Error> for Refused {
            fn from(error: $zklock::Error) -> Self {
                Self { kind: error.kind(), is_retryable: error.is_retryable(), text: error.to_string() }
            }
        }

        pub(crate) mod $version {
            service!($zklock, OnPostgres, Postgres, PgConnection);
            service!($zklock, OnMariaDb, MySql, MySqlConnection);
            service!($zklock, OnSqlite, Sqlite, SqliteConnection);
        }
    };
}

macro_rules! service {
    ($zklock:ident, $name:ident, $database:ident, $connection:ident) => {
        pub(crate) struct $name {
            pub(crate) locks: $zklock::Locks,
            pub(crate) pool: $zklock::sqlx::Pool<$zklock::sqlx::$database>,
        }

        impl $name {
            #[$zklock::zk_lock(
                path = "/counted/{name}", timeout = "60s", locks = self.locks, transactional, crate = $zklock
            )]
            async fn count_fenced(
                &self,
                name: &str,
                #[tx] tx: &mut $zklock::sqlx::$connection,
            ) -> Result<(), crate::versions::Refused> {
                let _ = name;
                increment!($zklock, tx)
            }

            #[$zklock::zk_lock(
                path = "/counted/{name}", timeout = "60s", locks = self.locks, transactional(unfenced), crate = $zklock
            )]
            async fn count_fair(
                &self,
                name: &str,
                #[tx] tx: &mut $zklock::sqlx::$connection,
            ) -> Result<(), crate::versions::Refused> {
                let _ = name;
                increment!($zklock, tx)
            }

            #[$zklock::zk_lock(
                path = "/counted/{name}", fair = false, timeout = "60s", locks = self.locks, transactional(unfenced),
                crate = $zklock
            )]
            async fn count_unfair(
                &self,
                name: &str,
                #[tx] tx: &mut $zklock::sqlx::$connection,
            ) -> Result<(), crate::versions::Refused> {
                let _ = name;
                increment!($zklock, tx)
            }

            fn lock(&self, fair: bool) -> $zklock::Lock {
                self.locks.mutex(if fair { "/held/fair" } else { "/held/unfair" }).fair(fair).timeout(None)
            }
        }

        impl crate::versions::Service for $name {
            type Guard = $zklock::Guard;

            async fn open(locks: &str, database: &str, connections: u32) -> crate::support::Outcome<Self> {
                let pool = $zklock::sqlx::pool::PoolOptions::new().max_connections(connections);
                let pool = pool.connect(database).await?;
                let locks = builder!($zklock, locks, database, pool.clone()).default_wait(None);
                Ok(Self { locks: locks.connect().await?, pool })
            }

            async fn close(self) {
                self.locks.close().await;
                self.pool.close().await;
            }

            async fn acquire(&self, fair: bool) -> crate::support::Outcome<Self::Guard> {
                Ok(self.lock(fair).acquire().await?)
            }

            async fn try_acquire(&self, fair: bool) -> crate::support::Outcome<Option<Self::Guard>> {
                Ok(self.lock(fair).try_acquire().await?)
            }

            async fn release(guard: Self::Guard) -> crate::support::Outcome {
                assert!(guard.is_held());
                Ok(guard.release().await?)
            }

            fn token(guard: &Self::Guard) -> (String, String) {
                let token = guard.fencing_token();
                (token.ensemble().to_string(), token.to_string())
            }

            fn holds_and_waits(&self) -> (usize, usize) {
                let now = self.locks.snapshot();
                (now.held.len(), now.waiting.len())
            }

            async fn count(
                &self,
                lock: crate::versions::CountUnder,
                name: &str,
            ) -> Result<(), crate::versions::Refused> {
                match lock {
                    crate::versions::CountUnder::FairLockAndFence => self.count_fenced(name).await,
                    crate::versions::CountUnder::FairLock => self.count_fair(name).await,
                    crate::versions::CountUnder::UnfairLock => self.count_unfair(name).await,
                }
            }

            async fn borrow_connection(&self) -> crate::support::Outcome<Box<dyn std::any::Any>> {
                Ok(Box::new(self.pool.acquire().await?))
            }

            async fn execute(&self, text: &'static str) -> crate::support::Outcome {
                $zklock::sqlx::query(text).execute(&self.pool).await?;
                Ok(())
            }

            async fn number(&self, query: &'static str) -> crate::support::Outcome<i64> {
                Ok($zklock::sqlx::query_scalar(query).fetch_one(&self.pool).await?)
            }

            async fn clean_fence(&self) -> crate::support::Outcome<u64> {
                Ok(self.locks.clean_fence(&self.pool, std::time::Duration::ZERO).await?)
            }

            async fn adopt_fence(&self) -> crate::support::Outcome<u64> {
                Ok(self.locks.adopt_fence(&self.pool, None).await?)
            }

            async fn add_fence_owner(&self) -> crate::support::Outcome {
                Ok(self.locks.add_fence_owner(&self.pool).await?)
            }
        }
    };
}

/// Expands to the `LocksBuilder` that [`Service::open`] describes.
macro_rules! builder {
    ($zklock:ident, $locks:expr, $database:expr, $pool:expr) => {
        if $locks == $database {
            $zklock::Locks::database($pool)
        } else {
            $zklock::Locks::builder($locks).pool($pool)
        }
    };
}
pub(crate) use builder;

macro_rules! increment {
    ($zklock:ident, $tx:ident) => {{
        let read = $zklock::sqlx::query_scalar("SELECT value FROM counter");
        let value: i64 = read.fetch_one(&mut *$tx).await?;
        let text = format!("UPDATE counter SET value = {}", value + 1);
        $zklock::sqlx::query($zklock::sqlx::AssertSqlSafe(text)).execute(&mut *$tx).await?;
        Ok(())
    }};
}

version!(old, old_zklock);
version!(new, zklock);
