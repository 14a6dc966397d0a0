//! Implements [`SqlTransaction`] for the transactions that SeaORM begins.

use sea_orm::{ConnectionTrait as _, DatabaseTransaction, DbBackend, DbErr, RuntimeErr, Statement};

use super::{Backend, Reply, SqlError, SqlTransaction};
use crate::error::code::code;

/// SeaORM runs statements through shared references, so those implement the trait too.
macro_rules! transaction {
    ($($transaction:ty),*) => {$(
        impl SqlTransaction for $transaction {
            fn query_text(&mut self, sql: &str, parameters: &[&str]) -> impl Future<Output = Reply> + Send {
                query(self, sql, parameters)
            }

            fn is_known_open(&mut self) -> bool {
                true
            }

            fn shared_address(&self) -> Option<usize> {
                Some(std::ptr::from_ref::<DatabaseTransaction>(self).addr())
            }

            fn backend(&mut self) -> Backend<'_> {
                match self.get_database_backend() {
                    DbBackend::Postgres => Backend::OtherLibrary,
                    other => Backend::Unsupported(other.as_str()),
                }
            }
        }
    )*};
}

transaction!(DatabaseTransaction, &DatabaseTransaction);

async fn query(tx: &DatabaseTransaction, sql: &str, parameters: &[&str]) -> Reply {
    let value = if parameters.is_empty() {
        tx.execute_unprepared(sql).await.map(|_| None)
    } else {
        let values = parameters.iter().map(|&value| value.into());
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
        tx.query_one_raw(statement).await.and_then(|row| row.map(|row| row.try_get_by_index(0)).transpose())
    };
    value.map_err(|error| {
        let sqlstate = match &error {
            DbErr::Exec(RuntimeErr::SqlxError(reply)) | DbErr::Query(RuntimeErr::SqlxError(reply)) => {
                code(reply)
            }
            _ => None,
        };
        SqlError::new(sqlstate.map(Into::into), error)
    })
}
