//! Checks that the lock store owns the fence table of the caller's transaction. See `fence::owner`.

use sqlx::Postgres;

use super::{Survey, outside};
use crate::{
    token::Ensemble,
    transaction::{
        driver::{
            DialectName,
            statements::{Statement, Statements},
        },
        fence::owner::{Claimant, ForeignTable},
        joined::sql_transaction::{DynTransaction, SqlError},
        pool::databases::Databases,
    },
};

/// Claims the fence table for the store with the id `ensemble`. The inner error is a refusal.
pub(crate) async fn claim_table(
    tx: &mut dyn DynTransaction,
    databases: &Databases,
    survey: &Survey,
    ensemble: Ensemble,
) -> Result<Result<(), ForeignTable>, SqlError> {
    let state = databases.pool_states().of_joined(databases.pool::<Postgres>().as_ref());
    let location = format!("{} {}", survey.login, survey.search_path);
    if state.owners.has_accepted(&location, ensemble.to_bytes()) {
        return Ok(Ok(()));
    }

    let claimant =
        Claimant { table: survey.fence_table.as_str().into(), ..Claimant::new(ensemble, None, None) };

    let mut verdict = claimant.peek(&mut OnTransaction(tx)).await?;
    if verdict.is_none() {
        verdict = outside::within_time_limit(async {
            let mut own = outside::begin(databases, survey).await?;
            let verdict = claimant.claim(&mut OnTransaction(&mut *own)).await.ok()?;
            own.commit().await.ok().map(|()| verdict.committed())
        })
        .await;
    }
    let verdict = match verdict {
        Some(verdict) => verdict,
        None => claimant.claim(&mut OnTransaction(tx)).await?,
    };

    let pool = outside::pool_for_sweeps(databases);
    Ok(state.record_verdict(&location, &claimant, verdict, pool.as_ref()))
}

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
