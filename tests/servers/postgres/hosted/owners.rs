//! Roles and servers that cannot write to the list of a fence table's owners.

use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, empty, with_long_limits};
use zklock_testkit::Postgres;

use super::database;

const DELETE_LIST: &str =
    "DELETE FROM zklock_fence WHERE path LIKE 'floor:list:%' OR path LIKE 'floor:owner:%'";

async fn connect(store: &str, database: &str) -> Outcome<(Locks, PgPool)> {
    let pool = PgPool::connect(database).await?;
    Ok((with_long_limits(store).pool(pool.clone()).await?, pool))
}

async fn write(locks: &Locks) -> Result<(), Error> {
    locks.mutex("/a").transaction(async |_: &mut PgConnection| Ok(())).await
}

#[tokio::test]
async fn a_role_without_insert_or_delete_is_admitted_and_can_close_the_list() -> Outcome {
    let server = Postgres::shared().await?;
    let (admin, url) = database(server, "").await?;
    let role = admin.rsplit('/').next().unwrap();
    let shop = empty::chroot().await?.url();
    write(&connect(&shop, &admin).await?.0).await?;
    server.sql(&admin, &format!("{DELETE_LIST}; GRANT SELECT, UPDATE ON zklock_fence TO {role}")).await?;

    let (locks, pool) = connect(&shop, &url).await?;
    write(&locks).await?;
    locks.transaction(async |tx: &mut PgConnection| locks.mutex("/a").until_commit(tx).await).await?;

    server.sql(&admin, &format!("GRANT INSERT ON zklock_fence TO {role}")).await?;
    locks.adopt_fence(&pool, None).await?;
    write(&locks).await?;
    Ok(())
}

#[zk_lock(path = "/a", read, locks = locks, transactional(unfenced))]
async fn report(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn a_reader_on_a_read_only_connection_needs_no_place_among_the_owners() -> Outcome {
    let (url, _database) = empty::postgres().await?;
    write(&connect(&empty::chroot().await?.url(), &url).await?.0).await?;

    let read_only = format!("{url}?options=-c%20default_transaction_read_only%3Don");
    let (reports, _) = connect(&empty::chroot().await?.url(), &read_only).await?;
    Ok(report(&reports).await?)
}
