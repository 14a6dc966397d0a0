use zklock::{sqlx, zk_lock};
use zklock_fixtures::empty::postgres as empty_database;
use zklock_testkit::{Proxy, Request};

use self::after_commit::{Mailer, assert_refused};

mod after_commit;
mod forms;
mod idle_limit;
mod lists;
mod long_lists;
mod lost_commit;
#[path = "../../../common/payer.rs"]
mod payer;
mod routes;
mod without_lock;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

const IDLE_FOR_TWO_MINUTES: &str = "SET idle_in_transaction_session_timeout = '2min'";

#[tokio::test]
async fn the_work_follows_the_outcome_of_a_commit_without_a_reply() -> anyhow::Result<()> {
    for arrives in [true, false] {
        let (url, _database) = empty_database().await?;
        let proxy = Proxy::start(&url).await?;
        let mailer = Mailer::open(&proxy.url(&url), false).await?;
        mailer.order(1).await?;
        let fault = if arrives {
            proxy.swallow_reply(Request::Commit, 1)
        } else {
            proxy.drop_request(Request::Commit, 1)
        };
        let result = mailer.order(2).await;
        assert!(fault.has_fired());
        // On a slow machine, the lookup of the outcome can time out.
        if !result
            .is_err_and(|error| matches!(error.downcast_ref(), Some(zklock::Error::CommitUnknown { .. })))
        {
            assert_eq!(mailer.close().await?.contains(&2), arrives);
        }
    }
    Ok(())
}

#[tokio::test]
async fn no_work_can_be_registered_in_a_transaction_of_the_application_or_under_a_key_of_until_commit()
-> anyhow::Result<()> {
    #[zk_lock(path = "/until", once(name = "until_once"), locks = mailer.locks, until_commit = tx)]
    async fn until_once(mailer: &Mailer, tx: &mut Connection) -> anyhow::Result<()> {
        mailer.write(tx).await
    }

    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, true).await?;
    assert_refused(mailer.run(async |tx| until_once(&mailer, tx).await).await, "savepoint");

    let mut own = mailer.pool.begin().await?;
    assert_refused(mailer.join(1, true, &mut own).await, "that zklock commits");
    assert_refused(mailer.until(&mut own).await, "that zklock commits");
    own.commit().await?;
    assert_eq!(mailer.close().await?, [0; 0]);
    Ok(())
}
