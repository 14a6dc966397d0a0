//! One interface to the connections and pools of PostgreSQL and MySQL.

use std::future::poll_fn;
use std::pin::Pin;

use zklock::sqlx::pool::PoolConnection;
use zklock::sqlx::{self, AssertSqlSafe, Executor, Row as _};
use zklock::sqlx::{MySqlConnection, MySqlPool, PgConnection, PgPool};

use crate::error::Error;

type Reply<'a, T = Vec<String>> = Pin<Box<dyn Future<Output = sqlx::Result<T>> + Send + 'a>>;

/// A connection to either database.
pub(super) trait Sql: Send {
    /// Sends `text` as one message, and returns the first column of each row.
    fn query(&mut self, text: &str) -> Reply<'_>;

    /// Prepares and runs a query for all moves, and returns the ids of the first `limit` rows.
    fn read_moves(&mut self, limit: usize) -> Reply<'_, Vec<i32>>;
}

macro_rules! impl_sql {
    ($connection:ty) => {
        impl Sql for $connection {
            fn query(&mut self, text: &str) -> Reply<'_> {
                let rows = Executor::fetch_all(self, sqlx::raw_sql(AssertSqlSafe(text.to_owned())));
                Box::pin(async { rows.await?.iter().map(|row| row.try_get_unchecked(0)).collect() })
            }

            fn read_moves(&mut self, limit: usize) -> Reply<'_, Vec<i32>> {
                let query = sqlx::query_scalar("SELECT * FROM moves ORDER BY id").persistent(false);
                let mut rows = query.fetch(self);
                Box::pin(async move {
                    let mut ids = Vec::new();
                    while ids.len() < limit
                        && let Some(id) = poll_fn(|context| rows.as_mut().poll_next(context)).await
                    {
                        ids.push(id?);
                    }
                    Ok(ids)
                })
            }
        }
    };
}

impl_sql!(PgConnection);
impl_sql!(MySqlConnection);

impl<DB: sqlx::Database<Connection: Sql>> Sql for PoolConnection<DB> {
    fn query(&mut self, text: &str) -> Reply<'_> {
        (**self).query(text)
    }

    fn read_moves(&mut self, limit: usize) -> Reply<'_, Vec<i32>> {
        (**self).read_moves(limit)
    }
}

#[derive(Debug)]
pub(super) enum Pool {
    Postgres(PgPool),
    MySql(MySqlPool),
}

impl Pool {
    pub(super) async fn acquire(&self) -> sqlx::Result<Box<dyn Sql>> {
        Ok(match self {
            Self::Postgres(pool) => Box::new(pool.acquire().await?),
            Self::MySql(pool) => Box::new(pool.acquire().await?),
        })
    }

    pub(super) async fn query(&self, text: &str) -> Result<Vec<String>, Error> {
        let mut connection = self.acquire().await.map_err(Error::other("connecting to the database"))?;
        connection.query(text).await.map_err(Error::other(format!("running `{text}`")))
    }

    /// Returns whether all connections have returned to the pool.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Postgres(pool) => pool.num_idle() == pool.size() as usize,
            Self::MySql(pool) => pool.num_idle() == pool.size() as usize,
        }
    }
}
