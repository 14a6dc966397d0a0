//! Blocking calls in several processes. `roles` has the code of the children.

use std::fs;

use zklock::blocking::wait;
use zklock_fixtures::{Outcome, World, child::Child};
use zklock_testkit::Folder;

pub(crate) fn g01_eight_threads_in_two_processes_count_to_the_total(world: &World) -> Outcome {
    let folder = Folder::create("count")?;
    let file = folder.path().join("count");
    fs::write(&file, "0")?;
    let mut children = [start("count", world)?, start("count", world)?];
    children.iter_mut().try_for_each(|child| child.tell(&file.to_string_lossy()))?;
    children.into_iter().try_for_each(Child::ends)?;
    assert_eq!(fs::read_to_string(file)?, (2 * 8 * 20).to_string());
    Ok(())
}

pub(crate) fn g05_a_program_that_exits_leaves_no_lock_behind(world: &World) -> Outcome {
    let locks = wait(world.locks())?;
    let _taken = wait(locks.mutex("/taken").timeout(None).acquire())?;
    for role in ["return", "panic", "unfair", "list", "try", "give up", "give up a list"] {
        start(role, world)?.ends()?;
        for (path, entries) in [("/a", 0), ("/b", 0), ("/unfair", 0), ("/taken", 1)] {
            assert_eq!(wait(locks.inspect(path))?.len(), entries, "the queue of {path} after {role:?}");
        }
    }
    Ok(())
}

#[cfg(target_os = "linux")]
pub(crate) fn waiting_threads_need_no_further_threads_or_connections(world: &World) -> Outcome {
    start("crowd", world)?.ends()
}

fn start(role: &str, world: &World) -> Outcome<Child> {
    let child = Child::start(role, &[("LOCKS", &world.url())])?;
    child.says("connected")?;
    Ok(child)
}
