//! Implements [`SqlTransaction`] for synchronous diesel.

use diesel::{
    PgConnection, RunQueryDsl as _,
    connection::{AnsiTransactionManager, SimpleConnection as _, TransactionManager as _},
};

use super::{super::SqlTransaction, Reply, query, reply};

/// Each statement blocks the thread, so use this only with `#[zk_lock(blocking)]` or `blocking::wait`.
impl SqlTransaction for PgConnection {
    async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Reply {
        reply(if parameters.is_empty() {
            self.batch_execute(sql).map(|()| Vec::new())
        } else {
            query(sql, parameters).load(self)
        })
    }

    fn is_known_open(&mut self) -> bool {
        matches!(
            AnsiTransactionManager::transaction_manager_status_mut(self).transaction_depth(),
            Ok(Some(_))
        )
    }
}
