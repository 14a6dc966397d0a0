//! Implements [`SqlTransaction`] for diesel-async.

use diesel::{
    deserialize::{self, QueryableByName},
    pg::Pg,
    row::NamedRow,
    sql_types::Text,
};
use diesel_async::{
    AnsiTransactionManager, AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection as _,
    TransactionManager as _,
};

use super::{Reply, SqlError, SqlTransaction};
use crate::error::diesel::sqlstate;

impl SqlTransaction for AsyncPgConnection {
    async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Reply {
        let value = if parameters.is_empty() {
            self.batch_execute(sql).await.map(|()| None)
        } else {
            let query = diesel::sql_query(sql).into_boxed::<Pg>();
            let query =
                parameters.iter().fold(query, |query, &value| query.bind::<Text, _>(value.to_owned()));
            query.load(self).await.map(|mut rows| rows.pop().map(|Value(value)| value))
        };
        value.map_err(|error| SqlError::new(sqlstate(&error), error))
    }

    fn is_known_open(&mut self) -> bool {
        matches!(
            AnsiTransactionManager::transaction_manager_status_mut(self).transaction_depth(),
            Ok(Some(_))
        )
    }
}

struct Value(String);

impl QueryableByName<Pg> for Value {
    fn build<'a>(row: &impl NamedRow<'a, Pg>) -> deserialize::Result<Self> {
        NamedRow::get::<Text, _>(row, "value").map(Self)
    }
}
