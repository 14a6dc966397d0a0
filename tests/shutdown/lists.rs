//! `close` with lists of paths.

use zklock::Error;
use zklock_fixtures::{Outcome, World, lists::wait_until_free, queued, soon};

zklock_fixtures::on_every_store! {
    closing_ends_holders_and_waiters_of_lists
}

async fn closing_ends_holders_and_waiters_of_lists(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let guard = locks.all(["/a", "/b"]).timeout(None).acquire().await?;
    let held = others.mutex("/d").timeout(None).acquire().await?;
    let waits = tokio::spawn(locks.all(["/c", "/d"]).wait(None).acquire());
    queued(&others, "/d", 2).await?;
    let body = guard.run(std::future::pending::<()>());
    let (ended, ()) =
        soon("the end", async { tokio::join!(async { body.await.map(drop) }, locks.close()) }).await;
    assert!(matches!(ended, Err(Error::Lost { .. })), "{ended:?}");
    assert!(matches!(waits.await?, Err(Error::Closed { .. })));
    drop(held);
    if world.is_shared_by_processes() { wait_until_free(&others).await } else { Ok(()) }
}
