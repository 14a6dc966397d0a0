//! The end of a runtime waits for pending releases, so that a program without `close` leaves no lock taken.

use std::{sync::mpsc, thread, time::Duration};

use tokio::runtime::{Handle, Runtime};
use zklock_fixtures::{
    Outcome, PATIENCE, World, queued,
    runtime_end::{LIMIT, PATH, Scene, end, runtimes},
    with_long_limits,
};
use zklock_testkit::Direction;

macro_rules! on_each_server {
    ($($store:ident),+) => {$(
        mod $store {
            use super::{Outcome, Scene, World};

            #[test]
            fn g05_a_program_that_drops_its_locks_leaves_the_path_free() -> Outcome {
                super::drop_the_locks(&Scene::new(World::$store())?)
            }

            #[test]
            fn g05_a_program_that_keeps_its_locks_leaves_the_path_free() -> Outcome {
                super::keep_the_locks(&Scene::new(World::$store())?)
            }

            #[test]
            fn g05_a_guard_in_an_unfinished_task_is_released() -> Outcome {
                super::leave_guards_in_tasks(&Scene::new(World::$store())?)
            }

            #[test]
            fn g05_releases_on_another_runtime_do_not_end_the_wait() -> Outcome {
                super::end_beside_another_runtime(&Scene::new(World::$store())?)
            }
        }
    )+};
}
on_each_server!(postgres, mariadb, redis, zookeeper);

fn drop_the_locks(scene: &Scene) -> Outcome {
    for runtime in runtimes()? {
        runtime.block_on(async {
            let locks = scene.connect().await?;
            scene.release_slowly(locks.mutex(PATH).acquire().await?);
            Outcome::Ok(())
        })?;
        scene.end_and_expect_entries(runtime, 0)?;
    }
    Ok(())
}

/// The `Locks` outlives each runtime, as an installed one does, and has connected on none of them.
fn keep_the_locks(scene: &Scene) -> Outcome {
    let locks = scene.runtime.block_on(scene.connect())?;
    for runtime in runtimes()? {
        let guard = runtime.block_on(locks.mutex(PATH).acquire())?;
        scene.release_slowly(guard);
        scene.end_and_expect_entries(runtime, 0)?;
    }
    Ok(())
}

/// Tokio spreads the tasks over several lists, so it drops some of these guards after zklock's own task.
fn leave_guards_in_tasks(scene: &Scene) -> Outcome {
    let locks = scene.runtime.block_on(scene.connect())?;
    for runtime in runtimes()? {
        for _ in 0..4 {
            let guard = runtime.block_on(locks.read(PATH).acquire())?;
            runtime.spawn(async move {
                let _guard = guard;
                std::future::pending::<()>().await;
            });
        }
        scene.proxy.delay(Duration::from_millis(50), Direction::ToServer);
        scene.end_and_expect_entries(runtime, 0)?;
    }
    Ok(())
}

/// Another runtime keeps raising the number of pending releases while the first one ends.
fn end_beside_another_runtime(scene: &Scene) -> Outcome {
    let locks = scene.runtime.block_on(scene.connect())?;
    let [runtime, other] = runtimes()?;
    let guard = runtime.block_on(locks.mutex(PATH).acquire())?;
    let mut others = Vec::new();
    for number in 0..20 {
        others.push(other.block_on(locks.mutex(format!("/orders/{number}")).acquire())?);
    }

    scene.release_slowly(guard);
    other.spawn(async move {
        for guard in others {
            tokio::time::sleep(Duration::from_millis(5)).await;
            drop(guard);
        }
    });
    scene.end_and_expect_entries(runtime, 0)
}

/// One round trip for each guard would take a multiple of the limit.
#[test]
fn g05_the_guards_of_many_unfinished_tasks_are_released_together() -> Outcome {
    let scene = Scene::new(World::redis())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let leaves_path_free = |runtime: Runtime| {
        for _ in 0..200 {
            let guard = runtime.block_on(locks.read(PATH).acquire())?;
            runtime.spawn(async move {
                let _guard = guard;
                std::future::pending::<()>().await;
            });
        }

        scene.proxy.delay(Duration::from_millis(100), Direction::ToServer);
        drop(runtime);
        let is_free = scene.runtime.block_on(scene.observer.inspect(PATH))?.is_empty();
        scene.proxy.delay(Duration::ZERO, Direction::ToServer);
        Outcome::Ok(is_free)
    };

    // Separate waits would spoil every attempt, whereas a busy machine spoils only some.
    for _ in 0..3 {
        let [current_thread, multi_thread] = runtimes()?;
        if leaves_path_free(current_thread)? && leaves_path_free(multi_thread)? {
            return Ok(());
        }
    }
    Err("three runtimes have left locks taken".into())
}

#[test]
fn g05_a_guard_that_a_blocking_task_drops_late_in_the_shutdown_is_released() -> Outcome {
    const WORK: Duration = Duration::from_millis(1500);

    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let [_, runtime] = runtimes()?;
    let early = runtime.block_on(locks.mutex("/orders/1").acquire())?;
    let late = runtime.block_on(locks.mutex(PATH).timeout(None).acquire())?;

    // The blocking task begins its work once the shutdown has dropped the sender and has waited for `early`.
    let (sender, shutdown) = mpsc::sync_channel(0);
    runtime.spawn_blocking(move || {
        shutdown.iter().for_each(drop);
        while locks.snapshot().deletes.pending > 0 {
            thread::sleep(Duration::from_millis(1));
        }
        thread::sleep(WORK);
        drop(late);
    });
    sender.send(())?;
    runtime.spawn(async move {
        let _sender = sender;
        std::future::pending::<()>().await;
    });

    scene.release_slowly(early);
    let waited = end(runtime);
    let entries = scene.runtime.block_on(scene.observer.inspect(PATH))?;
    // On a slow machine, the two releases may need more time than the runtime waits.
    assert!(entries.is_empty() || waited >= WORK + LIMIT, "after {waited:?}, the queue was {entries:#?}");
    Ok(())
}

#[test]
fn g08_a_waiter_in_an_unfinished_task_leaves_the_queue() -> Outcome {
    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let _holder = scene.runtime.block_on(scene.observer.mutex(PATH).timeout(None).acquire())?;

    for runtime in runtimes()? {
        runtime.spawn(locks.mutex(PATH).acquire());
        runtime.block_on(queued(&scene.observer, PATH, 2))?;
        scene.proxy.delay(Duration::from_millis(50), Direction::ToServer);
        scene.end_and_expect_entries(runtime, 1)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_closed_locks_leaves_no_task_on_the_runtime() -> Outcome {
    let world = World::postgres().await?;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let tasks_before = tasks();

    // Without a wait in `close`, the task outlives only some of the attempts.
    for _ in 0..20 {
        let locks = with_long_limits(&world.url()).await?;
        drop(locks.mutex(PATH).acquire().await?);
        locks.close().await;
        assert!(tasks() <= tasks_before);
    }
    Ok(())
}

#[test]
fn close_returns_on_a_runtime_that_does_not_run_its_tasks() -> Outcome {
    let scene = Scene::new(World::postgres())?;
    let locks = scene.runtime.block_on(scene.connect())?;
    let [runtime, _] = runtimes()?;
    runtime.block_on(async { locks.mutex(PATH).acquire().await.map(drop) })?;

    // `Handle::block_on` runs no task of a `current_thread` runtime.
    let handle = runtime.handle().clone();
    let (sender, closed) = mpsc::channel();
    thread::spawn(move || {
        handle.block_on(locks.close());
        sender.send(())
    });
    Ok(closed.recv_timeout(PATIENCE)?)
}
