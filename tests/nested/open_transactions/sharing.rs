//! Readers and permit holders beside other open transactions.

use std::time::Duration;

use tokio::{sync::Notify, time::sleep};
use zklock::{Error, Locks, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, Pause, Problem, pause, queued,
    shop::stock::{change, changes, settle},
    soon,
};

use super::{Connection, Shop, transaction::in_transaction};

#[zk_lock(path = "/shelves/{name}", locks = locks, read, transactional(unfenced))]
async fn read(locks: &Locks, name: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    count(tx).await
}

#[zk_lock(path = "/shelves/{name}", locks = locks, read, transactional(unfenced))]
async fn read_joined(locks: &Locks, name: &str, #[tx(join)] tx: &mut Connection) -> Result<i64, Problem> {
    count(tx).await
}

#[zk_lock(path = "/shelves/{name}", locks = locks, read, until_commit = tx)]
async fn read_borrowed(locks: &Locks, name: &str, tx: &mut Connection) -> Result<i64, Problem> {
    count(tx).await
}

async fn count(tx: &mut Connection) -> Result<i64, Problem> {
    Ok(sqlx::query_scalar("SELECT count(*) FROM changes").fetch_one(tx).await?)
}

#[tokio::test]
async fn g04_a_reader_waits_for_the_commit_of_a_writer_that_has_returned() -> Outcome {
    let shop = Shop::in_memory().await?;
    shop.run("CREATE TABLE changes (amount integer)").await?;
    let locks = &shop.locks;
    assert_eq!(read(locks, "a").await?, 0, "a reader needs no fence table");

    // On SQLite, the transaction around an inner reader cannot begin beside the writer.
    let forms = if shop.url.starts_with("sqlite") { &["own"][..] } else { &["own", "joined", "borrowed"] };
    for &name in forms {
        let path = format!("/shelves/{name}");
        let before = changes(&shop).await?;
        let has_returned = Notify::new();

        let writer = in_transaction(locks, async |tx| {
            locks.write(&*path).transaction_on(tx, change).await?;
            has_returned.notify_one();
            queued(locks, &path, 2).await
        });
        let reader = async {
            has_returned.notified().await;
            Outcome::Ok(match name {
                "own" => read(locks, name).await?,
                "joined" => in_transaction(locks, async |tx| read_joined(locks, name, tx).await).await?,
                _ => in_transaction(locks, async |tx| read_borrowed(locks, name, tx).await).await?,
            })
        };

        let (seen, ()) = soon("both calls", Box::pin(async { tokio::try_join!(reader, writer) })).await?;
        assert_eq!(seen, before + 1, "{path}");
    }
    Ok(())
}

/// Fails after the pause if there is one. Otherwise returns how much of its `timeout` the body has got.
async fn export(locks: &Locks, here: Option<Pause>) -> Result<Duration, Problem> {
    if let Some(here) = here {
        here.here().await;
        return Err(Problem::Own("the first attempt fails"));
    }
    Ok(locks
        .snapshot()
        .held
        .iter()
        .filter_map(|held| held.remaining)
        .min()
        .ok_or(Error::for_test("closed"))?)
}

#[zk_lock(path = "/exports", permits = 3, timeout = limit, locks = locks, transactional(unfenced), once(name = "under_permit", key = "{key}", skip(locks, limit, here)))]
async fn under_permit(
    locks: &Locks,
    key: u64,
    limit: Duration,
    here: Option<Pause>,
    #[tx] _tx: &mut Connection,
) -> Result<Duration, Problem> {
    export(locks, here).await
}

#[tokio::test]
async fn g13_the_wait_for_a_key_leaves_the_body_its_whole_timeout() -> Outcome {
    const FIRST_ATTEMPT: Duration = Duration::from_secs(8);
    let ask = async |form: &str, limit: Duration| {
        let shop = Shop::with_stock(4).await?;
        settle(&shop, ["/tables".to_owned()].into_iter(), "tables").await?;
        let call = async |path, limit, here| {
            let keyed = shop.locks.mutex(path).timeout(limit).once("export", "key");
            let body = async |here| export(&shop.locks, here).await;
            match form {
                "permit" => under_permit(&shop.locks, 1, limit, here).await,
                "mutex" => keyed.run(&shop.pool, async |_: &mut Connection| body(here).await).await,
                _ => {
                    let join = async |tx: &mut Connection| {
                        keyed.run(tx, async |_: &mut Connection| body(here).await).await
                    };
                    in_transaction(&shop.locks, join).await
                }
            }
        };
        let (here, mut paused) = pause();
        let repeat = async {
            paused.reached().await?;
            let fail_later = async {
                sleep(FIRST_ATTEMPT).await;
                paused.go_on();
            };
            Outcome::Ok(tokio::join!(Box::pin(call("/second", limit, None)), fail_later).0?)
        };
        let (first, left) =
            tokio::join!(Box::pin(call("/first", Duration::from_hours(1), Some(here))), repeat);
        assert!(matches!(first, Err(Problem::Own(_))), "{form}: {first:?}");
        let left = left.map_err(|error| format!("{form}: {error}"))?;
        assert!(
            left + FIRST_ATTEMPT / 2 > limit && left <= limit,
            "{form}: the body got {left:?} of {limit:?}"
        );
        Outcome::Ok(())
    };
    let [short, long] = [6, 60].map(Duration::from_secs);
    let cases = [("permit", long), ("permit", short), ("mutex", long), ("mutex", short), ("joined", long)];
    futures_util::future::try_join_all(cases.map(|(form, limit)| ask(form, limit))).await.map(drop)
}
