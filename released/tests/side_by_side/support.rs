use std::time::Duration;

use zklock_testkit::{Chroot, MariaDb, Postgres, ZooKeeper, wait_until};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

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

pub(crate) async fn chroot() -> Outcome<Chroot> {
    Ok(ZooKeeper::shared().await?.chroot("released").await?)
}

pub(crate) async fn postgres() -> Outcome<String> {
    Ok(Postgres::shared().await?.create_database("released").await?)
}

pub(crate) async fn mariadb() -> Outcome<String> {
    Ok(MariaDb::shared().await?.create_database("released").await?)
}
