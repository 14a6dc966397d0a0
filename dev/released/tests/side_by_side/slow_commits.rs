//! Old and new services lock one path in transactions that the application commits much later.
//!
//! The store considers the path free during such a transaction, and each version waits for the fence row
//! in its own way. No two transactions may overlap, and no service may starve.

use std::{cell::Cell, time::Duration};

use futures_util::future::{LocalBoxFuture, try_join_all};
use zklock::sqlx;

use crate::{
    support::{Outcome, SOON, chroot, mariadb, postgres},
    versions::{CountUnder::FairLockAndFence, Refused, Service, new, v16f22fa, v345a5cc, v8911db0},
};

/// How long a transaction stays open after its locked call. No version waits that long at its first attempt.
const WORK: Duration = Duration::from_millis(200);
const CALLERS_PER_SERVICE: usize = 2;
/// All callers keep the path busy until every service has committed this often.
const COMMITS: u32 = 4;

#[tokio::test]
async fn g09_no_version_starves_on_postgres() -> Outcome {
    let database = postgres().await?;
    all_mixes::<v16f22fa::OnPostgres, v8911db0::OnPostgres, v345a5cc::OnPostgres, new::OnPostgres>(
        &database, &database,
    )
    .await
}

#[tokio::test]
async fn g09_no_version_starves_on_mariadb() -> Outcome {
    let database = mariadb().await?;
    all_mixes::<v16f22fa::OnMariaDb, v8911db0::OnMariaDb, v345a5cc::OnMariaDb, new::OnMariaDb>(
        &database, &database,
    )
    .await
}

#[tokio::test]
async fn g09_no_version_starves_on_zookeeper() -> Outcome {
    let (locks, database) = (chroot().await?.url(), postgres().await?);
    all_mixes::<v16f22fa::OnPostgres, v8911db0::OnPostgres, v345a5cc::OnPostgres, new::OnPostgres>(
        &locks, &database,
    )
    .await
}

async fn all_mixes<Older, Old, Last, New>(locks: &str, database: &str) -> Outcome
where
    Older: Service + Application,
    Old: Service + Application,
    Last: Service + Application,
    New: Service + Application,
{
    let setup = crate::counting::counter::<Older>(locks, database).await?;
    setup.count(FairLockAndFence, "one").await?;
    let older = Older::open(locks, database, 4).await?;
    let old = Old::open(locks, database, 4).await?;
    let last = Last::open(locks, database, 4).await?;
    let new = [New::open(locks, database, 4).await?, New::open(locks, database, 4).await?];
    let mixes: [&[(&str, &dyn Application)]; 4] = [
        &[("345a5cc", &last), ("new", &new[0]), ("new", &new[1])],
        &[("8911db0", &old), ("new", &new[0]), ("new", &new[1])],
        &[("16f22fa", &older), ("new", &new[0]), ("new", &new[1])],
        &[("16f22fa", &older), ("8911db0", &old), ("new", &new[0])],
    ];
    let mut total = 1;
    // On InnoDB, a waiter of 8911db0 can keep the fence row while 16f22fa has the grant. Today's code has no
    // part in that deadlock.
    let mixes = if database.starts_with("mysql:") { &mixes[..3] } else { &mixes };
    for services in mixes {
        total += compete(services).await?;
        assert_eq!(setup.number("SELECT value FROM counter").await?, i64::from(total));
    }
    Ok(())
}

/// Lets the named `services` compete for the path, and returns how many transactions they have committed.
async fn compete(services: &[(&str, &dyn Application)]) -> Outcome<u32> {
    let commits = vec![Cell::new(0); services.len()];
    let is_taken = Cell::new(false);
    let keep_calling = async |caller: usize| {
        let service = caller % services.len();
        while commits.iter().any(|commits| commits.get() < COMMITS) {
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
    ($version:ident, $zklock:ident, $name:ident, $connection:ident $(, $until_commit:ident)?) => {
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

            impl Application for $version::$name {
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

application!(v16f22fa, zklock_16f22fa, OnPostgres, PgConnection);
application!(v16f22fa, zklock_16f22fa, OnMariaDb, MySqlConnection);
application!(v8911db0, zklock_8911db0, OnPostgres, PgConnection, until_commit);
application!(v8911db0, zklock_8911db0, OnMariaDb, MySqlConnection, until_commit);
application!(v345a5cc, zklock_345a5cc, OnPostgres, PgConnection, until_commit);
application!(v345a5cc, zklock_345a5cc, OnMariaDb, MySqlConnection, until_commit);
application!(new, zklock, OnPostgres, PgConnection, until_commit);
application!(new, zklock, OnMariaDb, MySqlConnection, until_commit);
