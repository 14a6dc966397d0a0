//! The life of a note in the store.

use std::time::Duration;

use zklock::{
    Error,
    sqlx::{self, Connection, MySqlConnection, PgConnection, SqliteConnection},
};
use zklock_fixtures::{Outcome, World, log, soon, store::running_redis, until};
use zklock_testkit::ZooKeeper;

use super::{lock_inside, processes};

/// A `wait` in which a call searches for a cycle several times.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(1);

/// Waits until the store has `count` notes for the path `/held`.
async fn expect_notes(world: &World, count: usize) -> Outcome {
    until(&format!("{count} notes"), async || count_notes(world).await.is_ok_and(|found| found == count))
        .await
}

/// Asks the server directly, because zklock shows no notes.
async fn count_notes(world: &World) -> Outcome<usize> {
    const ROWS: &str = "SELECT 1 FROM zklock_line WHERE path = '/held {waits}'";

    if let Some(chroot) = world.chroot() {
        let nodes = ZooKeeper::shared().await?.children(&format!("{}/held {{waits}}", chroot.path())).await?;
        return Ok(nodes.iter().filter(|node| node.contains("-lock-")).count());
    }

    let url = world.url();
    let rows = sqlx::raw_sql(ROWS);
    Ok(match url.split_once(':').unwrap().0 {
        "redis" => {
            let mut connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
            let mut command = redis::cmd("ZLEXCOUNT");
            command.arg(("zklock:line", "[/held {waits}\x01", "(/held {waits}\x02"));
            command.query_async(&mut connection).await?
        }
        "sqlite" => {
            rows.fetch_all(&mut SqliteConnection::connect(&format!("{url}-locks")).await?).await?.len()
        }
        "postgres" => rows.fetch_all(&mut PgConnection::connect(&url).await?).await?.len(),
        _ => rows.fetch_all(&mut MySqlConnection::connect(&url).await?).await?.len(),
    })
}

async fn a_note_is_hidden_and_ends_with_its_wait(world: World) -> Outcome {
    let [holder, waiter] = processes(&world).await?;
    let outer = waiter.mutex("/held").acquire().await?;

    for ending in ["grant", "drop", "close"] {
        let wanted = holder.mutex("/wanted").acquire().await?;
        let mut call = Box::pin(outer.run(waiter.mutex("/wanted").acquire()));
        tokio::select! {
            result = &mut call => panic!("{result:?}"),
            noted = expect_notes(&world, 1) => noted?,
        }

        let page = holder.admin().list("/", None, 2).await?;
        assert_eq!(page.locks.iter().map(|lock| &*lock.path).collect::<Vec<_>>(), ["/held", "/wanted"]);
        assert!(holder.admin().list("/held ", None, 1).await?.locks.is_empty());
        assert_eq!(holder.admin().show("/held").await?.waiting, 0);
        assert!(matches!(holder.mutex("/held {waits}").acquire().await, Err(Error::InvalidPath { .. })));

        let snapshot = waiter.snapshot();
        assert_eq!((snapshot.held.len(), snapshot.waiting.len()), (1, 1), "{snapshot:?}");

        match ending {
            "grant" => {
                drop(wanted);
                soon("the grant", call).await??.release().await?;
            }
            "drop" => drop(call),
            _ => assert!(
                soon("the close", async { tokio::join!(waiter.close(), call) }).await.1.flatten().is_err()
            ),
        }
        expect_notes(&world, 0).await?;
    }
    Ok(())
}

async fn g10_a_chain_behind_a_slow_holder_is_no_deadlock(world: World) -> Outcome {
    let [slow, second, third] = processes(&world).await?;
    let wanted = slow.mutex("/wanted").acquire().await?;
    let middle = tokio::spawn(lock_inside(second.mutex("/held").acquire().await?, second.mutex("/wanted")));
    expect_notes(&world, 1).await?;

    let outer = third.mutex("/outer").acquire().await?;
    let last = lock_inside(outer, third.mutex("/held").wait(SEVERAL_ROUNDS)).await;
    assert!(matches!(last, Err(Error::Busy { .. })), "{last:?}");

    drop(wanted);
    Ok(soon("the grant", middle).await??)
}

/// The note stays, as it does after a killed process has lost a transaction lock.
async fn g10_the_note_of_an_earlier_holder_is_no_deadlock(world: World) -> Outcome {
    let [earlier, later, waiter] = processes(&world).await?;
    let outer = waiter.mutex("/wanted").acquire().await?;
    let mut unpolled =
        Box::pin(lock_inside(earlier.mutex("/held").acquire().await?, earlier.mutex("/wanted")));
    tokio::select! {
        result = &mut unpolled => panic!("{result:?}"),
        noted = expect_notes(&world, 1) => noted?,
    }

    let admin = later.admin();
    assert!(admin.break_lock(&admin.show("/held").await?.holders[0]).await?);
    let _held = soon("the broken lock", later.mutex("/held").acquire()).await?;

    let result = lock_inside(outer, waiter.mutex("/held").wait(SEVERAL_ROUNDS)).await;
    assert!(matches!(result, Err(Error::Busy { .. })), "{result:?}");
    expect_notes(&world, 1).await
}

/// Runs the cases on a single Redis server, whose keys `count_notes` knows.
macro_rules! on_readable_stores {
    ($($case:ident)+) => {
        zklock_fixtures::on_every_store! { @store sqlite $($case)+ }
        zklock_fixtures::on_every_store! { @store mariadb $($case)+ }
        zklock_fixtures::on_every_store! { @store postgres $($case)+ }
        zklock_fixtures::on_every_store! { @store zookeeper $($case)+ }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn notes_work_on_redis() -> Outcome {
            $(
                let server = running_redis(&[]).await?;
                Box::pin($case(World::at(server.url()))).await?;
            )+
            Ok(())
        }
    };
}

on_readable_stores! {
    a_note_is_hidden_and_ends_with_its_wait
    g10_a_chain_behind_a_slow_holder_is_no_deadlock
    g10_the_note_of_an_earlier_holder_is_no_deadlock
}

#[tokio::test]
async fn g10_without_the_right_to_create_notes_a_cycle_ends_with_a_wait() -> Outcome {
    log::start();
    let world = World::zookeeper().await?;
    let server = ZooKeeper::shared().await?;
    let directory = format!("{}/unwritable", world.chroot().unwrap().path());
    let [one, other] = processes(&world).await?;
    for node in ["", "/a", "/b"] {
        server.create_node(&format!("{directory}{node}"), b"").await?;
    }
    server.set_permissions(&directory, "r").await?;

    let a = one.mutex("/unwritable/a").acquire().await?;
    let b = other.mutex("/unwritable/b").acquire().await?;
    let impatient = lock_inside(a, one.mutex("/unwritable/b").wait(SEVERAL_ROUNDS));
    let patient = lock_inside(b, other.mutex("/unwritable/a"));
    let results = soon("the end of the deadlock", async { tokio::join!(impatient, patient) }).await;

    assert!(matches!(results, (Err(Error::Busy { .. }), Ok(()))), "{results:?}");
    assert_eq!(log::lines_with(&["unwritable", "{waits}"]), [""; 0]);
    Ok(())
}
