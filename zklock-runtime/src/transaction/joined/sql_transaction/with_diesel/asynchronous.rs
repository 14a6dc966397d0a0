//! Implements [`SqlTransaction`] for diesel-async.

use diesel_async::{
    AnsiTransactionManager, AsyncPgConnection, RunQueryDsl as _, SimpleAsyncConnection as _,
    TransactionManager as _,
};

use super::{super::SqlTransaction, Reply, query, reply};

impl SqlTransaction for AsyncPgConnection {
    async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Reply {
        reply(if parameters.is_empty() {
            self.batch_execute(sql).await.map(|()| Vec::new())
        } else {
            query(sql, parameters).load(self).await
        })
    }

    fn is_known_open(&mut self) -> bool {
        matches!(
            AnsiTransactionManager::transaction_manager_status_mut(self).transaction_depth(),
            Ok(Some(_))
        )
    }
}
