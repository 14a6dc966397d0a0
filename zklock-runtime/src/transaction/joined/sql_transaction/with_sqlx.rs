//! Implements [`SqlTransaction`] for sqlx 0.9.

use sqlx::{AssertSqlSafe, Connection as _, Transaction, query_scalar, raw_sql};

use super::{Backend, Reply, SqlError, SqlTransaction};

macro_rules! connection {
    ($feature:literal, $connection:ty, $backend:ident) => {
        #[cfg(feature = $feature)]
        impl SqlTransaction for $connection {
            async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Reply {
                let value = if parameters.is_empty() {
                    raw_sql(AssertSqlSafe(sql)).execute(self).await.map(|_| None)
                } else {
                    let query = query_scalar(AssertSqlSafe(sql));
                    let query = parameters.iter().fold(query, |query, value| query.bind(*value));
                    query.fetch_optional(self).await
                };
                value.map_err(SqlError::from_sqlx)
            }

            fn is_known_open(&mut self) -> bool {
                self.is_in_transaction()
            }

            fn backend(&mut self) -> Backend<'_> {
                Backend::$backend(self)
            }
        }
    };
}

connection!("postgres", sqlx::PgConnection, Postgres);
connection!("mysql", sqlx::MySqlConnection, MySql);
connection!("sqlite", sqlx::SqliteConnection, Sqlite);

impl<DB: sqlx::Database<Connection: SqlTransaction>> SqlTransaction for Transaction<'_, DB> {
    fn query_text(&mut self, sql: &str, parameters: &[&str]) -> impl Future<Output = Reply> + Send {
        (**self).query_text(sql, parameters)
    }

    fn is_known_open(&mut self) -> bool {
        (**self).is_known_open()
    }

    fn backend(&mut self) -> Backend<'_> {
        (**self).backend()
    }
}
