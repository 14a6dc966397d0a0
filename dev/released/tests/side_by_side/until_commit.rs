//! `until_commit` on every supported library excludes the `transactional` calls of the previous release.

use tokio::time::timeout;
use zklock::Locks;
use zklock_fixtures::libraries::Library;

use crate::{
    counting::counter,
    support::{Outcome, SOON, postgres},
    versions::{CountUnder::FairLockAndFence, Service as _, old},
};

const LIBRARIES: [Library; 6] = [
    Library::Sqlx,
    Library::OldSqlx,
    Library::Diesel,
    Library::TokioPostgres,
    Library::Deadpool,
    Library::SeaOrm,
];

/// How many times each version increments the counter for each library.
const ROUNDS: i64 = 20;

#[tokio::test]
async fn g01_old_calls_and_until_commit_count_exactly_on_postgres() -> Outcome {
    let database = postgres().await?;
    let old = counter::<old::OnPostgres>(&database, &database).await?;
    old.count(FairLockAndFence, "one").await?;
    let new = Locks::builder(&database).default_timeout(SOON).default_wait(SOON).await?;
    for library in LIBRARIES {
        let before = old.number("SELECT value FROM counter").await?;
        let mut tx = library.begin(&database).await;
        let old_calls = async {
            for _ in 0..ROUNDS {
                old.count(FairLockAndFence, "one").await?;
            }
            Outcome::Ok(())
        };
        let new_calls = async {
            for _ in 0..ROUNDS {
                new.mutex("/counted/one").until_commit(&mut tx).await?;
                // The pause between the read and the write makes an overlapping call lose its update.
                let value: i64 = tx.value("SELECT value FROM counter, pg_sleep(0.005)").await.parse()?;
                tx.run(&format!("UPDATE counter SET value = {}", value + 1)).await;
                tx.commit().await;
            }
            Outcome::Ok(())
        };
        timeout(SOON, async { tokio::try_join!(old_calls, new_calls) }).await??;
        assert_eq!(old.number("SELECT value FROM counter").await?, before + 2 * ROUNDS, "{library:?}");
    }
    new.close().await;
    old.close().await;
    Ok(())
}
