//! Calls on a path that their thread already holds.

use std::{
    sync::{Barrier, atomic::AtomicUsize, mpsc},
    thread,
    time::Duration,
};

use rayon::{ThreadPoolBuilder, prelude::*};
use zklock::{Error, Locks, blocking::wait, zk_lock};
use zklock_fixtures::{Outcome, SOON};

use crate::{increment, is_busy, kind, on_threads};

#[zk_lock(path = "/a", locks = locks, timeout = "none", blocking)]
fn plain<T>(locks: &Locks, body: impl FnOnce() -> T) -> Result<T, Error> {
    Ok(body())
}

#[zk_lock(path = "/a", locks = locks, timeout = "none", blocking(reentrant))]
fn reentrant<T>(locks: &Locks, body: impl FnOnce() -> T) -> Result<T, Error> {
    Ok(body())
}

#[zk_lock(path = "/a", locks = locks, timeout = "none")]
async fn awaited<T>(locks: &Locks, body: impl AsyncFnOnce() -> T) -> Result<T, Error> {
    Ok(body().await)
}

#[test]
fn g10_only_a_reentrant_call_reenters_the_lock_of_its_thread() -> Outcome {
    let locks = &Locks::memory();
    let _taken = wait(locks.mutex("/0").timeout(None).acquire())?;
    let check = || {
        let message = plain(locks, || ()).unwrap_err().to_string();
        assert!(
            message.contains("blocking(reentrant)") && message.contains("outside rayon's pool"),
            "{message}"
        );
        assert_eq!(kind(&locks.all(["/0", "/a"]).timeout(None).run_blocking(|_| ())), "config");
        assert_eq!(kind(&wait(awaited(locks, async || ()))), "config");
        assert_eq!(kind(&locks.mutex("/b").timeout(None).run_blocking(|_| plain(locks, || ()))?), "config");
        reentrant(locks, || reentrant(locks, || ()))??;
        assert!(is_busy(&locks.mutex("/a")));
        Ok::<_, Error>(())
    };
    plain(locks, check)??;
    reentrant(locks, check)??;
    Ok(wait(awaited(locks, async || check()))??)
}

#[test]
fn g10_async_calls_reenter_each_other_but_not_a_blocking_body() -> Outcome {
    let (locks, runtime) = (&Locks::memory(), tokio::runtime::Builder::new_current_thread().build()?);
    let nested = || runtime.block_on(awaited(locks, async || awaited(locks, async || ()).await))?;
    locks.mutex("/b").timeout(None).run_blocking(|_| nested())??;
    assert_eq!(kind(&plain(locks, nested)?), "config");
    Ok(())
}

#[test]
fn g10_a_deadlock_of_two_threads_is_detected() {
    let (locks, both_hold) = (Locks::memory(), Barrier::new(2));
    let mut kinds = on_threads(2, |index| {
        let [first, second] = [index, 1 - index].map(|path| locks.mutex(format!("/{path}")).timeout(None));
        let inner = first.run_blocking(|_| {
            both_hold.wait();
            second.run_blocking(|_| ())
        });
        kind(&inner.unwrap())
    });
    kinds.sort_unstable();
    assert_eq!(kinds, ["deadlock", "ok"]);
}

#[test]
fn g01_a_rayon_job_does_not_run_inside_the_lock_of_another_job() -> Outcome {
    let (locks, (sender, result)) = (Locks::memory(), mpsc::channel());
    ThreadPoolBuilder::new().num_threads(1).build()?.scope(|scope| {
        scope.spawn(|_| sender.send(kind(&plain(&locks, || ()))).unwrap());
        plain(&locks, rayon::yield_now)
    })?;
    assert_eq!(result.recv_timeout(SOON)?, "config");
    Ok(())
}

#[test]
fn g01_nested_rayon_work_loses_no_update() -> Outcome {
    let (locks, pool) = (Locks::memory(), ThreadPoolBuilder::new().num_threads(8).build()?);
    let work = || pool.install(|| (0..32).into_par_iter().for_each(|_| thread::yield_now()));

    let (counter, lock) =
        (AtomicUsize::new(0), locks.mutex("/a").timeout(None).wait(Duration::from_millis(100)));
    let succeeds = |_: &u32| lock.clone().run_blocking(|_| increment(&counter, work)).is_ok();
    let successes = pool.install(|| (0..100).into_par_iter().filter(succeeds).count());
    assert_ne!(successes, 0);
    assert_eq!(counter.into_inner(), successes);

    // Outside the pool, every call succeeds.
    let counter = AtomicUsize::new(0);
    on_threads(8, |_| (0..5).for_each(|_| plain(&locks, || increment(&counter, work)).unwrap()));
    assert_eq!(counter.into_inner(), 40);
    Ok(())
}
