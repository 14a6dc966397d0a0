//! Today's code continues from the dumps of older releases.

use tokio::time::timeout;
use zklock_testkit::ZooKeeper;

use super::{Site, cases, service::FullService};
use crate::{
    dump::{Dump, Servers},
    support::{Outcome, SOON, postgres},
    versions::{self, new},
};

/// Defines the test of each dump of one release, and the ignored test that writes these dumps.
macro_rules! dumps {
    ($version:ident, $release:literal, $($store:ident: $service:ident),+) => {
        mod $version {
            use super::*;

            $(mod $store {
                use super::*;

                #[tokio::test]
                async fn g14_the_dump_is_taken_over() -> Outcome {
                    is_taken_over::<new::$service>($release, stringify!($store)).await
                }
            })+

            #[cfg(feature = "all-releases")]
            #[tokio::test]
            #[ignore = "writes to dev/released/dumps"]
            async fn write_missing_dumps() -> Outcome {
                $(write::<versions::$version::$service>($release, stringify!($store)).await?;)+
                Ok(())
            }
        }
    };
}

dumps!(
    v5800c38, "5800c38",
    zookeeper: OnPostgres, redis: OnPostgres, postgres: OnPostgres, mariadb: OnMariaDb, sqlite: OnSqlite
);
// These releases introduced the three versions of the PostgreSQL function.
dumps!(v16cb9a2, "16cb9a2", postgres: OnPostgres);
dumps!(v16f22fa, "16f22fa", postgres: OnPostgres);
dumps!(v8911db0, "8911db0", postgres: OnPostgres);

async fn is_taken_over<New: FullService>(release: &str, store: &str) -> Outcome {
    for migrate in [true, false] {
        let site = Site { migrate, ..empty_site(store).await? };
        let last_token = Dump::of(release, store).restore(&servers(&site)).await?;
        timeout(SOON, cases::continue_from_data::<New>(&site, last_token)).await??;
    }
    Ok(())
}

async fn write<Old: FullService>(release: &str, store: &str) -> Outcome {
    let site = empty_site(store).await?;
    let last_token = cases::store_data::<Old>(&site).await?;
    Dump::of(release, store).write(&servers(&site), &last_token).await
}

async fn empty_site(store: &str) -> Outcome<Site> {
    match store {
        // The fence rows contain the chroot, so its name must not be random.
        "zookeeper" => {
            let server = ZooKeeper::start().await?;
            Ok(Site::new(format!("{}/shop", server.url()), postgres().await?, server))
        }
        "redis" => Site::redis().await,
        "postgres" => Site::postgres().await,
        "mariadb" => Site::mariadb().await,
        "sqlite" => Site::sqlite().await,
        _ => Err(format!("{store} is not a store").into()),
    }
}

fn servers(site: &Site) -> Servers<'_> {
    Servers { locks: &site.locks, database: &site.database, zookeeper: site.resource.downcast_ref() }
}
