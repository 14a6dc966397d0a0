//! Recognizes a node of Galera, or of another cluster.
//!
//! A node of Galera rolls back an open transaction at any time, if DDL or another node needs its locks. The conflict
//! then answers the next request of any kind. If it falls between two statements of one message, MariaDB 10.11 can even
//! run the rest of that message without reporting an error. Those statements commit nothing, because `settings` turns
//! `autocommit` off.
//!
//! `tests/servers/mysql/galera.rs` puts a conflict before each request.

use std::{any::TypeId, sync::atomic::Ordering};

use sqlx::{MySql, MySqlConnection};

use super::{Identity, settings::set_limits};
use crate::{observe::log, store::mysql::Topology, transaction::driver::Limits};

impl Identity {
    /// Returns the SET statement that precedes the transaction. The first transaction of a pool asks the server
    /// whether it is a node of Galera.
    pub(super) async fn settings(
        &self,
        connection: &mut MySqlConnection,
        limits: Limits,
    ) -> sqlx::Result<String> {
        if self.state.is_galera.get().is_none() {
            let is_galera = Topology::read_or_single(connection).await? == Topology::Galera;
            self.state.is_galera.get_or_init(|| is_galera);
        }

        Ok(set_limits(limits))
    }

    /// Logs one warning for each pool whose server is one of several writers of a cluster. A lock store in such a
    /// database checks its own server when it connects.
    pub(super) async fn warn_about_cluster(&self, connection: &mut MySqlConnection) {
        if self.state.common.store.get() != Some(&TypeId::of::<MySql>())
            && !self.state.has_checked_cluster.swap(true, Ordering::Relaxed)
            && let Some(sign) = Topology::sign_on(connection).await
        {
            log!(warn: sign, "the pool's server belongs to a cluster that can have several writers. A holder on \
                one node may not see the previous holder's commit on another; connect all services to the same \
                node");
        }
    }

    pub(super) fn is_on_galera(&self) -> bool {
        self.state.is_galera.get() == Some(&true)
    }
}
