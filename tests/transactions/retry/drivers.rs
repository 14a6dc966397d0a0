//! What `zklock::is_retryable` says about the errors of each library.

use std::error::Error as _;

use zklock::{SqlTransaction as _, is_retryable};
use zklock_fixtures::{empty, libraries::Library};

const LIBRARIES: [Library; 6] = [
    Library::Sqlx,
    Library::OldSqlx,
    Library::Diesel,
    Library::TokioPostgres,
    Library::Deadpool,
    Library::SeaOrm,
];

#[tokio::test]
async fn only_the_conflicts_of_a_library_are_retryable() {
    let (url, _database) = empty::postgres().await.unwrap();
    for library in LIBRARIES {
        for (code, expected) in [("40001", true), ("40P01", true), ("55P03", true), ("23505", false)] {
            let fail = format!("DO $$ BEGIN RAISE SQLSTATE '{code}'; END $$");
            let error = library.begin(&url).await.query_text(&fail, &[]).await.unwrap_err();
            assert_eq!(is_retryable(error.source().unwrap()), expected, "{library:?}: {error}");
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error(transparent)]
    Database(#[from] diesel::result::Error),
    #[error("{0}")]
    Refused(String),
}

#[tokio::test]
async fn a_conflict_of_diesel_is_found_behind_a_transparent_wrapper() {
    use diesel_async::{AsyncConnection as _, AsyncPgConnection, SimpleAsyncConnection as _};

    let (url, _database) = empty::postgres().await.unwrap();
    let mut connection = AsyncPgConnection::establish(&url).await.unwrap();
    for (code, message, expected) in [
        ("40001", "konnte Zugriff nicht serialisieren", true),
        ("40P01", "deadlock detected", true),
        ("55P03", "could not obtain lock on row in relation \"orders\"", true),
        ("23505", "deadlock detected", false),
        ("42501", "permission denied for table orders", false),
    ] {
        let fail = format!("DO $$ BEGIN RAISE SQLSTATE '{code}' USING MESSAGE = '{message}'; END $$");
        let error = AppError::from(connection.batch_execute(&fail).await.unwrap_err());
        assert_eq!(is_retryable(&error), expected, "{error:?}");
        // A customer's text must not turn an error of the application into a conflict.
        for text in [message.to_owned(), format!("{error:?}")] {
            assert!(!is_retryable(&AppError::Refused(text)));
        }
        assert_eq!(is_retryable(&*anyhow::Error::from(error).context("while paying")), expected);
    }
}
