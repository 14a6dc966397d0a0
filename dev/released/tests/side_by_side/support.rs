use std::time::{Duration, Instant};

pub(crate) use zklock_fixtures::Outcome;
use zklock_testkit::{Chroot, Folder, MariaDb, Postgres, ZooKeeper, wait_until};

/// The deadline for every wait. Only a broken test should ever reach it.
pub(crate) const SOON: Duration = Duration::from_mins(1);

/// Awaits `future`, and fails if it takes longer than [`SOON`].
pub(crate) async fn soon<T, E>(what: &str, future: impl Future<Output = Result<T, E>>) -> Outcome<T>
where
    E: std::error::Error + Send + Sync + 'static,
{
    match tokio::time::timeout(SOON, future).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(format!("timed out waiting for {what}").into()),
    }
}

pub(crate) async fn until(what: &str, condition: impl AsyncFnMut() -> bool) -> Outcome {
    Ok(wait_until(SOON, what, condition).await?)
}

/// Repeats a try while it fails after a second or more. Both versions give the store one second to
/// reply, so such a failure may only show that the machine is slow.
pub(crate) async fn until_answered<T, E, F>(mut attempt: impl FnMut() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let start = Instant::now();
    loop {
        let asked = Instant::now();
        let result = Box::pin(attempt()).await;
        if result.is_ok() || asked.elapsed() < Duration::from_secs(1) || start.elapsed() > SOON {
            return result;
        }
    }
}

pub(crate) async fn chroot() -> Outcome<Chroot> {
    Ok(ZooKeeper::shared().await?.chroot("released").await?)
}

pub(crate) async fn postgres() -> Outcome<String> {
    Ok(Postgres::shared().await?.create_database("released").await?)
}

pub(crate) async fn mariadb() -> Outcome<String> {
    Ok(MariaDb::shared().await?.create_database("released").await?)
}

pub(crate) fn sqlite(folder: &Folder) -> String {
    format!("sqlite:{}?mode=rwc", folder.path().join("data.db").display())
}
