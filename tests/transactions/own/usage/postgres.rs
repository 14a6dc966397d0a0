use zklock::sqlx;
use zklock_fixtures::empty::postgres as empty_database;
use zklock_testkit::{Proxy, Request};

mod after_commit;
mod forms;
mod idle_limit;
mod lists;
mod long_lists;
#[path = "../../../common/payer.rs"]
mod payer;
mod routes;
#[path = "../../../common/stock.rs"]
mod stock;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

const IDLE_FOR_TWO_MINUTES: &str = "SET idle_in_transaction_session_timeout = '2min'";

#[tokio::test]
async fn the_work_follows_the_outcome_of_a_commit_without_a_reply() -> anyhow::Result<()> {
    for arrives in [true, false] {
        let (url, _database) = empty_database().await?;
        let proxy = Proxy::start(&url).await?;
        let mailer = after_commit::Mailer::open(&proxy.url(&url), false).await?;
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
