//! Decides which database of the server holds the lock tables.
//!
//! The connection options name the **login database**. A pool's `after_connect` hook can switch to
//! another database with `USE`, or gain privileges with `SET ROLE`.
//!
//! Processes that connect by URL, such as `zklock run`, do not run that hook, so they can share locks
//! with this process only in the login database. The store therefore uses the hook in just two
//! cases: the tables exist only in the hook's database, or a connection without the hook can
//! neither use nor create them.

use std::time::Duration;

use sqlx::{Connection as _, MySqlConnection, Row, raw_sql};
use tokio::time::timeout;

use super::{MySql, connection::Connection};
use crate::{
    background::clock::Tick,
    error::{Error, code::my},
    observe::log,
    store::{queue::server::Connecting, sql::options::Options},
};

/// The time limit for a connection that is opened only to decide whether to log a warning.
const WARNING_TIMEOUT: Duration = Duration::from_millis(500);

/// The kind of connection through which a process reaches its lock tables.
#[derive(Clone, Copy, Debug)]
pub(super) enum Location {
    /// A connection that was opened with the connection options alone.
    Login,
    /// A connection on which the pool's hook has run.
    Hook,
}

impl MySql {
    /// Opens the lock store's own connection to the database that has the lock tables. The first
    /// successful call decides whether this and all later connections run the pool's
    /// `after_connect` hook.
    pub(super) async fn connect_to_tables(&self, connecting: Connecting) -> Result<Connection, Error> {
        let asked = Tick::now();
        let statement_timeout = connecting.request_timeout;
        let unavailable = |error| self.unavailable(asked, error);

        let mut login = self.log_in(asked).await?;
        let mut hooked = match self.follow_pool(&mut login).await.map_err(unavailable)? {
            Some(hooked) => hooked,
            None => match self.start(&mut login, connecting, asked).await {
                Ok(ensemble) => {
                    if self.location.set(Location::Login).is_ok() {
                        self.warn_if_pool_differs(&mut login).await.map_err(unavailable)?;
                    }
                    return Ok(Connection::new(login, ensemble, statement_timeout));
                }
                Err(error) => self.fall_back_to_pool(&mut login, &error).await.ok_or(error)?,
            },
        };

        let _ = login.close().await;
        let ensemble = self.start(&mut hooked, connecting, asked).await?;
        let _ = self.location.set(Location::Hook);
        Ok(Connection::new(hooked, ensemble, statement_timeout))
    }

    /// Decides which connection the lock store should use. `login` is a connection that was opened
    /// without the pool's `after_connect` hook. Returns `None` if the locks belong in its database.
    /// Otherwise returns a new connection on which the hook has run.
    pub(super) async fn follow_pool(
        &self,
        login: &mut MySqlConnection,
    ) -> sqlx::Result<Option<MySqlConnection>> {
        match (&self.options, self.location.get()) {
            (Options::Own(_), _) | (_, Some(Location::Login)) => return Ok(None),
            (_, Some(Location::Hook)) => return self.options.connect_like_pool().await,
            (_, None) => {}
        }

        match find_tables(login).await? {
            Tables::Found => Ok(None),
            Tables::Inaccessible => self.options.connect_like_pool().await,
            Tables::Missing => {
                let Some(mut hooked) = self.options.connect_like_pool().await? else { return Ok(None) };
                // Check the connection without the hook a second time. Both connections may lead to
                // the same database, in which another process has just created the tables. In that
                // case the hook is not needed.
                if find_tables(&mut hooked).await? == Tables::Found
                    && find_tables(login).await? == Tables::Missing
                {
                    return Ok(Some(hooked));
                }

                let _ = hooked.close().await;
                Ok(None)
            }
        }
    }

    /// Handles `error`, with which the first attempt to connect has failed. If the cause is that
    /// the `login` connection may not create the lock tables, this returns a new connection on
    /// which the pool's `after_connect` hook has run. Otherwise it returns `None`.
    async fn fall_back_to_pool(&self, login: &mut MySqlConnection, error: &Error) -> Option<MySqlConnection> {
        let may_move = self.migrate
            && self.location.get().is_none()
            && matches!(error, Error::Config { .. } | Error::Refused { .. })
            && find_tables(login).await.ok()? == Tables::Missing;
        if may_move { self.options.connect_like_pool().await.ok()? } else { None }
    }

    /// Logs a warning if the pool's connections use another database than the one with the lock
    /// tables. `login` is a connection to the database with the lock tables.
    async fn warn_if_pool_differs(&self, login: &mut MySqlConnection) -> sqlx::Result<()> {
        let of_pool = async {
            let mut hooked = self.options.connect_like_pool().await.ok()??;
            let name = database(&mut hooked).await.ok();
            let _ = hooked.close().await;
            name
        };

        if let Ok(Some(of_pool)) = timeout(WARNING_TIMEOUT, of_pool).await
            && of_pool != database(login).await?
        {
            log!(warn: "the pool's `after_connect` hook switches to another database. The lock tables stay \
                in the URL's database, where processes without the hook also find them, so the locks still \
                work. If you want the tables in the one that the hook selects, stop all services, move the \
                tables with `RENAME TABLE`, and name that database in the URL; no change is required \
                otherwise");
        }
        Ok(())
    }
}

/// What a connection finds when it looks for the lock tables.
#[derive(PartialEq, Eq)]
enum Tables {
    Found,
    Missing,
    /// The connection has no current database, or lacks the privileges to read the tables.
    Inaccessible,
}

async fn find_tables(connection: &mut MySqlConnection) -> sqlx::Result<Tables> {
    let Err(error) = raw_sql("SELECT 1 FROM zklock_server LIMIT 0").execute(connection).await else {
        return Ok(Tables::Found);
    };
    match my::number(&error) {
        Some(my::UNKNOWN_TABLE) => Ok(Tables::Missing),
        number if number == Some(my::NO_DATABASE_SELECTED) || my::is_access_denied(&error) => {
            Ok(Tables::Inaccessible)
        }
        _ => Err(error),
    }
}

/// Returns the connection's current database in a form that does not depend on its character set.
async fn database(connection: &mut MySqlConnection) -> sqlx::Result<Option<Vec<u8>>> {
    raw_sql("SELECT HEX(DATABASE()) LIMIT 1").fetch_one(connection).await?.try_get_unchecked(0)
}
