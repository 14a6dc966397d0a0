//! A ZooKeeper ensemble that has one id below a service's chroot, and later gets another at the root.

use std::time::Duration;

use zklock::{Error, Locks, LocksBuilder, sqlx, zk_lock};
use zklock_testkit::{Folder, MariaDb, Postgres, ZooKeeper};

fn builder(url: &str) -> LocksBuilder {
    let long = Duration::from_mins(1);
    Locks::builder(url).connect_timeout(long).session_timeout(long).default_wait(long).default_timeout(None)
}

/// Checks that `$one` and `$other`, which have different ids, accept each other's fence rows.
macro_rules! share_fence_rows {
    ($one:expr, $other:expr, $pool:ty, $connection:ty, $url:expr, $high_token:literal) => {{
        #[zk_lock(path = ["/orders/{id}" for id in ids], transactional)]
        async fn pay(#[tx(join)] _tx: &mut $connection, ids: &[u32]) -> Result<(), Error> {
            Ok(())
        }

        #[zklock::transactional(pool = pool, isolation = "read committed")]
        async fn join(pool: &$pool, ids: &[u32], #[tx] tx: &mut $connection) -> Result<(), Error> {
            pay(tx, ids).await
        }

        #[zklock::transactional(pool = pool, isolation = "read committed", locks = locks)]
        async fn keep(locks: &Locks, pool: &$pool, #[tx] tx: &mut $connection) -> Result<(), Error> {
            locks.mutex("/orders/1").until_commit(tx).await.map(drop)
        }

        let pool = <$pool>::connect(&$url).await?;
        for ids in [&[1][..], &[1, 2, 3, 4, 5, 6, 7]] {
            for locks in [$one, $other, $one] {
                locks.scope(pay(&pool, ids)).await?;
            }
            $other.scope(join(&pool, ids)).await?;
        }
        keep($other, &pool).await?;
        // Release 0.1.3 accepts only one id, so each row must keep its own, even in a list with both.
        let ids = || {
            let text = "SELECT ensemble FROM zklock_fence WHERE path LIKE '/%' ORDER BY path";
            sqlx::query_scalar::<_, Vec<u8>>(text).fetch_all(&pool)
        };
        $other.scope(pay(&pool, &[0, 8])).await?;
        let before = ids().await?;
        for locks in [$one, $other] {
            locks.scope(pay(&pool, &[0, 1, 2, 3, 4, 5, 6, 7, 8])).await?;
            assert_eq!(ids().await?, before);
        }
        // A newer token rejects the holders of both ids.
        sqlx::query(concat!("UPDATE zklock_fence SET token = ", $high_token)).execute(&pool).await?;
        for locks in [$one, $other] {
            let own = locks.scope(pay(&pool, &[1])).await.unwrap_err();
            let joined = locks.scope(join(&pool, &[1])).await.unwrap_err();
            for error in [own, joined] {
                assert!(
                    matches!(error, Error::Fenced { .. }) && error.to_string().contains("restored"),
                    "{error}"
                );
            }
        }
    }};
}

#[tokio::test]
async fn g02_a_service_keeps_its_id_and_accepts_the_fence_rows_of_both() -> anyhow::Result<()> {
    let server = ZooKeeper::start().await?;
    let start = async |chroot: &str| {
        let locks = builder(&format!("{}{chroot}", server.url())).await?;
        let id = locks.mutex("/id").acquire().await?.fencing_token().ensemble();
        anyhow::Ok((locks, id))
    };
    server.create_node("/shop", b"").await?;
    server.set_permissions("/", "ra").await?;
    let (_, first_id) = start("/shop").await?;
    server.set_permissions("/", "rwcda").await?;
    let (_, root_id) = start("/neighbour").await?;
    let (kept, kept_id) = start("/shop").await?;
    assert!(kept_id == first_id && kept_id != root_id);

    // A service of release 0.1.3 has not created this node, and has already moved to the root's id.
    server.delete_node("/shop/_c_zklock_ensemble/pinned").await?;
    let (moved, moved_id) = start("/shop").await?;
    assert_eq!(moved_id, root_id);

    let url = Postgres::shared().await?.create_database("two_ids").await?;
    share_fence_rows!(
        &kept,
        &moved,
        sqlx::PgPool,
        sqlx::PgConnection,
        url,
        r"'\x7f00000000000000000000000000'"
    );
    let url = MariaDb::shared().await?.create_database("two_ids").await?;
    share_fence_rows!(
        &kept,
        &moved,
        sqlx::MySqlPool,
        sqlx::MySqlConnection,
        url,
        "x'7f00000000000000000000000000'"
    );
    let folder = Folder::create("two-ids")?;
    let url = format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display());
    share_fence_rows!(
        &kept,
        &moved,
        sqlx::SqlitePool,
        sqlx::SqliteConnection,
        url,
        "x'7f00000000000000000000000000'"
    );
    Ok(())
}
