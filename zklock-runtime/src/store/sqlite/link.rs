//! One connection to the file of the locks.

use std::{fs, io, time::Duration};

use sqlx::{
    AssertSqlSafe, ConnectOptions, Row, SqliteConnection, query, raw_sql,
    sqlite::{SqliteConnectOptions, SqliteRow},
};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    place::{Place, identity},
    text::{self, Text},
    uuid,
};
use crate::{background::clock::Tick, token::Ensemble, transaction::last_fence};

pub(super) struct Link {
    /// Taken out while a transaction runs. One that is dropped in the middle is closed: it would keep all others from writing.
    connection: Option<SqliteConnection>,
    place: Place,
    /// Which file it is.
    identity: Option<(u64, u64)>,
    /// Of the file when our places were last looked at.
    pub(super) version: i64,
    /// When this process has last joined or left a line.
    pub(super) changed: Tick,
}

/// How long a statement waits for other processes, which are done in much less.
const BUSY: Duration = Duration::from_secs(2);

/// After this time it is tried again what SQLite itself does not wait for.
const RETRY: Duration = Duration::from_millis(2);

impl Link {
    /// Connects to the locks beside `data`. The file is created, where it is missing and `may_create`.
    pub(super) async fn open(
        place: &Place,
        data: &SqliteConnectOptions,
        may_create: bool,
    ) -> sqlx::Result<Self> {
        let (options, file) = match place {
            Place::File(file) => (SqliteConnectOptions::new().filename(file), Some(file)),
            Place::Memory(name) => (data.clone().filename(name), None),
        };
        let is_new = file.is_some_and(|file| !file.exists());
        let options = options
            .create_if_missing(may_create)
            .busy_timeout(BUSY)
            // Its thread writes on without us, so that a transaction never waits for our reading.
            .row_buffer_size(1_000_000)
            .disable_statement_logging();
        let connection = options.connect().await?;
        if let Some(file) = file.filter(|_| is_new)
            && let Ok(data) = fs::metadata(data.get_filename())
            && !data.permissions().readonly()
        {
            // Whoever may write the data may lock it. SQLite gives its other files the rights of this one.
            fs::set_permissions(file, data.permissions())?;
        }
        let identity = file.and_then(|file| identity(file));
        Ok(Self {
            connection: Some(connection),
            place: place.clone(),
            identity,
            version: 0,
            changed: Tick::now(),
        })
    }

    /// One transaction. Whatever has begun is over afterwards.
    pub(super) async fn run(&mut self, text: impl Fn() -> Text + Send) -> sqlx::Result<Vec<SqliteRow>> {
        self.check_file()?;
        let asked = Tick::now();
        let Some(mut connection) = self.connection.take() else {
            return Err(io::Error::from(io::ErrorKind::NotConnected).into());
        };
        loop {
            let ran = text().fetch_all(&mut connection).await;
            if let Err(sqlx::Error::Database(_)) = &ran {
                match raw_sql("ROLLBACK").execute(&mut connection).await {
                    // Nothing had begun, or SQLite has rolled back by itself.
                    Err(error) if primary(&error) != Some(1) => return Err(error),
                    _ => {}
                }
            }
            match ran {
                // SQLite does not wait for another connection to the same memory.
                Err(error) if primary(&error) == Some(LOCKED) && asked.elapsed() < BUSY => sleep(RETRY).await,
                ran => {
                    self.connection = Some(connection);
                    return ran;
                }
            }
        }
    }

    /// Whether others have written since our places were last looked at.
    pub(super) async fn has_news(&mut self) -> sqlx::Result<bool> {
        self.check_file()?;
        let Some(connection) = &mut self.connection else { return Ok(true) };
        // Dropped in the middle it leaves nothing open.
        match text::version().fetch_one(connection).await {
            Err(error) if is_busy(&error) => Ok(true),
            row => Ok(row?.try_get::<i64, _>(0)? != self.version),
        }
    }

    /// Whoever comes later would lock in another file, where this one was deleted or replaced.
    fn check_file(&self) -> sqlx::Result<()> {
        let Place::File(file) = &self.place else { return Ok(()) };
        if identity(file) == self.identity {
            return Ok(());
        }
        let reason = format!("{} was deleted or replaced", file.display());
        Err(io::Error::new(io::ErrorKind::NotFound, reason).into())
    }

    /// Lets others read while one writes. False if the file system does not allow it.
    pub(super) async fn share(&mut self) -> sqlx::Result<bool> {
        if let Place::Memory(_) = self.place {
            return Ok(true);
        }
        loop {
            match self.run(|| query("PRAGMA journal_mode = wal")).await {
                Ok(rows) => {
                    let mode: Option<String> = rows.first().map(|row| row.try_get(0)).transpose()?;
                    return Ok(mode.as_deref() == Some("wal"));
                }
                // Another process creates the file at this moment: SQLite does not wait for that either.
                Err(error) if is_busy(&error) => sleep(RETRY).await,
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) async fn count(&mut self, text: &'static str) -> sqlx::Result<i64> {
        self.run(|| query(text)).await?.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
    }

    pub(super) async fn create(&mut self, tables: &str) -> sqlx::Result<()> {
        self.run(|| query(AssertSqlSafe(format!("BEGIN IMMEDIATE; {tables} COMMIT")))).await.map(drop)
    }

    pub(super) async fn begin_run(&mut self, data: &SqliteConnectOptions) -> sqlx::Result<Ensemble> {
        let is_new = self.count("SELECT count(*) FROM zklock_server").await? == 0;
        let mut last = None;
        if let Place::File(_) = self.place
            && is_new
        {
            // The data may have been moved or restored without its locks.
            last = last_fence(data).await.filter(|(ensemble, _)| ensemble.get_version_num() == OWN_VERSION);
        }
        let own = || uuid::Builder::from_custom_bytes(Uuid::new_v4().into_bytes()).into_uuid();
        let (ensemble, run) = last.unwrap_or_else(|| (own(), 0));
        let rows = self.run(|| text::begin_run(ensemble, run)).await?;
        let ensemble = rows.last().ok_or(sqlx::Error::RowNotFound)?;
        uuid(ensemble.try_get(0)?).map(Ensemble::new)
    }
}

/// Ids of ensembles that were made here have this version, so that they can be told from those of other lock servers.
const OWN_VERSION: usize = 8;

/// Another connection to the same memory is at it.
const LOCKED: u32 = 6;

pub(super) fn is_busy(error: &sqlx::Error) -> bool {
    matches!(primary(error), Some(5 | LOCKED))
}

pub(super) fn primary(error: &sqlx::Error) -> Option<u32> {
    // The low byte; the rest says more of the same.
    error.as_database_error()?.code()?.parse::<u32>().ok().map(|code| code & 0xff)
}
