//! A transaction without a lock loses its COMMIT or the reply. It has no fence row that could prove the outcome.

use zklock::{Locks, sqlx::Pool, transactional};
use zklock_fixtures::{
    Outcome, Problem, patient,
    shop::{ORDERS, Then, insert},
};
use zklock_testkit::{Proxy, Request, Rule};

use super::{
    Connection, Shop, empty_database,
    without_lock::{assert_fails, write},
};

#[tokio::test]
async fn g12_a_lost_commit_never_gives_a_false_result() -> Outcome {
    for arrives in [true, false] {
        let (shop, fault) = open(arrives).await?;
        let result = write(&shop.locks, 1, Then::Return).await;
        assert!(fault.has_fired());
        assert_eq!(shop.is_written(1).await?, arrives);

        match &result {
            Ok(()) => assert!(arrives),
            Err(Problem::Lock(error)) if !error.may_have_committed() => assert!(!arrives, "{error}"),
            Err(_) => assert!(!assert_fails(result, "commit unknown").is_retryable()),
        }
    }
    Ok(())
}

#[tokio::test]
async fn g14_retry_settles_a_lost_commit_through_the_key() -> Outcome {
    for arrives in [true, false] {
        let (shop, fault) = open(arrives).await?;
        // A second run after a commit would violate the primary key.
        assert_eq!(write_once(&shop.locks, 1).await?, 1);
        assert!(fault.has_fired());
        assert!(shop.is_written(1).await?);
    }
    Ok(())
}

#[transactional(locks = locks, retry = 3, once(name = "write", key = "{id}"))]
async fn write_once(locks: &Locks, id: i64, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert(tx, id).await?;
    Ok(id)
}

/// Opens a shop whose next COMMIT gets no reply, whether or not it `arrives` at the server.
async fn open(arrives: bool) -> Outcome<(Shop, Rule)> {
    let (url, _) = empty_database().await?;
    let proxy = Proxy::start(&url).await?;
    let pool = Pool::connect(&proxy.url(&url)).await?;
    let shop = Shop::at(&url, patient("memory:").pool(pool.clone()).await?, pool)?;
    shop.run(ORDERS).await?;
    write_once(&shop.locks, 0).await?;

    let fault = if arrives {
        proxy.swallow_reply(Request::Commit, 1)
    } else {
        proxy.drop_request(Request::Commit, 1)
    };
    Ok((Shop { proxy: Some(proxy), ..shop }, fault))
}
