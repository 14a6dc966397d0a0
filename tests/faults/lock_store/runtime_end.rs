//! A runtime ends during or after an outage of its store.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::{runtime::Builder, time::timeout};
use zklock_fixtures::{
    Outcome, World, queued,
    runtime_end::{LIMIT, PATH, Scene, end, runtimes},
};
use zklock_testkit::Direction;

#[test]
fn g13_a_new_runtime_does_not_renew_the_limit_of_an_ending_one() -> Outcome {
    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let [_, runtime] = runtimes()?;
    let mut guards = Vec::new();
    for number in 0..5 {
        guards.push(runtime.block_on(locks.mutex(format!("/orders/{number}")).acquire())?);
    }

    scene.proxy.black_hole(Direction::ToServer);
    let handle = runtime.handle().clone();
    let start = Instant::now();
    drop(guards.pop());
    drop(runtime);

    // Each thread stands for a blocking task that ends late, just after another runtime has begun to use the locks.
    for guard in guards {
        let [other, _] = runtimes()?;
        let call = async { timeout(Duration::ZERO, locks.mutex(PATH).acquire()).await };
        assert!(other.block_on(call).is_err());
        let handle = handle.clone();
        let late = thread::spawn(move || {
            let _entered = handle.enter();
            drop(guard);
        });
        late.join().map_err(|_| "the thread has panicked")?;
        other.shutdown_background();
    }
    assert!((LIMIT..4 * LIMIT).contains(&start.elapsed()), "the waits took {:?}", start.elapsed());
    Ok(())
}

#[test]
fn g13_a_silent_server_delays_the_end_once_for_all_locks_even_with_paused_time() -> Outcome {
    const COUNT: u32 = 10;

    let scene = Scene::new(World::postgres())?;
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build()?;
    let mut guards = Vec::new();
    for number in 0..COUNT {
        let locks = scene.runtime.block_on(scene.connect())?;
        guards.push(runtime.block_on(locks.mutex(format!("/orders/{number}")).acquire())?);
    }

    scene.proxy.black_hole(Direction::ToServer);
    runtime.block_on(async { drop(guards) });
    let waited = end(runtime);
    assert!((LIMIT..LIMIT * COUNT).contains(&waited), "the runtime ended after {waited:?}");
    Ok(())
}

#[test]
fn the_end_does_not_wait_for_a_silent_server_if_no_release_is_pending() -> Outcome {
    let scene = Scene::new(World::postgres())?;

    // A wait would delay every attempt, whereas a busy machine delays only some.
    for attempt in 0..5 {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let locks = scene.connect().await?;
            locks.mutex(format!("/orders/{attempt}")).acquire().await?.release().await?;
            scene.proxy.black_hole(Direction::ToServer);
            Outcome::Ok(())
        })?;

        if end(runtime) < LIMIT {
            return Ok(());
        }
        scene.proxy.let_through();
    }
    Err("the runtime has waited five times".into())
}

#[test]
fn an_outage_does_not_delay_each_runtime_that_has_held_no_lock() -> Outcome {
    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    scene.stall(&locks)?;

    // A wait would delay every attempt, whereas a busy machine delays only some.
    for _ in 0..5 {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let call = async { timeout(Duration::from_millis(10), locks.mutex(PATH).acquire()).await };
        assert!(runtime.block_on(call).is_err());

        if end(runtime) < LIMIT {
            return Ok(());
        }
    }
    Err("five runtimes in a row have waited".into())
}

#[test]
fn g05_the_end_waits_for_a_guard_again_after_an_outage() -> Outcome {
    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let [runtime, _] = runtimes()?;
    let guard = runtime.block_on(locks.mutex(PATH).timeout(None).acquire())?;
    scene.stall(&locks)?;
    scene.recover(&locks);

    scene.release_slowly(guard);
    scene.end_and_expect_entries(runtime, 0)
}

#[test]
fn g08_the_end_waits_for_a_waiter_again_after_an_outage() -> Outcome {
    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let _holder = scene.runtime.block_on(scene.observer.mutex(PATH).timeout(None).acquire())?;
    scene.stall(&locks)?;
    scene.recover(&locks);

    let [runtime, _] = runtimes()?;
    runtime.spawn(locks.mutex(PATH).acquire());
    runtime.block_on(queued(&scene.observer, PATH, 2))?;
    scene.proxy.delay(Duration::from_millis(50), Direction::ToServer);
    scene.end_and_expect_entries(runtime, 1)
}
