use zklock::sqlx::pool::PoolOptions;
use zklock_fixtures::{Outcome, Problem};
use zklock_testkit::{Proxy, Request};

use super::{
    Connection, Database,
    site::{Site, paths},
};

#[tokio::test]
async fn the_longest_list_is_fenced_in_a_few_round_trips() -> Outcome {
    let site = Site::in_memory().await?;
    site.settle(paths(1), "creates the tables").await?;
    let proxy = Proxy::start(&site.url).await?;
    let pool = PoolOptions::<Database>::new().connect(&proxy.url(&site.url)).await?;
    let body = async |_: &mut Connection| Ok::<_, Problem>(());

    let requests = proxy.count(Request::from("zklock_fence"));
    site.locks.all(paths(1000)).once("settle", "own").run(&pool, body).await?;
    assert!(requests.seen() < 30, "{} requests", requests.seen());

    site.run("DELETE FROM zklock_fence WHERE path LIKE '/accounts/%'").await?;
    let requests = proxy.count(Request::from("zklock_fence"));
    let mut outer = pool.begin().await?;
    site.locks.all(paths(1000)).once("settle", "joined").run(&mut outer, body).await?;
    assert!(requests.seen() < 40, "{} requests in a joined call", requests.seen());
    Ok(outer.commit().await?)
}
