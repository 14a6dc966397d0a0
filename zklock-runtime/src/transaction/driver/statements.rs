//! Runs the rare statements that set up zklock's tables, on a connection of sqlx or of another library.

use super::{DialectName, Driver};
use crate::transaction::spec::Isolation;

/// One statement without parameters.
#[derive(Debug)]
pub enum Statement {
    /// A SELECT that yields at most one row, with one text column that is named `value` and is never NULL. On
    /// MySQL it takes no snapshot for an open transaction, provided that it has no subquery.
    Read(String),
    /// A statement that yields no row. It is committed at once, unless a transaction is open.
    Write(String),
}

/// A connection that can run a [`Statement`].
pub(crate) trait Statements: Send {
    type Error: Send;
    const DIALECT: DialectName;

    /// Returns the value that `statement` has read, if any.
    fn run(
        &mut self,
        statement: Statement,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send;

    /// Converts the error of another connection.
    fn wrap(error: sqlx::Error) -> Self::Error;
}

/// Runs [`Driver::level_query`].
pub(crate) async fn read_level<DB: Driver>(
    connection: &mut DB::Connection,
) -> sqlx::Result<Option<Isolation>> {
    let Some(query) = DB::level_query() else { return Ok(None) };
    let name = DB::run_statement(connection, Statement::Read(query)).await?.unwrap_or_default();
    let unknown =
        || sqlx::Error::Protocol(format!("the server reports the unknown isolation level {name:?}"));
    Isolation::from_name(&name).ok_or_else(unknown).map(Some)
}

/// A connection of sqlx.
pub(crate) struct OnSqlx<'c, DB: Driver>(pub(crate) &'c mut DB::Connection);

impl<DB: Driver> Statements for OnSqlx<'_, DB> {
    type Error = sqlx::Error;
    const DIALECT: DialectName = DB::DIALECT_NAME;

    async fn run(&mut self, statement: Statement) -> sqlx::Result<Option<String>> {
        DB::run_statement(self.0, statement).await
    }

    fn wrap(error: sqlx::Error) -> sqlx::Error {
        error
    }
}
