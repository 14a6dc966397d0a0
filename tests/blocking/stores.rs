//! Blocking calls within one process.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{atomic::AtomicUsize, mpsc},
    thread,
    time::Duration,
};

use tokio::runtime::Builder;
use zklock::{Error, Guard, Locks, blocking::wait, zk_lock};
use zklock_fixtures::{Outcome, SOON, World, log, soon};

use crate::{increment, is_busy, kind, on_threads};

#[zk_lock(path = "/a", locks = locks, timeout = "none", blocking)]
fn mutex<T>(locks: &Locks, body: impl FnOnce() -> T) -> Result<T, Error> {
    Ok(body())
}

pub(crate) fn g01_threads_and_tasks_exclude_each_other(world: &World) -> Outcome {
    #[zk_lock(path = "/a", locks = locks)]
    async fn in_a_task(locks: &Locks, counter: &AtomicUsize) -> Result<(), Error> {
        increment(counter, thread::yield_now);
        Ok(())
    }

    let (handles, counter) = (wait(world.handles(2))?, AtomicUsize::new(0));
    on_threads(16, |index| {
        let (locks, runtime) = (&handles[index % 2], Builder::new_current_thread().build().unwrap());
        for _ in 0..10 {
            let result = if index < 8 {
                mutex(locks, || increment(&counter, thread::yield_now))
            } else {
                runtime.block_on(in_a_task(locks, &counter))
            };
            result.unwrap();
        }
    });
    assert_eq!(counter.into_inner(), 160);
    Ok(())
}

pub(crate) fn g01_every_kind_of_lock_keeps_its_rivals_out(world: &World) -> Outcome {
    #[zk_lock(path = ["/list/{id}" for id in ids], locks = locks, timeout = "none", blocking)]
    fn list(locks: &Locks, ids: &[u32], rival: &Locks) -> Result<[bool; 3], Error> {
        Ok(["/list/1", "/list/2", "/list/3"].map(|path| is_busy(&rival.mutex(path))))
    }
    #[zk_lock(path = "/shared", read, locks = locks, timeout = "none", blocking)]
    fn reader(locks: &Locks, rival: &Locks) -> Result<[bool; 2], Error> {
        Ok([is_busy(&rival.read("/shared")), is_busy(&rival.write("/shared"))])
    }
    #[zk_lock(path = "/shared", write, locks = locks, timeout = "none", blocking)]
    fn writer(locks: &Locks, rival: &Locks) -> Result<bool, Error> {
        Ok(is_busy(&rival.read("/shared")))
    }
    #[zk_lock(path = "/permits", permits = 2, locks = locks, timeout = "none", blocking)]
    fn permit(locks: &Locks, rival: &Locks) -> Result<bool, Error> {
        Ok(is_busy(&rival.semaphore("/permits", 2)))
    }
    #[zk_lock(path = "/unfair", fair = false, locks = locks, timeout = "none", blocking)]
    fn unfair(locks: &Locks, rival: &Locks) -> Result<bool, Error> {
        Ok(is_busy(&rival.mutex("/unfair").fair(false)))
    }

    let (locks, rival) = (&wait(world.locks())?, &wait(world.locks())?);
    assert_eq!(list(locks, &[3, 1], rival)?, [true, false, true]);
    assert_eq!(reader(locks, rival)?, [false, true]);
    assert!(writer(locks, rival)?);
    assert!(unfair(locks, rival)?);
    assert!(!permit(locks, rival)?);
    let _second = wait(rival.semaphore("/permits", 2).acquire())?;
    assert!(permit(locks, rival)?);
    Ok(())
}

pub(crate) fn g05_the_lock_is_free_after_a_return_or_a_panic(world: &World) -> Outcome {
    let (locks, rival) = (wait(world.locks())?, wait(world.locks())?.mutex("/a"));
    assert!(mutex(&locks, || is_busy(&rival))?);
    assert!(!is_busy(&rival));
    let panic = catch_unwind(AssertUnwindSafe(|| mutex::<()>(&locks, || panic!("the body fails"))));
    assert_eq!(panic.unwrap_err().downcast_ref(), Some(&"the body fails"));
    assert!(!is_busy(&rival));
    // The thread no longer counts as a holder.
    Ok(mutex(&locks, || ())?)
}

pub(crate) fn g06_a_late_body_loses_its_lock_and_ends_with_overrun(world: &World) -> Outcome {
    #[zk_lock(path = "/a", locks = locks, timeout = "1h", blocking)]
    fn late(locks: &Locks, rival: &Locks, #[guard] guard: &Guard) -> Result<(), Error> {
        guard.extend(Duration::from_millis(1))?;
        on_threads(1, |_| rival.mutex("/a").timeout(None).wait(SOON).run_blocking(|_| ()).unwrap());
        assert_eq!(kind(&guard.check()), "overrun");
        let token = guard.fencing_token().to_string();
        assert_ne!(log::count(&["cannot stop a thread", &token]), 0);
        assert_eq!(log::count(&["stopping the body", "::late", &token]), 0);
        Ok(())
    }

    log::start();
    let result = late(&wait(world.locks())?, &wait(world.locks())?);
    assert!(matches!(result, Err(Error::Overrun { rolled_back: false, .. })), "{result:?}");
    assert!(!result.unwrap_err().is_retryable());
    Ok(())
}

pub(crate) fn g07_a_body_whose_lock_is_broken_ends_with_lost(world: &World) -> Outcome {
    let (locks, operator) = (wait(world.locks_with(Duration::from_secs(6)))?, wait(world.locks())?.admin());
    let result = locks.mutex("/a").timeout(None).run_blocking(|guard| {
        let status = wait(operator.show("/a")).unwrap();
        assert!(wait(operator.break_lock(&status.holders[0])).unwrap());
        wait(soon("the loss of the lock", guard.lost()));
    });
    assert!(matches!(result, Err(Error::Lost { rolled_back: false, .. })), "{result:?}");
    Ok(())
}

pub(crate) fn a_period_outlasts_its_call(world: &World) -> Outcome {
    #[zk_lock(path = "/job", locks = locks, at_least = "1h", wait = "30s", timeout = "1m", blocking)]
    fn job(locks: &Locks) -> Result<(), Error> {
        Ok(())
    }

    let (locks, rival) = (wait(world.locks())?, wait(world.locks())?);
    job(&locks)?;
    locks
        .mutex("/closure")
        .wait(None)
        .at_least(Duration::from_hours(1))
        .timeout(None)
        .run_blocking(|_| ())?;
    assert!(is_busy(&rival.mutex("/job")) && is_busy(&rival.mutex("/closure")));
    Ok(())
}

pub(crate) fn a_thousand_calls_finish_inside_one_task(world: &World) -> Outcome {
    let (locks, (sender, finished)) = (wait(world.locks())?, mpsc::channel());
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let task = runtime.spawn(async move { (0..1000).try_for_each(|_| sender.send(mutex(&locks, || ()))) });
    thread::spawn(move || runtime.block_on(task).is_ok());
    (0..1000).try_for_each(|_| Ok(finished.recv_timeout(SOON)??))
}
