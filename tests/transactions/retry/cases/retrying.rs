use std::sync::Arc;

use sea_orm::{DbErr, RuntimeErr, TransactionError};
use zklock::{
    Error, is_retryable,
    sqlx::{self, Connection as _},
};

use super::{Connection, Database, NO_WAIT, empty_database};

#[tokio::test]
async fn a_conflict_is_retryable_unless_an_error_of_zklock_forbids_it() -> anyhow::Result<()> {
    let (url, _database) = empty_database().await?;
    let (mut rival, pool) = (Connection::connect(&url).await?, sqlx::Pool::<Database>::connect(&url).await?);
    sqlx::raw_sql("CREATE TABLE orders AS SELECT 1 AS id").execute(&mut rival).await?;
    sqlx::raw_sql("BEGIN; UPDATE orders SET id = 2").execute(&mut rival).await?;
    let fail = async |sql: &'static str| sqlx::raw_sql(sql).execute(&pool).await.unwrap_err();

    assert!(is_retryable(&fail(NO_WAIT).await));
    assert!(is_retryable(&*anyhow::Error::from(fail(NO_WAIT).await).context("while paying")));
    assert!(is_retryable(&DbErr::Exec(RuntimeErr::SqlxError(fail(NO_WAIT).await.into()))));
    let conflict = DbErr::Exec(RuntimeErr::SqlxError(fail(NO_WAIT).await.into()));
    assert!(is_retryable(&TransactionError::<DbErr>::Connection(conflict.clone())));
    assert!(is_retryable(&TransactionError::Transaction(conflict.clone())));
    assert!(is_retryable(&TransactionError::Transaction(anyhow::Error::from(conflict))));
    // Like thiserror's `transparent`, an `Arc` forwards `source` and hides the type of its error.
    assert!(is_retryable(&Arc::new(fail(NO_WAIT).await)));
    assert!(!is_retryable(&fail("SELECT missing FROM orders").await));
    assert!(!is_retryable(&sqlx::Error::Io(std::io::ErrorKind::BrokenPipe.into())));

    let ended = zklock_fixtures::errors::caused_by("transaction ended", fail(NO_WAIT).await);
    for (error, expected) in [(ended, false), (Error::for_test("fenced"), true)] {
        assert_eq!(is_retryable(&error), expected);
        assert_eq!(is_retryable(&Arc::new(error.clone())), expected);
        assert_eq!(is_retryable(&DbErr::from(error.clone())), expected);
        let in_closure = TransactionError::Transaction(DbErr::from(error.clone()));
        assert_eq!(
            (is_retryable(&in_closure), zklock::may_have_committed(&in_closure)),
            (expected, !expected)
        );
        assert_eq!(is_retryable(&*anyhow::Error::from(error).context("while paying")), expected);
    }
    Ok(())
}
