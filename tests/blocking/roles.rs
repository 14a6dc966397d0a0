//! The child processes of `processes`. None of them has a runtime, or closes its `Locks`.

use std::{
    env, fs,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    process,
    time::Duration,
};

use zklock::{Lock, Locks, blocking::wait, zk_lock};
use zklock_fixtures::{
    Outcome, PATIENCE, SOON,
    child::{ROLE, hear, say},
};

use crate::{kind, on_threads};

#[test]
#[ignore = "this is the child process of other tests"]
fn child() -> Outcome {
    let Ok(role) = env::var(ROLE) else { return Ok(()) };
    let builder = Locks::builder(&env::var("LOCKS")?).connect_timeout(SOON).session_timeout(SOON);
    let locks = wait(builder.default_wait(3 * PATIENCE))?;
    locks.install();
    say("connected");
    let run = |lock: Lock| kind(&lock.timeout(None).run_blocking(|_| ()));
    let briefly = Duration::from_millis(300);
    match role.as_str() {
        "count" => {
            let file = hear()?;
            on_threads(8, |_| (0..20).for_each(|_| add_one(&file).unwrap()));
        }
        "return" => assert_eq!(run(locks.mutex("/a")), "ok"),
        "panic" => assert!(catch_unwind(AssertUnwindSafe(fail)).is_err()),
        "unfair" => assert_eq!(run(locks.mutex("/unfair").fair(false)), "ok"),
        "list" => assert_eq!(run(locks.all(["/a", "/b"])), "ok"),
        "try" => assert_ne!(run(locks.mutex("/taken").wait(Duration::ZERO)), "ok"),
        "give up" => assert_ne!(run(locks.mutex("/taken").wait(briefly)), "ok"),
        "give up a list" => assert_ne!(run(locks.all(["/a", "/taken"]).wait(briefly)), "ok"),
        #[cfg(target_os = "linux")]
        "crowd" => crowd(&locks)?,
        other => panic!("{other:?} is not a role"),
    }
    // The test harness would give the background thread time to finish a release.
    process::exit(0)
}

#[zk_lock(path = "/count", timeout = "none", blocking)]
fn add_one(file: &str) -> Outcome {
    let count: u32 = fs::read_to_string(file)?.parse()?;
    Ok(fs::write(file, (count + 1).to_string())?)
}

#[zk_lock(path = "/a", timeout = "none", blocking)]
fn fail() -> Outcome {
    resume_unwind(Box::new("the body fails"))
}

/// Compares the threads and the open files of this process with 10 and with 1,000 waiting threads.
#[cfg(target_os = "linux")]
fn crowd(locks: &Locks) -> Outcome {
    let usage = |waiters: usize| -> Outcome<[usize; 2]> {
        let lock = locks.mutex("/crowd").timeout(None);
        std::thread::scope(|scope| {
            let _holder = wait(lock.clone().acquire())?;
            for _ in 0..waiters {
                scope.spawn(|| lock.clone().run_blocking(|_| ()).unwrap());
            }
            wait(zklock_fixtures::until("all waiters", async || locks.snapshot().waiting.len() == waiters))?;
            // `inspect` shows at most 1,000 entries.
            wait(zklock_fixtures::queued(locks, "/crowd", (1 + waiters).min(1000)))?;
            Ok([fs::read_dir("/proc/self/task")?.count() - waiters, fs::read_dir("/proc/self/fd")?.count()])
        })
    };
    let (few, many) = (usage(10)?, usage(1000)?);
    // A store may open its second connection late, and SQLite has a thread for each connection.
    assert!(many[0] <= few[0] + 1 && many[1] <= few[1] + 2, "{few:?} grew to {many:?}");
    Ok(())
}
