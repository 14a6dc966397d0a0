//! Cancels a list of paths at every point at which a caller can drop it.

use std::time::Duration;

use zklock_fixtures::{DropAt, Outcome, Random, World, lists::wait_until_free, poll_times, until};

zklock_fixtures::on_every_store! {
    g08_a_list_dropped_at_any_poll_leaves_nothing
}

async fn g08_a_list_dropped_at_any_poll_leaves_nothing(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let mut random = Random::new();
    for drop_at in [DropAt::Once, DropAt::Wake] {
        for polls in 0..12 {
            let held = if random.below(2) == 0 { Some(others.mutex("/b").acquire().await?) } else { None };
            let wait = Duration::from_millis(random.below(30));
            let call = locks.all(["/a", "/b", "/c"]).wait(wait).acquire();
            if let Some(Ok(guard)) = poll_times(polls, drop_at, call).await {
                guard.release().await?;
            }
            drop(held);
            wait_until_free(&others).await?;
        }
    }
    until("an empty snapshot", async || locks.snapshot().held.is_empty()).await
}
