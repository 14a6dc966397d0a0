//! Implements [`SqlTransaction`] for tokio-postgres and deadpool-postgres.

use tokio_postgres::{
    Client, Transaction,
    types::{ToSql, Type},
};

use super::{Reply, SqlError, SqlTransaction};

/// These libraries run statements through shared references, so those implement the trait too.
macro_rules! transaction {
    ($($transaction:ty),*) => {$(
        impl SqlTransaction for $transaction {
            fn query_text(&mut self, sql: &str, parameters: &[&str]) -> impl Future<Output = Reply> + Send {
                query(Transaction::client(self), sql, parameters)
            }

            fn is_known_open(&mut self) -> bool {
                true
            }

            fn shared_address(&self) -> Option<usize> {
                Some(std::ptr::from_ref(Transaction::client(self)).addr())
            }
        }
    )*};
}

transaction!(Transaction<'_>, &Transaction<'_>);
#[cfg(feature = "deadpool-postgres-0_15")]
transaction!(deadpool_postgres::Transaction<'_>, &deadpool_postgres::Transaction<'_>);

/// Sends an unnamed statement, which takes one round trip and works behind a pooler.
async fn query(client: &Client, sql: &str, parameters: &[&str]) -> Reply {
    let typed: Vec<_> = parameters.iter().map(|value| (value as &(dyn ToSql + Sync), Type::TEXT)).collect();
    let rows = client.query_typed(sql, &typed).await;
    rows.and_then(|rows| rows.first().map(|row| row.try_get(0)).transpose())
        .map_err(|error| SqlError::new(error.code().map(|state| state.code().to_owned()), error))
}
