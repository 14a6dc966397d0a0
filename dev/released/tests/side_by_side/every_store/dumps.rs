//! Today's code continues from the committed dumps.
//!
//! Each dump is named after the commit of its release. That of 0.1.0 has fence rows and ZooKeeper's nodes, and that
//! of 0.1.1 adds each store's tables and a record of `once`. Releases 0.1.2 to 0.1.4 each add a version of the
//! PostgreSQL function. The dump of 0.1.12 also has job records, every form of record of `once`, the mark `unused`,
//! the copy of ZooKeeper's id, and Redis keys with a prefix. That of 0.2.0 adds the owner of the fence table, version 2
//! of the records of `once` and of the function of `until_commit`, and SQLite's stamp. That of 0.3.0 adds the list of
//! owners and a job's first scheduling.
//!
//! A restore moves job records into the current period, and makes ZooKeeper's stamp and the keys of Redis name the
//! running server, so that the data looks as it would during an upgrade. It moves a first scheduling to an earlier period.

use tokio::time::timeout;
use zklock::sqlx::{self, MySqlPool, PgPool};
use zklock_testkit::ZooKeeper;

use super::{
    Site,
    cases::{self, continue_from_data},
    jobs,
    service::FullService,
};
use crate::{
    dump::{Dump, Servers},
    once::{self, Form},
    owners::{assert_refused, count},
    support::{Outcome, SOON, postgres},
    versions::{CountUnder::FairLockAndFence, new, old},
};

/// The release that `old` links, under which `write_missing_dumps` stores its dumps.
const PREVIOUS_RELEASE: &str = "f7bdb16";

const UNUSED_ROWS: &str = "SELECT count(*) FROM zklock_fence WHERE writer = 'unused'";

/// Defines a test that runs `$check` for each dump of one release.
macro_rules! dumps {
    ($version:ident, $release:literal, $check:ident, $($store:ident: $service:ident),+) => {
        mod $version {
            use super::*;

            $(mod $store {
                use super::*;

                #[tokio::test]
                async fn g14_the_dump_is_taken_over() -> Outcome {
                    for migrate in [true, false] {
                        let site = Site { migrate, ..empty_site(stringify!($store)).await? };
                        let last_token = Dump::of($release, stringify!($store)).restore(&servers(&site)).await?;
                        timeout(SOON, $check::<new::$service>(&site, last_token)).await??;
                    }
                    Ok(())
                }
            })+
        }
    };
}

dumps!(
    v5800c38, "5800c38", continue_from_data,
    zookeeper: OnPostgres, redis: OnPostgres, postgres: OnPostgres, mariadb: OnMariaDb, sqlite: OnSqlite
);
// These releases introduced the three versions of the PostgreSQL function.
dumps!(v16cb9a2, "16cb9a2", continue_beside_functions, postgres: OnPostgres);
dumps!(v16f22fa, "16f22fa", continue_beside_functions, postgres: OnPostgres);
dumps!(v8911db0, "8911db0", continue_beside_functions, postgres: OnPostgres);
dumps!(
    vd339b5d, "d339b5d", continue_from_0_1_12,
    zookeeper: OnPostgres, redis: OnPostgres, redis_with_prefix: OnSqlite,
    postgres: OnPostgres, mariadb: OnMariaDb, sqlite: OnSqlite
);
dumps!(
    vcf3775b, "cf3775b", continue_from_0_2_0,
    zookeeper: OnPostgres, redis: OnPostgres, redis_with_prefix: OnSqlite,
    postgres: OnPostgres, mariadb: OnMariaDb, sqlite: OnSqlite
);
dumps!(
    vf7bdb16, "f7bdb16", continue_from_0_3_0,
    zookeeper: OnPostgres, redis: OnPostgres, redis_with_prefix: OnSqlite,
    postgres: OnPostgres, mariadb: OnMariaDb, sqlite: OnSqlite
);

/// Also checks that the stored functions still exist afterwards, because a running process may call them.
async fn continue_beside_functions<New: FullService>(site: &Site, last_token: (String, String)) -> Outcome {
    let pool = PgPool::connect(&site.database).await?;
    let functions = || {
        sqlx::query_scalar::<_, String>("SELECT proname::text FROM pg_proc WHERE proname LIKE 'zklock%'")
            .fetch_all(&pool)
    };
    let before = functions().await?;
    assert!(!before.is_empty());

    continue_from_data::<New>(site, last_token).await?;

    let after = functions().await?;
    assert!(before.iter().all(|name| after.contains(name)), "{before:?} has become {after:?}");
    Ok(())
}

async fn continue_from_0_1_12<New: FullService>(site: &Site, last_token: (String, String)) -> Outcome {
    if site.database.starts_with("postgres") && !site.migrate {
        // This is the manual's step for a service that may not create the new function itself.
        let function = sqlx::AssertSqlSafe(zklock::until_commit_function_sql());
        sqlx::raw_sql(function).execute(&PgPool::connect(&site.database).await?).await?;
    }
    if site.database.starts_with("mysql:") {
        // The dump's unused row comes from `memory:`, whose rows any other store adopts, with or without the mark.
        let give_away = "UPDATE zklock_fence SET ensemble = REPEAT(X'07', 16) WHERE writer = 'unused'";
        sqlx::raw_sql(give_away).execute(&MySqlPool::connect(&site.database).await?).await?;
    }
    continue_from_data::<New>(site, last_token).await?;

    let new = New::connect(site, "new").await?;
    once::continue_from_records(&new, Form::OF_0_1).await?;
    jobs::continue_from_records(&new).await?;
    if site.database.starts_with("mysql:") {
        // The row belongs to another store, so it would refuse this call if it had no mark.
        assert_eq!(new.number(UNUSED_ROWS).await?, 1);
        new.count(FairLockAndFence, "unused").await?;
        assert_eq!(new.number(UNUSED_ROWS).await?, 0);
    }
    new.close().await;
    Ok(())
}

async fn continue_from_0_2_0<New: FullService>(site: &Site, last_token: (String, String)) -> Outcome {
    continue_from_data::<New>(site, last_token).await?;

    let new = New::connect(site, "new").await?;
    once::continue_from_records(&new, Form::ALL).await?;
    jobs::continue_from_records(&new).await?;
    new.close().await;
    Ok(())
}

async fn continue_from_0_3_0<New: FullService>(site: &Site, last_token: (String, String)) -> Outcome {
    continue_from_0_2_0::<New>(site, last_token).await?;
    jobs::continue_from_first_scheduling(site).await?;

    if let Some(locks) = store_of_added_owner(site).await? {
        let added = New::open(&locks, &site.database, 1).await?;
        count(&added, "separate").await?;
        added.close().await;
    }
    if let Some(server) = servers(site).zookeeper {
        assert_refused::<New>(&format!("{}/stranger", server.url()), &site.database).await?;
    }
    Ok(())
}

/// Returns the store of the second owner of the fence table. That store must have the same id after a restore, which is
/// true of another chroot and of any Redis server. The dumps of Redis itself therefore have no second owner.
async fn store_of_added_owner(site: &Site) -> Outcome<Option<String>> {
    Ok(match servers(site).zookeeper {
        Some(server) => Some(format!("{}/mail", server.url())),
        None if site.locks.starts_with("redis:") => None,
        None => Some(Site::redis().await?.locks),
    })
}

#[tokio::test]
async fn g02_the_dumped_copy_of_the_ensemble_id_outlives_the_roots_id() -> Outcome {
    const ROOT_ID: &str = "/_c_zklock_ensemble";

    let site = empty_site("zookeeper").await?;
    let servers = servers(&site);
    let last_token = Dump::of("d339b5d", "zookeeper").restore(&servers).await?;

    let zookeeper = servers.zookeeper.ok_or("the site has no ZooKeeper")?;
    assert!(zookeeper.delete_node(ROOT_ID).await?);
    zookeeper.create_node(ROOT_ID, b"0b5c2f0e-6d1a-4c57-9a43-7e8f1d2c3b4a").await?;

    timeout(SOON, continue_from_data::<new::OnPostgres>(&site, last_token)).await?
}

#[tokio::test]
#[ignore = "writes to dev/released/dumps"]
async fn write_missing_dumps() -> Outcome {
    write::<old::OnPostgres>("zookeeper").await?;
    write::<old::OnPostgres>("redis").await?;
    write::<old::OnSqlite>("redis_with_prefix").await?;
    write::<old::OnPostgres>("postgres").await?;
    write::<old::OnMariaDb>("mariadb").await?;
    write::<old::OnSqlite>("sqlite").await
}

async fn write<Old: FullService>(store: &str) -> Outcome {
    let dump = Dump::of(PREVIOUS_RELEASE, store);
    if dump.exists() {
        return Ok(());
    }

    let site = empty_site(store).await?;
    let old = Old::connect(&site, "old").await?;
    let job_starts = jobs::store_records(&old).await?;
    once::store_records(&old).await?;
    old.close().await;
    jobs::store_first_scheduling(&site).await?;

    let last_token = cases::store_data::<Old>(&site).await?;
    if let Some(locks) = store_of_added_owner(&site).await? {
        let added = Old::open(&locks, &site.database, 1).await?;
        added.add_fence_owner().await?;
        added.close().await;
    }
    dump.write(&servers(&site), &last_token, &job_starts).await
}

async fn empty_site(store: &str) -> Outcome<Site> {
    match store {
        // The fence rows contain the chroot, so its name must not be random.
        "zookeeper" => {
            let server = ZooKeeper::start().await?;
            Ok(Site::new(format!("{}/shop", server.url()), postgres().await?, server))
        }
        "redis" => Site::redis().await,
        "redis_with_prefix" => Site::redis_with_prefix().await,
        "postgres" => Site::postgres().await,
        "mariadb" => Site::mariadb().await,
        "sqlite" => Site::sqlite().await,
        _ => Err(format!("{store} is not a store").into()),
    }
}

fn servers(site: &Site) -> Servers<'_> {
    Servers { locks: &site.locks, database: &site.database, zookeeper: site.resource.downcast_ref() }
}
