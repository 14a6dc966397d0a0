//! What the detection costs a call whose lock is free.

use std::time::Duration;

use zklock_fixtures::{Outcome, World, until};
use zklock_testkit::{Direction, Op, Proxy};

use super::{at, lock_inside};

/// A call begins each note by reading the queue of a lock that it holds. This is a part of that query.
const INSPECTION: &str = "JOIN zklock_session s ON s.id = l.session WHERE l.path =";

async fn an_uncontended_inner_call_sends_no_further_request_to_a_slow_database(world: World) -> Outcome {
    let proxy = Proxy::start(world.url()).await?;
    let locks = at(&proxy.url(&world.url())).await?;
    let outer = locks.mutex("/outer").acquire().await?;
    let inspections = proxy.count(INSPECTION);

    proxy.delay(Duration::from_millis(250), Direction::ToClient);
    lock_inside(outer, locks.mutex("/inner")).await?;
    proxy.delay(Duration::ZERO, Direction::ToClient);

    // This request follows all earlier ones, and proves that the rule counts inspections.
    locks.inspect("/outer").await?;
    assert_eq!(inspections.seen(), 1);
    Ok(())
}

zklock_fixtures::on_every_store! { @store postgres an_uncontended_inner_call_sends_no_further_request_to_a_slow_database }
zklock_fixtures::on_every_store! { @store mariadb an_uncontended_inner_call_sends_no_further_request_to_a_slow_database }

/// On ZooKeeper, a call whose grant takes over 100 ms starts to read, so a slow machine may need several attempts.
#[tokio::test]
async fn an_uncontended_inner_call_reads_nothing_from_zookeeper() -> Outcome {
    let world = World::zookeeper().await?;
    let proxy = Proxy::start(world.url()).await?;
    let locks = at(&proxy.url(&world.url())).await?;
    let reads = [Op::Sync, Op::GetData].map(|op| proxy.count(op));
    let seen = || reads.iter().map(zklock_testkit::Rule::seen).sum::<u64>();

    let reads_nothing = async || {
        let before = seen();
        let outer = locks.mutex("/outer").acquire().await.unwrap();
        lock_inside(outer, locks.mutex("/inner")).await.unwrap();
        seen() == before
    };
    until("a call without a read", reads_nothing).await?;

    let before = seen();
    locks.inspect("/outer").await?;
    assert!(seen() > before, "the rules miss the reads of a note");
    Ok(())
}
