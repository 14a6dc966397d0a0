//! A service with one account, whose instances can run any release.

use std::sync::{
    OnceLock,
    atomic::{AtomicI64, Ordering},
};

use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use sqlx::{AssertSqlSafe, MySql, MySqlPool, PgPool, pool::PoolOptions};
use zklock::{Locks, LocksBuilder, TestClock};
use zklock_fixtures::{Outcome, empty, pause, soon, until, with_long_limits};
use zklock_testkit::{Proxy, Redis, Request};

use super::{recipes::get_lock::ClosingPool, releases::OldLock, work::Interruption};

pub(crate) const POOL_SIZE: u32 = 3;

/// Each service has its own account, because all databases of a server share the names of `GET_LOCK`.
static NEXT_ACCOUNT: AtomicI64 = AtomicI64::new(100);

pub(crate) struct Service {
    pub(crate) first: Instance,
    pub(crate) second: Instance,
    /// Carries the connections of the first instance's pool.
    pub(crate) proxy: Proxy,
    /// The test's own connections.
    pool: Pool,
}

pub(crate) struct Instance {
    pub(crate) old_lock: OldLock,
    pub(crate) account: i64,
    pub(crate) locks: Locks,
    pub(crate) redis: MultiplexedConnection,
    pool: Pool,
    closing_pool: OnceLock<ClosingPool>,
}

pub(crate) enum Store<'a> {
    Database,
    At(&'a str),
    /// Each instance has its own locks, whose time limits follow this clock.
    Memory(&'a TestClock),
}

enum Pool {
    Postgres(PgPool),
    MySql(MySqlPool),
}

impl Service {
    pub(crate) async fn start(old_lock: OldLock, store: Store<'_>) -> Outcome<Self> {
        let (url, _) =
            if old_lock == OldLock::GetLock { empty::mariadb().await? } else { empty::postgres().await? };
        let account = NEXT_ACCOUNT.fetch_add(1, Ordering::Relaxed);
        let pool = Pool::open(&url)?;
        pool.create_tables(account).await?;

        let redis = redis::Client::open(Redis::shared().await?.url())?;
        let config = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let redis = redis.get_multiplexed_async_connection_with_config(&config).await?;

        let instance = async |pool: Pool| -> Outcome<Instance> {
            let builder = match store {
                Store::Database => with_long_limits(&url),
                Store::At(address) => with_long_limits(address),
                Store::Memory(clock) => with_long_limits("memory:").test_clock(clock),
            };
            let locks = pool.add_to(builder).await?;
            Ok(Instance {
                old_lock,
                account,
                locks,
                redis: redis.clone(),
                pool,
                closing_pool: OnceLock::new(),
            })
        };
        let proxy = Proxy::start(&url).await?;
        let first = instance(Pool::open(&proxy.url(&url))?).await?;
        let second = instance(Pool::open(&url)?).await?;
        Ok(Self { first, second, proxy, pool })
    }

    pub(crate) fn path(&self) -> String {
        format!("/accounts/{}", self.first.account)
    }

    pub(crate) async fn balance(&self) -> Outcome<i64> {
        self.pool.number("SELECT cents FROM accounts").await
    }

    /// Holds back the COMMIT of a call of the first instance, until a call of the second instance waits
    /// or has ended. The first call must succeed. Returns the result of the second call.
    pub(crate) async fn overlap(
        &self,
        first: impl Future<Output = anyhow::Result<()>>,
        second: impl Future<Output = anyhow::Result<()>>,
    ) -> Outcome<anyhow::Result<()>> {
        let (pause, mut paused) = pause();
        let first = async { Outcome::Ok(Interruption::Pause(pause).during(first).await?) };
        let second = async {
            paused.reached().await?;
            let commit = self.proxy.hold_request(Request::Commit, 1);
            paused.go_on();
            commit.fired().await?;

            let mut second = Box::pin(futures_util::future::maybe_done(second));
            tokio::select! {
                () = &mut second => {}
                waiting = self.until_a_call_waits() => waiting?,
            }
            commit.release();
            soon("the second call", &mut second).await;
            Ok(second.as_mut().take_output().ok_or("the second call has no result")?)
        };
        Ok(tokio::try_join!(first, second)?.1)
    }

    /// Counts the sessions that wait for a lock in the database.
    pub(crate) async fn blocked_sessions(&self) -> Outcome<i64> {
        let blocked = match self.pool {
            Pool::Postgres(_) => {
                "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
                 AND wait_event_type = 'Lock'"
            }
            Pool::MySql(_) => {
                "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() \
                 AND (state = 'User lock' OR info LIKE 'UPDATE accounts%')"
            }
        };
        self.pool.number(blocked).await
    }

    /// Waits until a call is blocked in the database or in the path's queue.
    pub(crate) async fn until_a_call_waits(&self) -> Outcome {
        until("a waiting call", async || {
            self.blocked_sessions().await.is_ok_and(|count| count > 0)
                || self.second.locks.inspect(self.path()).await.is_ok_and(|entries| entries.len() > 1)
        })
        .await
    }

    pub(crate) async fn stop(self) {
        tokio::join!(self.first.locks.close(), self.second.locks.close());
    }
}

impl Instance {
    pub(crate) fn postgres(&self) -> &PgPool {
        let Pool::Postgres(pool) = &self.pool else { panic!("this service runs on MySQL") };
        pool
    }

    pub(crate) fn mysql(&self) -> &MySqlPool {
        let Pool::MySql(pool) = &self.pool else { panic!("this service runs on PostgreSQL") };
        pool
    }

    pub(crate) fn closing_pool(&self) -> &ClosingPool {
        self.closing_pool.get_or_init(|| ClosingPool::beside(self.mysql()))
    }
}

impl Pool {
    fn open(url: &str) -> Outcome<Self> {
        Ok(if url.starts_with("postgres") {
            Self::Postgres(PoolOptions::new().max_connections(POOL_SIZE).connect_lazy(url)?)
        } else {
            Self::MySql(PoolOptions::new().max_connections(POOL_SIZE).connect_lazy(url)?)
        })
    }

    async fn create_tables(&self, account: i64) -> Outcome {
        let accounts = sqlx::raw_sql(AssertSqlSafe(format!(
            "CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint); INSERT INTO accounts VALUES ({account}, 0)"
        )));
        match self {
            Self::Postgres(pool) => {
                accounts.execute(pool).await?;
            }
            Self::MySql(pool) => {
                accounts.execute(pool).await?;
                sqlx::raw_sql(AssertSqlSafe(zklock::fence_table_sql::<MySql>())).execute(pool).await?;
            }
        }
        Ok(())
    }

    fn add_to(&self, builder: LocksBuilder) -> LocksBuilder {
        match self {
            Self::Postgres(pool) => builder.pool(pool.clone()),
            Self::MySql(pool) => builder.pool(pool.clone()),
        }
    }

    async fn number(&self, query: &'static str) -> Outcome<i64> {
        Ok(match self {
            Self::Postgres(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
            Self::MySql(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
        })
    }
}
