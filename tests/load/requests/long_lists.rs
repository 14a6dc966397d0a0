//! A long list is fenced in bulk, instead of with a request for each path.

use zklock::{
    Locks,
    sqlx::{self, Pool, pool::PoolOptions},
};
use zklock_fixtures::{
    Outcome, Problem,
    shop::stock::{paths, settle},
};
use zklock_testkit::Proxy;

use super::{Connection, Database, Shop, TIMEOUTS};

/// The further requests that are allowed for each timeout in the check of the fence rows.
///
/// MariaDB limits the whole statement that checks a row, so a busy server can time out on a free row.
/// The call then checks that row alone, and sends the remaining rows again. If the row times out twice,
/// the call takes it for locked, and checks the whole list again.
const REQUESTS_PER_TIMEOUT: u64 = 7;

#[tokio::test]
async fn the_longest_list_is_fenced_in_a_few_round_trips() -> Outcome {
    let shop = Shop::in_memory().await?;
    settle(&shop, paths(1), "creates the tables").await?;
    let proxy = Proxy::start(&shop.url).await?;
    // The server counts the timeouts of each connection separately.
    let pool = PoolOptions::<Database>::new().max_connections(1).connect(&proxy.url(&shop.url)).await?;
    let body = async |_: &mut Connection| Ok::<_, Problem>(());
    let call = |count, key: &str| shop.locks.all(paths(count)).once("settle through the proxy", key);
    // The first call on a pool examines its tables, which has nothing to do with the length of a list.
    call(1, "first").run(&pool, body).await?;

    let requests = proxy.count("zklock_fence");
    call(1000, "own").run(&pool, body).await?;
    let (seen, own) = (requests.seen(), timeouts(&pool).await?);
    // PostgreSQL needs 11 requests. A slow start is repeated up to three times, which adds 5 each time.
    assert!(seen < 30 + own * REQUESTS_PER_TIMEOUT, "{seen} requests, {own} timeouts");

    shop.run("DELETE FROM zklock_fence WHERE path LIKE '/accounts/%'").await?;
    let requests = proxy.count("zklock_fence");
    Box::pin(join_with_longest_list(&shop.locks, &pool)).await?;
    let (seen, joined) = (requests.seen(), timeouts(&pool).await? - own);
    assert!(seen < 40 + joined * REQUESTS_PER_TIMEOUT, "{seen} requests, {joined} timeouts in a joined call");
    Ok(())
}

#[zklock::transactional(isolation = "read committed", locks = locks, pool = pool)]
async fn join_with_longest_list(
    locks: &Locks,
    pool: &Pool<Database>,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    let call = locks.all(paths(1000)).once("settle in a joined call", "key");
    call.run(tx, async |_: &mut Connection| Ok(())).await
}

async fn timeouts(pool: &Pool<Database>) -> Outcome<u64> {
    Ok(sqlx::query_scalar::<_, i64>(TIMEOUTS).fetch_one(pool).await?.try_into()?)
}
