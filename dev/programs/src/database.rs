//! One interface to sqlx's three drivers. It uses enums instead of generics, so the interpreter is compiled once.

use std::time::Duration;

use futures_util::future::BoxFuture;
use zklock::sqlx::pool::{PoolConnection, PoolOptions};
use zklock::sqlx::{self, AssertSqlSafe, Connection as _, MySql, Postgres, Row, Sqlite};
use zklock::{Locks, LocksBuilder};

use crate::language::Isolation;
use crate::setups::{Dialect, Setup};

/// Evaluates one expression for whichever driver `$value` belongs to.
macro_rules! on_driver {
    ($enum:ident, $value:expr, $inner:ident => $expression:expr) => {
        match $value {
            $enum::Postgres($inner) => $expression,
            $enum::MySql($inner) => $expression,
            $enum::Sqlite($inner) => $expression,
        }
    };
    ($enum:ident, $value:expr, $inner:ident => $wrapper:ident: $expression:expr) => {
        match $value {
            $enum::Postgres($inner) => $wrapper::Postgres($expression),
            $enum::MySql($inner) => $wrapper::MySql($expression),
            $enum::Sqlite($inner) => $wrapper::Sqlite($expression),
        }
    };
}

pub(crate) enum Connection<'a> {
    Postgres(&'a mut sqlx::PgConnection),
    MySql(&'a mut sqlx::MySqlConnection),
    Sqlite(&'a mut sqlx::SqliteConnection),
}

impl Connection<'_> {
    pub(crate) fn reborrow(&mut self) -> Connection<'_> {
        on_driver!(Self, self, connection => Connection: connection)
    }

    /// Runs a prepared statement with the placeholders `$1` to `$3`, and returns its first value.
    pub(crate) async fn query(&mut self, sql: &str, values: &[i64]) -> sqlx::Result<Option<i64>> {
        let sql = match self {
            Self::MySql(_) => sql.replace("$1", "?").replace("$2", "?").replace("$3", "?"),
            Self::Postgres(_) | Self::Sqlite(_) => sql.to_owned(),
        };
        on_driver!(Self, self, connection => {
            let query = values.iter().fold(sqlx::query(AssertSqlSafe(sql)), |query, value| query.bind(*value));
            query.fetch_all(&mut **connection).await?.first().map(|row| row.try_get(0)).transpose()
        })
    }

    /// Sends statements as text, and returns the first column of their rows.
    pub(crate) async fn script(&mut self, sql: &str) -> sqlx::Result<Vec<String>> {
        on_driver!(Self, self, connection => {
            let rows = sqlx::Executor::fetch_all(&mut **connection, AssertSqlSafe(sql.to_owned())).await?;
            rows.iter().map(|row| row.try_get_unchecked(0)).collect()
        })
    }

    pub(crate) async fn savepoint(&mut self) -> sqlx::Result<Transaction<'_>> {
        Ok(on_driver!(Self, self, connection => Transaction: connection.begin().await?))
    }

    pub(crate) async fn after_commit(&mut self, work: BoxFuture<'static, ()>) -> Result<(), zklock::Error> {
        on_driver!(Self, self, connection => zklock::after_commit(&mut **connection, work).await)
    }

    /// Returns `true` if sqlx believes that a transaction is open.
    pub(crate) fn is_in_transaction(&self) -> bool {
        on_driver!(Self, self, connection => connection.is_in_transaction())
    }
}

pub(crate) enum Transaction<'a> {
    Postgres(sqlx::Transaction<'a, Postgres>),
    MySql(sqlx::Transaction<'a, MySql>),
    Sqlite(sqlx::Transaction<'a, Sqlite>),
}

impl Transaction<'_> {
    pub(crate) fn connection(&mut self) -> Connection<'_> {
        on_driver!(Self, self, transaction => Connection: transaction)
    }

    pub(crate) async fn commit(self) -> sqlx::Result<()> {
        on_driver!(Self, self, transaction => transaction.commit().await)
    }
}

pub(crate) enum Pooled {
    Postgres(PoolConnection<Postgres>),
    MySql(PoolConnection<MySql>),
    Sqlite(PoolConnection<Sqlite>),
}

impl Pooled {
    pub(crate) fn connection(&mut self) -> Connection<'_> {
        on_driver!(Self, self, pooled => Connection: pooled)
    }

    pub(crate) fn close_on_drop(&mut self) {
        on_driver!(Self, self, pooled => pooled.close_on_drop());
    }
}

#[derive(Clone)]
pub(crate) enum Pool {
    Postgres(sqlx::PgPool),
    MySql(sqlx::MySqlPool),
    Sqlite(sqlx::SqlitePool),
}

impl Pool {
    /// Creates a pool as the manual recommends. It opens its connections on demand.
    pub(crate) fn new(setup: &Setup, url: &str) -> sqlx::Result<Self> {
        macro_rules! options {
            ($driver:ident, $first_statement:expr) => {{
                let first_statement: Option<String> = $first_statement;
                PoolOptions::<$driver>::new().max_connections(8).after_connect(move |connection, _| {
                    let sql = first_statement.clone().unwrap_or_else(|| "SELECT 1".to_owned());
                    Box::pin(async move { Connection::$driver(connection).script(&sql).await.map(drop) })
                })
            }};
        }

        let set_level = |statement: &str| {
            setup.isolation.map(|level| format!("{statement} ISOLATION LEVEL {}", level.sql()))
        };
        Ok(match setup.dialect() {
            Dialect::Postgres => {
                let options = options!(Postgres, set_level("SET SESSION CHARACTERISTICS AS TRANSACTION"));
                Self::Postgres(options.connect_lazy(url)?)
            }
            Dialect::MySql => {
                let options = options!(MySql, set_level("SET SESSION TRANSACTION"));
                Self::MySql(
                    options
                        .after_release(|connection, _| Box::pin(is_usable(connection)))
                        .connect_lazy(url)?,
                )
            }
            Dialect::Sqlite => {
                let pragmas = "PRAGMA synchronous = OFF; PRAGMA busy_timeout = 400";
                Self::Sqlite(options!(Sqlite, Some(pragmas.to_owned())).connect_lazy(url)?)
            }
        })
    }

    /// Returns a builder for locks in `store`, or else in this pool's database.
    pub(crate) fn locks(&self, store: Option<&str>) -> LocksBuilder {
        on_driver!(Self, self, pool => match store {
            Some(url) => Locks::builder(url).pool(pool.clone()),
            None => Locks::database(pool.clone()),
        })
    }

    /// Begins a transaction. Only PostgreSQL accepts a `level` in its BEGIN.
    pub(crate) async fn begin(&self, level: Option<Isolation>) -> sqlx::Result<Transaction<'static>> {
        if let (Self::Postgres(pool), Some(level)) = (self, level) {
            let begin = format!("BEGIN ISOLATION LEVEL {}", level.sql());
            return Ok(Transaction::Postgres(pool.begin_with(AssertSqlSafe(begin)).await?));
        }
        Ok(on_driver!(Self, self, pool => Transaction: pool.begin().await?))
    }

    pub(crate) async fn acquire(&self) -> sqlx::Result<Pooled> {
        Ok(on_driver!(Self, self, pool => Pooled: pool.acquire().await?))
    }

    pub(crate) fn try_acquire(&self) -> Option<Pooled> {
        Some(on_driver!(Self, self, pool => Pooled: pool.try_acquire()?))
    }

    /// Returns `true` if no connection is in use.
    pub(crate) fn is_idle(&self) -> bool {
        on_driver!(Self, self, pool => pool.num_idle() >= pool.size() as usize)
    }

    /// Runs [`Connection::script`] on a connection of the pool, which is closed if the script fails.
    pub(crate) async fn script(&self, sql: &str) -> sqlx::Result<Vec<String>> {
        let mut pooled = self.acquire().await?;
        let result = pooled.connection().script(sql).await;
        result.inspect_err(|_| pooled.close_on_drop())
    }

    pub(crate) async fn close(&self) {
        on_driver!(Self, self, pool => pool.close().await);
    }
}

/// Detects a connection that still has the replies of a dropped query.
async fn is_usable(connection: &mut sqlx::MySqlConnection) -> sqlx::Result<bool> {
    let check = async {
        connection.ping().await?;
        Ok(Connection::MySql(connection).script("SELECT 'usable'").await? == ["usable"])
    };
    tokio::time::timeout(Duration::from_secs(2), check).await.unwrap_or(Ok(false))
}
