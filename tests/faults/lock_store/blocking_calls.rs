//! An inner call whose store does not confirm its release.

use std::time::Duration;

use zklock::{Locks, blocking::wait};
use zklock_fixtures::{Outcome, empty, with_long_limits};
use zklock_testkit::{Chroot, Direction, Proxy};

/// This is just below the time for which an outermost call waits for its release.
const TIMEOUT: Duration = Duration::from_millis(4900);

#[test]
fn a_silent_store_does_not_make_the_outer_call_overrun() -> Outcome {
    let (locks, proxy, _chroot) = behind_proxy()?;
    Locks::memory().mutex("/outer").timeout(None).run_blocking(|outer| {
        locks.mutex("/inner").timeout(None).run_blocking(|_| {
            proxy.black_hole(Direction::Both);
            outer.extend(TIMEOUT)
        })??;
        proxy.let_through();
        Ok(())
    })?
}

#[test]
fn g05_the_outermost_call_waits_for_the_releases_of_inner_calls() -> Outcome {
    let (locks, proxy, _chroot) = behind_proxy()?;
    Locks::memory().mutex("/outer").timeout(None).run_blocking(|outer| {
        locks.mutex("/inner").timeout(None).run_blocking(|_| {
            proxy.delay(TIMEOUT / 8, Direction::Both);
            outer.extend(TIMEOUT)
        })?
    })??;
    // A process that exited now would cut its connection too.
    proxy.refuse();
    proxy.cut();
    assert!(wait(locks.flush(zklock_fixtures::SOON / 10)));
    Ok(())
}

fn behind_proxy() -> Outcome<(Locks, Proxy, Chroot)> {
    let chroot = wait(empty::chroot())?;
    let proxy = wait(Proxy::start(chroot.url()))?;
    Ok((wait(with_long_limits(&proxy.url(&chroot.url())))?, proxy, chroot))
}
