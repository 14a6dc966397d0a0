//! Checks that the lock store owns the fence table of the caller's transaction. See `fence::owner`.

use sqlx::Postgres;

use crate::transaction::{
    driver::{
        DialectName,
        statements::{Statement, Statements},
    },
    joined::sql_transaction::{DynTransaction, SqlError},
    pool::databases::Databases,
};

/// Makes the next call check its fence table again, which is new or has rejected a token.
pub(crate) fn forget_tables(databases: &Databases) {
    databases.pool_states().of_joined(databases.pool::<Postgres>().as_ref()).owners.forget_accepted();
}

/// A transaction of any library.
pub(super) struct OnTransaction<'t>(pub(super) &'t mut dyn DynTransaction);

impl Statements for OnTransaction<'_> {
    type Error = SqlError;
    const DIALECT: DialectName = DialectName::Postgres;

    async fn run(&mut self, statement: Statement) -> Result<Option<String>, SqlError> {
        match statement {
            // `SqlTransaction` returns a row only for a statement with parameters.
            Statement::Read(query) => {
                self.0.query(&format!("SELECT value FROM ({query}) found WHERE $1::text = ''"), &[""]).await
            }
            Statement::Write(text) => self.0.query(&text, &[]).await,
        }
    }

    fn wrap(error: sqlx::Error) -> SqlError {
        SqlError::from_sqlx(error)
    }
}
