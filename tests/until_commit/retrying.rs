//! What `zklock::is_retryable` says about the errors of each library.

use std::error::Error as _;

use zklock::{SqlTransaction as _, is_retryable};

use crate::{
    libraries::Library,
    world::{Store, World},
};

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
    let world = World::unused(Store::Postgres, Library::Sqlx).await;
    for library in LIBRARIES {
        for (code, expected) in [("40001", true), ("40P01", true), ("55P03", true), ("23505", false)] {
            let fail = format!("DO $$ BEGIN RAISE SQLSTATE '{code}'; END $$");
            let error = library.begin(&world.url).await.query_text(&fail, &[]).await.unwrap_err();
            assert_eq!(is_retryable(error.source().unwrap()), expected, "{library:?}: {error}");
        }
    }
}
