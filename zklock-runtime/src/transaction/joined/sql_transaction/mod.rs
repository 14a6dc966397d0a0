//! The interface to a transaction that the application begins and commits, in any database library.
//!
//! `until_commit` sends its statements through [`SqlTransaction`]. Each submodule implements that
//! trait for one library.

#[cfg(any(feature = "diesel-2", feature = "diesel-async-0_9"))]
mod with_diesel;
#[cfg(feature = "sea-orm")]
mod with_sea_orm;
mod with_sqlx;
#[cfg(feature = "sqlx-0_8")]
mod with_sqlx_0_8;
#[cfg(feature = "tokio-postgres-0_7")]
mod with_tokio_postgres;

use std::{error::Error as StdError, fmt};

use crate::{
    boxed::BoxFuture,
    error::{Cause, Error, code::pg},
    path::{LockPath, list::Paths},
};

/// An open transaction that can own a lock. See [`Lock::until_commit`](crate::Lock::until_commit).
///
/// zklock implements this trait for the transactions of sqlx 0.9, and for those of other libraries
/// behind cargo features. You can implement it for any other type that runs statements on
/// **PostgreSQL**. `examples/recipes/sql_transaction.rs` in the repository has an example. zklock does not make
/// concurrent calls on such a transaction wait for each other, so await them one by one.
///
/// For a pooled connection of diesel or diesel-async, pass `&mut **conn`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a transaction that `until_commit` can use",
    note = "sqlx 0.9 works on all databases. Other libraries work on PostgreSQL, with the feature `sqlx-0_8`, \
            `diesel-2`, `diesel-async-0_9`, `diesel-async-0_10`, `tokio-postgres-0_7`, `deadpool-postgres-0_15` or `sea-orm` of zklock",
    note = "for a pooled connection or another wrapper, pass the connection inside it, as in `&mut **conn`, or \
            implement `zklock::SqlTransaction`"
)]
pub trait SqlTransaction: Send {
    /// Runs one statement with `parameters` bound as `text` to `$1`, `$2` and so on.
    ///
    /// The statement yields at most one row. That row has one `text` column, which is named `value`
    /// and is never NULL. Return that value, or `None` if there is no row. A statement without
    /// parameters yields no row, and is not worth caching.
    fn query_text(
        &mut self,
        sql: &str,
        parameters: &[&str],
    ) -> impl Future<Output = Result<Option<String>, SqlError>> + Send;

    /// Returns `true` if the connection is certainly inside a transaction. With the default, `false`,
    /// zklock asks the server, which costs a round trip.
    fn is_known_open(&mut self) -> bool {
        false
    }

    /// Identifies the transaction if concurrent calls can use it through shared references.
    #[doc(hidden)]
    fn shared_address(&self) -> Option<usize> {
        None
    }

    /// Says which database this is, and reveals a connection of sqlx 0.9.
    #[doc(hidden)]
    fn backend(&mut self) -> Backend<'_> {
        Backend::OtherLibrary
    }
}

#[diagnostic::do_not_recommend]
impl<T: SqlTransaction> SqlTransaction for &mut T {
    fn query_text(&mut self, sql: &str, parameters: &[&str]) -> impl Future<Output = Reply> + Send {
        T::query_text(self, sql, parameters)
    }

    fn is_known_open(&mut self) -> bool {
        T::is_known_open(self)
    }

    fn shared_address(&self) -> Option<usize> {
        T::shared_address(self)
    }

    fn backend(&mut self) -> Backend<'_> {
        T::backend(self)
    }
}

/// The connection behind a [`SqlTransaction`].
#[derive(Debug)]
pub enum Backend<'a> {
    #[cfg(feature = "postgres")]
    Postgres(&'a mut sqlx::PgConnection),
    #[cfg(feature = "mysql")]
    MySql(&'a mut sqlx::MySqlConnection),
    #[cfg(feature = "sqlite")]
    Sqlite(&'a mut sqlx::SqliteConnection),
    /// A library other than sqlx 0.9, on PostgreSQL.
    OtherLibrary,
    /// A library other than sqlx 0.9, on the named database.
    Unsupported(&'a str),
}

type Reply = Result<Option<String>, SqlError>;

/// The failure of a statement in [`SqlTransaction::query_text`].
///
/// The caller of `until_commit` gets it as the source of an [`Error::Database`]. Its own
/// [`source`](StdError::source) is the error of the database library.
#[derive(Debug)]
pub struct SqlError {
    sqlstate: Option<String>,
    source: Box<dyn StdError + Send + Sync>,
}

impl SqlError {
    /// Wraps the error of a database library. `sqlstate` is the server's error code, such as `40001`,
    /// or `None` if the error did not come from the server.
    pub fn new(sqlstate: Option<String>, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { sqlstate, source: source.into() }
    }

    /// Returns the server's error code, if the error came from the server.
    pub fn sqlstate(&self) -> Option<&str> {
        self.sqlstate.as_deref()
    }

    /// Wraps an error of sqlx 0.9, or recovers the error that `into_sqlx` has wrapped.
    pub(crate) fn from_sqlx(error: sqlx::Error) -> Self {
        match error {
            sqlx::Error::AnyDriverError(source) => {
                source.downcast().map_or_else(|source| Self::new(None, source), |error| *error)
            }
            error => Self::new(crate::error::code::code(&error).map(Into::into), error),
        }
    }

    /// Reverses [`from_sqlx`](Self::from_sqlx). The error of another library keeps its code on the way back.
    pub(crate) fn into_sqlx(self) -> sqlx::Error {
        match self.source.downcast() {
            Ok(error) => *error,
            Err(source) => sqlx::Error::AnyDriverError(Box::new(Self { source, ..self })),
        }
    }

    /// Returns the error of a call on `path` whose body has not run.
    pub(crate) fn before_the_body(self, path: &LockPath) -> Error {
        match self.sqlstate() {
            Some(code) if pg::UNENCODABLE.contains(&code) => {
                Error::database(path.clone(), Cause::unencodable(self))
            }
            Some(pg::NO_ACTIVE_TRANSACTION) => Error::ended(path.clone(), Cause::new(self)),
            Some(pg::READ_ONLY_TRANSACTION) => Error::database(path.clone(), Cause::new(self)).permanent(),
            Some(pg::INSUFFICIENT_PRIVILEGE) => {
                Error::config(format!("the database refused `until_commit` for lock \"{path}\": {self}"))
            }
            _ => Error::database(path.clone(), Cause::new(self)),
        }
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.source.to_string();
        // An error of tokio-postgres only says "db error", and has the server's message in its source.
        match self.source.source().map(ToString::to_string).filter(|detail| !message.contains(detail)) {
            Some(detail) => write!(f, "{message}: {detail}"),
            None => f.write_str(&message),
        }
    }
}

impl StdError for SqlError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&*self.source)
    }
}

/// A [`SqlTransaction`] as a trait object, so that `until_commit` is compiled once for all libraries.
pub(crate) trait DynTransaction: Send {
    fn query<'a>(&'a mut self, sql: &'a str, parameters: &'a [&'a str]) -> BoxFuture<'a, Reply>;
    fn is_open(&mut self) -> bool;
    fn shared_id(&self) -> Option<usize>;
    fn connection(&mut self) -> Backend<'_>;
}

impl<T: SqlTransaction> DynTransaction for T {
    fn query<'a>(&'a mut self, sql: &'a str, parameters: &'a [&'a str]) -> BoxFuture<'a, Reply> {
        Box::pin(self.query_text(sql, parameters))
    }

    fn is_open(&mut self) -> bool {
        self.is_known_open()
    }

    fn shared_id(&self) -> Option<usize> {
        self.shared_address()
    }

    fn connection(&mut self) -> Backend<'_> {
        self.backend()
    }
}

/// Parses the value that a statement has returned.
pub(crate) fn from_json<T: serde::de::DeserializeOwned>(reply: &str) -> Result<T, SqlError> {
    serde_json::from_str(reply).map_err(|_| unexpected_reply())
}

pub(crate) fn unexpected_reply() -> SqlError {
    SqlError::new(None, "a statement had an unexpected result; check the implementation of `SqlTransaction`")
}

/// Returns the words with which a message names the call of `function` that locks `paths`.
pub(crate) fn name_call(paths: &Paths, function: &str) -> String {
    let path = paths.first();
    if path.is_none() { format!("`{function}`") } else { format!("the call under lock \"{path}\"") }
}

pub(crate) fn no_transaction(paths: &Paths, function: &str) -> Error {
    Error::config(format!(
        "{} was given a connection that is in no transaction; begin a transaction first, or pass a pool to a \
         `#[tx(join)]` parameter",
        name_call(paths, function)
    ))
}

pub(crate) fn unsupported_database(path: &LockPath, database: &str) -> Error {
    Error::config(format!(
        "`until_commit` cannot hold lock \"{path}\" in this transaction on {database}. The transactions of other \
         libraries are supported only on PostgreSQL, with the feature `postgres`. Let zklock begin the transaction, \
         with `#[zklock::transactional]`, or take a plain lock around the whole transaction"
    ))
}
