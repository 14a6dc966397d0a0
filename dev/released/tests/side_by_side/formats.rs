//! Each test covers one format that `stored` and `every_store` do not share between the versions.

use tokio::time::timeout;
use zklock::{Error, Locks, LostReason, sqlx};
use zklock_testkit::{Redis, ZooKeeper};

use crate::{
    counting::counter,
    support::{Outcome, SOON, mariadb, postgres, soon, until_answered},
    versions::{CountUnder::FairLockAndFence, Refused, Service, new, old},
};

#[tokio::test]
async fn an_unused_fence_row_of_the_other_version_is_replaced() -> Outcome {
    const UNUSED: &str =
        "SELECT count(*) FROM zklock_fence WHERE path = '/counted/one' AND writer = 'unused'";

    async fn roll_back_old(first: &old::OnMariaDb) -> Outcome {
        let mut tx = first.pool.begin().await?;
        first.locks.mutex("/counted/one").timeout(SOON).until_commit(&mut tx).await?;
        Ok(tx.rollback().await?)
    }

    async fn roll_back_new(first: &new::OnMariaDb) -> Outcome {
        assert_eq!(lock_and_fail(&first.locks).await.map_err(|error| error.kind), Err("body"));
        Ok(())
    }

    #[zklock::transactional(isolation = "read committed", timeout = "60s", locks = locks)]
    async fn lock_and_fail(locks: &Locks, #[tx] tx: &mut sqlx::MySqlConnection) -> Result<(), Refused> {
        locks.mutex("/counted/one").until_commit(tx).await?;
        Err(Refused::by_body("the body fails"))
    }

    macro_rules! check {
        ($first:ident, $roll_back:ident, $second:ident, $database:expr) => {
            let database = $database;
            // On a slow machine the second connection may be too late to create the row, so repeat the call. At READ
            // COMMITTED, only the first call of a service uses that connection.
            let mut has_row = false;
            while !has_row {
                let first = $first::OnMariaDb::open("memory:", &database, 2).await?;
                $roll_back(&first).await?;
                has_row = first.number(UNUSED).await? == 1;
                first.close().await;
            }

            // This service has another lock store, so a row without the mark would refuse it.
            let second = counter::<$second::OnMariaDb>(&database, &database).await?;
            second.count(FairLockAndFence, "one").await?;
            assert_eq!(second.number(UNUSED).await?, 0);
            second.close().await;
        };
    }
    let (one, other) = (mariadb().await?, mariadb().await?);
    timeout(SOON, async {
        check!(old, roll_back_old, new, one);
        check!(new, roll_back_new, old, other);
        Ok(())
    })
    .await?
}

#[tokio::test]
async fn redis_keys_with_a_prefix_are_shared() -> Outcome {
    let server = Redis::start(&[]).await?;
    server.backdate_keys("0", "shop:zklock:")?;
    let url = format!("{}/0?prefix=shop", server.url());
    let old = old_zklock::Locks::builder(&url).default_timeout(None).connect().await?;
    let held = old.mutex("/a").acquire().await?;
    let before = held.fencing_token().to_string();

    let new = Locks::builder(&url).await?;
    assert!(until_answered(|| new.mutex("/a").try_acquire()).await?.is_none());
    held.release().await?;
    assert!(before < soon("the grant", new.mutex("/a").acquire()).await?.fencing_token().to_string());
    Ok(())
}

#[tokio::test]
async fn a_break_note_tells_the_holder_why_its_connection_was_closed() -> Outcome {
    macro_rules! check {
        ($service:ident, $connection:ident, $database:expr) => {
            let database = $database;
            let new = new::$service::open(&database, &database, 2).await?;
            let old = old_zklock::Locks::builder(&database).connect().await?;
            // Only a transaction lock gets a note. On a slow machine a call may fall back to a queue
            // entry, so repeat it until it does not.
            let error = loop {
                let body = async |tx: &mut sqlx::$connection| {
                    let holders = old.admin().show("/a").await?.holders;
                    if let Some(holder) =
                        holders.iter().find(|holder| holder.kind == old_zklock::EntryKind::Transaction)
                    {
                        assert!(old.admin().break_lock(holder).await?);
                        loop {
                            sqlx::raw_sql("SELECT 1").execute(&mut *tx).await?;
                        }
                    }
                    Outcome::Ok(())
                };
                if let Err(error) = new.locks.mutex("/a").timeout(SOON).transaction(body).await {
                    break error;
                }
            };
            assert!(
                matches!(error.downcast_ref(), Some(Error::Lost { reason: LostReason::NodeGone, .. })),
                "{error:?}"
            );
        };
    }
    let (postgres, mariadb) = (postgres().await?, mariadb().await?);
    timeout(SOON, async {
        check!(OnPostgres, PgConnection, postgres);
        check!(OnMariaDb, MySqlConnection, mariadb);
        Ok(())
    })
    .await?
}

#[tokio::test]
async fn g02_the_other_versions_copy_of_the_ensemble_id_outlives_the_roots_id() -> Outcome {
    const ROOT_ID: &str = "/_c_zklock_ensemble";

    async fn check<Writer: Service, Reader: Service>(server: &ZooKeeper) -> Outcome {
        let url = server.chroot("shop").await?.url();
        let database = postgres().await?;
        let writer = counter::<Writer>(&url, &database).await?;
        soon("the first count", writer.count(FairLockAndFence, "one")).await?;
        writer.close().await;

        // An operator deletes the root's id, and another tenant creates a new one.
        let original = server.node(ROOT_ID).await?.ok_or("the root has no id")?.data;
        for marker in server.children(ROOT_ID).await? {
            server.delete_node(&format!("{ROOT_ID}/{marker}")).await?;
        }
        assert!(server.delete_node(ROOT_ID).await?);
        Locks::builder(&server.url()).connect_timeout(SOON).await?.close().await;
        assert_ne!(server.node(ROOT_ID).await?.ok_or("the root has no new id")?.data, original);

        // The reader prefers the copy to the root's id only if it understands the writer's stamp.
        let reader = Reader::open(&url, &database, 1).await?;
        let held = reader.acquire(true).await?;
        assert_eq!(Reader::token(&held).0.as_bytes(), original);

        // Both versions exclude each other, and the fence row of the first count accepts both.
        let writer = Writer::open(&url, &database, 1).await?;
        assert!(until_answered(|| writer.try_acquire(true)).await?.is_none());
        Reader::release(held).await?;
        soon("the reader's count", reader.count(FairLockAndFence, "one")).await?;
        soon("the writer's count", writer.count(FairLockAndFence, "one")).await?;
        assert_eq!(reader.number("SELECT value FROM counter").await?, 3);

        reader.close().await;
        writer.close().await;
        Ok(())
    }

    // The test changes the root, so it cannot use the shared server.
    let server = ZooKeeper::start().await?;
    check::<old::OnPostgres, new::OnPostgres>(&server).await?;
    check::<new::OnPostgres, old::OnPostgres>(&server).await
}
