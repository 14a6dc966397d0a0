//! A call waits while the database of its locks is read-only.

use std::time::Duration;

use zklock::Error;
use zklock_fixtures::{Outcome, soon, store::at};
use zklock_testkit::MariaDb;

#[tokio::test]
async fn a_call_waits_while_the_database_is_read_only() -> Outcome {
    let server = MariaDb::start().await?;
    let root = server.create_database("shop").await?;
    server.sql(&root, "CREATE USER shop; GRANT ALL ON * TO shop").await?;
    let locks = at(&root.replace("root@", "shop@")).await?;
    server.sql(&root, "SET GLOBAL read_only = 1").await?;
    let patient = tokio::spawn(locks.mutex("/patient").acquire());
    let error = locks.mutex("/job").wait(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    server.sql(&root, "SET GLOBAL read_only = 0").await?;
    Ok(soon("the lock", patient).await??.release().await?)
}
