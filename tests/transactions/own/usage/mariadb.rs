use zklock::{Error, sqlx};
use zklock_fixtures::{Outcome, Problem, empty::mariadb as empty_database};

use self::stock::{open_in_memory, paths, settle};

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

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

const IDLE_FOR_TWO_MINUTES: &str = "SET idle_transaction_timeout = 120";

#[tokio::test]
async fn g12_a_long_list_that_joins_cannot_read_from_a_stale_snapshot() -> Outcome {
    let shop = open_in_memory().await?;
    settle(&shop, paths(20), "creates the rows").await?;
    let mut outer = shop.pool.begin().await?;
    sqlx::query("SELECT COUNT(*) FROM zklock_once").execute(&mut *outer).await?;
    settle(&shop, paths(20).skip(12).take(1), "commits after the snapshot").await?;

    // The first refusal must not hide the newer commit from the second call.
    for key in ["first", "second"] {
        let joined = shop.locks.all(paths(20)).once("settle joined", key);
        let refused = joined.run(&mut outer, async |_: &mut Connection| Ok::<_, Problem>(())).await;
        let Err(Problem::Lock(error @ Error::Database { .. })) = refused else { panic!("{refused:?}") };
        assert!(error.is_retryable() && error.to_string().contains("/accounts/0012"), "{error}");
    }
    Ok(outer.rollback().await?)
}
