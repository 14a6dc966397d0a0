//! Tests of locks in synchronous code. `stores` and `processes` run on every store.

#![allow(clippy::unwrap_used, reason = "a thread fails its test by panicking")]

mod processes;
mod reentry;
mod roles;
mod runtimes;
mod stores;
#[cfg(all(feature = "_all-tests", feature = "diesel-2"))]
mod with_diesel;

use std::{
    panic::resume_unwind,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use zklock::{Error, Lock};
use zklock_fixtures::{Outcome, World};

/// Runs `work` on `count` threads at once, and returns their results.
fn on_threads<T: Send>(count: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..count).map(|index| scope.spawn(move || work(index))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

/// Returns whether another thread finds `lock` taken.
fn is_busy(lock: &Lock) -> bool {
    let lock = lock.clone().timeout(None).wait(std::time::Duration::ZERO);
    // A slow server can take longer than a single attempt allows.
    let attempts = (0..30).flat_map(|_| on_threads(1, |_| kind(&lock.clone().run_blocking(|_| ()))));
    let answer = attempts.into_iter().find(|kind| *kind != "unavailable").unwrap();
    assert!(["ok", "busy"].contains(&answer), "{answer}");
    answer == "busy"
}

fn kind<T>(result: &Result<T, Error>) -> &'static str {
    result.as_ref().map_or_else(Error::kind, |_| "ok")
}

/// Adds one in a way that loses an update if another increment happens `meanwhile`.
fn increment(counter: &AtomicUsize, meanwhile: impl FnOnce()) {
    let before = counter.load(Ordering::SeqCst);
    meanwhile();
    counter.store(before + 1, Ordering::SeqCst);
}

/// Starts a store and runs `case` on it. The store gets a runtime of its own, because starting a server can block.
fn run(world: impl Future<Output = Outcome<World>>, case: fn(&World) -> Outcome) -> Outcome {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    case(&runtime.block_on(world)?)
}

macro_rules! cases {
    ($world:ident, with processes) => {
        cases!($world,
            processes::g01_eight_threads_in_two_processes_count_to_the_total
            processes::g05_a_program_that_exits_leaves_no_lock_behind
            #[cfg(target_os = "linux")]
            processes::waiting_threads_need_no_further_threads_or_connections
            stores::g07_a_body_whose_lock_is_broken_ends_with_lost
        );
    };
    ($world:ident, $($more:tt)*) => {
        cases!(@tests $world
            stores::g01_threads_and_tasks_exclude_each_other
            stores::g01_every_kind_of_lock_keeps_its_rivals_out
            stores::g05_the_lock_is_free_after_a_return_or_a_panic
            stores::g06_a_late_body_loses_its_lock_and_ends_with_overrun
            stores::a_period_outlasts_its_call
            stores::a_thousand_calls_finish_inside_one_task
            $($more)*
        );
    };
    (@tests $world:ident $($(#[$attribute:meta])? $module:ident::$case:ident)+) => {
        mod $world {
            $(#[test]
            $(#[$attribute])?
            fn $case() -> crate::Outcome {
                crate::run(crate::World::$world(), crate::$module::$case)
            })+
        }
    };
}

cases!(memory,);
cases!(sqlite, with processes);
#[cfg(feature = "_all-tests")]
cases!(mariadb, with processes);
#[cfg(feature = "_all-tests")]
cases!(postgres, with processes);
#[cfg(feature = "_all-tests")]
cases!(redis, with processes);
#[cfg(feature = "_all-tests")]
cases!(zookeeper, with processes);

#[cfg(feature = "_all-tests")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    Ok(zklock_testkit::MySql::repeat("mariadb::", &[]).await?)
}
