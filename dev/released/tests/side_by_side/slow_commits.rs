//! Old and new services lock one path in transactions that the application commits much later.
//!
//! The store considers the path free during such a transaction, and each version waits for the fence row
//! in its own way. No two transactions may overlap, and no service may starve.

use std::{any::type_name, cell::Cell, time::Duration};

use futures_util::future::{LocalBoxFuture, try_join_all};
use zklock::sqlx;

use crate::{
    counting::counter,
    support::{Outcome, SOON, chroot, mariadb, postgres},
    versions::{CountUnder::FairLockAndFence, Refused, Service, new},
};

/// How long a transaction stays open after its locked call. No version waits that long at its first attempt.
const WORK: Duration = Duration::from_millis(200);
const CALLERS_PER_SERVICE: usize = 2;
/// All callers keep the path busy until each of the three services has committed this often.
const COMMITS: [u32; 3] = [4; 3];

/// Defines the tests of one release.
macro_rules! tests {
    // The tests cover the releases since 16f22fa.
    (v5800c38, $zklock:ident) => {};
    (v16cb9a2, $zklock:ident) => {};
    ($version:ident, $zklock:ident) => {
        application!($version, $zklock, OnPostgres, PgConnection);
        application!($version, $zklock, OnMariaDb, MySqlConnection);

        mod $version {
            use super::*;
            use crate::versions::$version as old;

            #[tokio::test]
            async fn g09_no_version_starves_on_postgres() -> Outcome {
                let database = postgres().await?;
                none_starves::<old::OnPostgres, new::OnPostgres, new::OnPostgres>(
                    &database, &database, COMMITS,
                )
                .await
            }

            #[tokio::test]
            async fn g09_no_version_starves_on_mariadb() -> Outcome {
                let database = mariadb().await?;
                none_starves::<old::OnMariaDb, new::OnMariaDb, new::OnMariaDb>(&database, &database, COMMITS)
                    .await
            }

            #[tokio::test]
            async fn g09_no_version_starves_on_zookeeper() -> Outcome {
                let (locks, database) = (chroot().await?.url(), postgres().await?);
                none_starves::<old::OnPostgres, new::OnPostgres, new::OnPostgres>(&locks, &database, COMMITS)
                    .await
            }
        }
    };
}

/// MariaDB is left out. On InnoDB, a waiter of 8911db0 can keep the fence row while 16f22fa has the
/// grant, and today's code has no part in that deadlock.
#[cfg(feature = "all-releases")]
#[tokio::test]
async fn g09_three_versions_share_a_path() -> Outcome {
    use crate::versions::{v16f22fa, v8911db0};

    let check = none_starves::<v16f22fa::OnPostgres, v8911db0::OnPostgres, new::OnPostgres>;
    let database = postgres().await?;
    check(&database, &database, COMMITS).await?;
    // On ZooKeeper, 8911db0 can starve behind 16f22fa even without today's code, so it needs no commit.
    check(&chroot().await?.url(), &postgres().await?, [4, 0, 4]).await
}

/// Lets three services compete, after the version `A` has created the tables and the fence row.
async fn none_starves<A, B, C>(locks: &str, database: &str, needed: [u32; 3]) -> Outcome
where
    A: Service + Application,
    B: Service + Application,
    C: Service + Application,
{
    let setup = counter::<A>(locks, database).await?;
    setup.count(FairLockAndFence, "one").await?;
    let a = A::open(locks, database, 4).await?;
    let b = B::open(locks, database, 4).await?;
    let c = C::open(locks, database, 4).await?;
    let commits =
        compete(&[(type_name::<A>(), &a), (type_name::<B>(), &b), (type_name::<C>(), &c)], needed).await?;
    assert_eq!(setup.number("SELECT value FROM counter").await?, i64::from(1 + commits));
    Ok(())
}

/// Lets the named `services` compete for the path until each has its `needed` commits. Returns the total.
async fn compete(services: &[(&str, &dyn Application)], needed: [u32; 3]) -> Outcome<u32> {
    let commits = vec![Cell::new(0); services.len()];
    let is_taken = Cell::new(false);
    let keep_calling = async |caller: usize| {
        let service = caller % services.len();
        while commits.iter().zip(needed).any(|(commits, needed)| commits.get() < needed) {
            services[service].1.count_slowly(caller < services.len(), &is_taken).await?;
            commits[service].update(|commits| commits + 1);
        }
        Outcome::Ok(())
    };
    let callers = try_join_all((0..CALLERS_PER_SERVICE * services.len()).map(keep_calling));
    let finished = tokio::time::timeout(SOON, callers).await;
    let summary: Vec<_> =
        services.iter().zip(&commits).map(|((name, _), commits)| (name, commits.get())).collect();
    println!("commits of each service: {summary:?}");
    finished.map_err(|_| format!("a service starves; the services committed {summary:?}"))??;
    Ok(commits.iter().map(Cell::get).sum())
}

trait Application {
    /// Increments the counter in a transaction of the application, which sets `is_taken` from its lock until
    /// just before its COMMIT. A version without `until_commit` always `joins` the transaction.
    fn count_slowly<'a>(&'a self, joins: bool, is_taken: &'a Cell<bool>) -> LocalBoxFuture<'a, Outcome>;
}

macro_rules! application {
    // This release has no `until_commit`.
    (v16f22fa, $($rest:ident),*) => { application!(@define v16f22fa, $($rest),*); };
    ($($all:ident),*) => { application!(@define $($all),*, until_commit); };
    (@define $version:ident, $zklock:ident, $name:ident, $connection:ident $(, $until_commit:ident)?) => {
        const _: () = {
            #[$zklock::zk_lock(
                path = "/counted/one", timeout = "60s", locks = locks, transactional(pool = outer), crate = $zklock
            )]
            async fn join(
                locks: &$zklock::Locks,
                outer: &mut sqlx::$connection,
                #[tx] _tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                Ok(())
            }

            async fn lock(locks: &$zklock::Locks, _joins: bool, tx: &mut sqlx::$connection) -> Outcome {
                $(if !_joins {
                    return Ok(locks.mutex("/counted/one").timeout(SOON).$until_commit(tx).await.map(drop)?);
                })?
                Ok(join(locks, tx).await?)
            }

            impl Application for crate::versions::$version::$name {
                fn count_slowly<'a>(&'a self, joins: bool, is_taken: &'a Cell<bool>) -> LocalBoxFuture<'a, Outcome> {
                    Box::pin(async move {
                        let mut tx = self.pool.begin().await?;
                        lock(&self.locks, joins, &mut tx).await?;
                        assert!(!is_taken.replace(true), "two transactions have the path");
                        let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&mut *tx).await?;
                        tokio::time::sleep(WORK).await;
                        let write = sqlx::AssertSqlSafe(format!("UPDATE counter SET value = {}", value + 1));
                        sqlx::raw_sql(write).execute(&mut *tx).await?;
                        is_taken.set(false);
                        Ok(tx.commit().await?)
                    })
                }
            }
        };
    };
}

application!(new, zklock, OnPostgres, PgConnection);
application!(new, zklock, OnMariaDb, MySqlConnection);
linked_releases!(tests);
