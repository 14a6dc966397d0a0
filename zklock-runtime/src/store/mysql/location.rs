//! Decides which database of the server holds the lock tables.
//!
//! The locks belong in the database that the pool's connections use, which an `after_connect` hook
//! can change with `USE` or make accessible with `SET ROLE`. Version 5800c38 ignores that hook and
//! uses the **login database**, which the connection options name. Lock tables in the login database
//! therefore take precedence, so that old and new processes share their locks.

use std::{sync::atomic::Ordering, time::Duration};

use sqlx::{Connection as _, MySqlConnection, Row, raw_sql};
use tokio::time::timeout;

use super::{MySql, connection::error_number};
use crate::{observe::tell, store::sql::home::Options};

/// The time limit for a connection that is opened only to decide whether to log a warning.
const WARNING_TIMEOUT: Duration = Duration::from_millis(500);

impl MySql {
    /// Returns a connection on which the pool's hook has run, if the locks belong there and not where
    /// `login` looks for them.
    pub(super) async fn follow_pool(
        &self,
        login: &mut MySqlConnection,
    ) -> sqlx::Result<Option<MySqlConnection>> {
        if matches!(self.options, Options::Own(_)) || self.has_login_tables.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let Err(error) = raw_sql("SELECT 1 FROM zklock_server LIMIT 0").execute(&mut *login).await else {
            return Ok(None);
        };
        let lacks_table = match error_number(&error) {
            Some(1146) => true,
            // The codes mean: no access to the database, no database selected, and no access to the
            // table.
            Some(1044 | 1046 | 1142) => false,
            _ => return Err(error),
        };
        let Some(mut hooked) = self.options.connect_like_pool().await? else { return Ok(None) };
        if lacks_table && database(&mut hooked).await? == database(login).await? {
            let _ = hooked.close().await;
            return Ok(None);
        }
        Ok(Some(hooked))
    }

    /// Logs a warning if the pool's connections use another database than `login`, which has the
    /// lock tables.
    pub(super) async fn warn_if_pool_differs(&self, login: &mut MySqlConnection) -> sqlx::Result<()> {
        let of_pool = async {
            let mut hooked = self.options.connect_like_pool().await.ok()??;
            let name = database(&mut hooked).await.ok();
            let _ = hooked.close().await;
            name
        };
        if let Ok(Some(of_pool)) = timeout(WARNING_TIMEOUT, of_pool).await
            && of_pool != database(login).await?
        {
            tell(|| {
                tracing::warn!(
                    target: "zklock",
                    "the pool's `after_connect` hook switches to another database than the one with the lock \
                     tables, which stay in use because older versions use them; stop all services, move the \
                     tables with `RENAME TABLE`, and name the hook's database in the URL"
                );
            });
        }
        Ok(())
    }
}

/// Returns the connection's current database in a form that does not depend on its character set.
async fn database(connection: &mut MySqlConnection) -> sqlx::Result<Option<Vec<u8>>> {
    raw_sql("SELECT HEX(DATABASE()) LIMIT 1").fetch_one(connection).await?.try_get_unchecked(0)
}
