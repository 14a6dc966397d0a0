//! Lists and breaks the locks in a SQLite lock file.

use sqlx::{AssertSqlSafe, Row as _, query};

use super::{Sqlite, address::Location, connection::Connection};
use crate::{
    error::{Error, code::sqlite},
    store::{
        admin::LockEntry,
        job::parse,
        queue::{
            admin::{AdminClient, AdminServer, CHUNK, JobChunk, Row},
            jobs::{Exchange, JobServer},
            server::Server,
        },
        sql::{admin, kinds::KIND},
        sqlite_access::check_sqlite_listing,
    },
};

impl AdminServer for Sqlite {
    type Client = Connection;

    async fn open_client(&self) -> Result<Connection, Error> {
        let location = self.location.clone().map_err(Error::config)?;
        if let Location::File(file) = &location {
            check_sqlite_listing(file)?;
        }

        Connection::open(self, &location, false).await.map_err(|error| self.convert(error))
    }

    async fn remove(&self, connection: &mut Connection, holder: &LockEntry) -> Result<bool, Error> {
        // Waiters watch the file for changes, so they need no notification.
        let delete = || {
            query("DELETE FROM zklock_line WHERE path = $1 AND ticket = $2 AND session = $3 RETURNING 1")
                .bind(holder.path().to_owned())
                .bind(holder.number)
                .bind(holder.owner.clone())
        };
        connection.run(delete).await.map(|rows| !rows.is_empty()).map_err(|error| self.convert(error))
    }

    fn convert(&self, error: sqlx::Error) -> Error {
        match sqlite::primary(&error) {
            // `SQLITE_ERROR` also covers missing tables, which only the message reveals.
            Some(sqlite::ERROR) if error.to_string().contains("no such table") => {
                admin::no_tables(&self.address())
            }
            Some(sqlite::CANTOPEN) => Error::config(format!(
                "cannot open the lock file of {}; check the path of the database, and that this user \
                 may read the file and write to its folder",
                self.address()
            )),
            _ if Self::is_refusal(&error) => Error::refused_by_database(&error),
            _ => admin::failed(self.address(), error),
        }
    }
}

impl AdminClient for Connection {
    type Error = sqlx::Error;

    async fn close_client(self) {
        self.close().await;
    }

    async fn entries_after(&mut self, path: &str, ticket: i64) -> sqlx::Result<Vec<Row>> {
        let text = format!(
            "SELECT l.path, l.ticket, l.session, {KIND}, \
             (SELECT identity FROM zklock_session WHERE id = l.session), l.function, l.since * 1000, \
             (SELECT beat FROM zklock_session WHERE id = l.session), \
             (SELECT lease FROM zklock_session WHERE id = l.session) \
             FROM zklock_line l WHERE (l.path, l.ticket) > ($1, $2) ORDER BY l.path, l.ticket LIMIT {CHUNK}"
        );
        let select = || query(AssertSqlSafe(text.clone())).bind(path.to_owned()).bind(ticket);
        self.run(select).await?.iter().map(admin::read_entry).collect()
    }

    async fn job_record(&mut self, key: &str) -> sqlx::Result<Option<i64>> {
        let read = Exchange { key: key.to_owned(), change: None, may_wait: true };
        Sqlite::exchange(self, &read).await.map(|(stored, _)| stored)
    }

    async fn job_records(&mut self, prefix: &str, cursor: Option<&str>) -> sqlx::Result<JobChunk> {
        let text = format!(
            "SELECT path, CAST(permits AS text) FROM zklock_permits WHERE path >= $1 ORDER BY path LIMIT {CHUNK}"
        );
        let select = || query(AssertSqlSafe(text.clone())).bind(cursor.unwrap_or(prefix).to_owned());
        let rows = self.run(select).await?;
        admin::job_chunk(rows.iter().map(|row| Ok((row.try_get(0)?, parse(row.try_get(1)?)))), prefix)
    }
}
