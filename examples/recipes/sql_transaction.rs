//! Lets `until_commit` use a PostgreSQL transaction of a type that zklock does not know.
//!
//! zklock does not make concurrent calls on such a transaction wait for each other, so await them one by one.

use tokio_postgres::types::{ToSql, Type};
use zklock::{SqlError, SqlTransaction};

pub(crate) struct UnitOfWork(pub(crate) tokio_postgres::Client);

impl SqlTransaction for UnitOfWork {
    async fn query_text(&mut self, sql: &str, values: &[&str]) -> Result<Option<String>, SqlError> {
        let values: Vec<_> = values.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
        match self.0.query_typed(sql, &values).await {
            Ok(rows) => Ok(rows.first().map(|row| row.get("value"))),
            Err(error) => Err(SqlError::new(error.code().map(|state| state.code().into()), error)),
        }
    }
}
