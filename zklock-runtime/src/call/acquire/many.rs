//! Acquires several paths for one call. The call waits for a holder only while it holds exactly the paths that
//! sort before the busy one, so two such calls cannot deadlock with each other.
//!
//! One round trip for each path would make a long list slow. The call therefore tries a group of paths at once,
//! which never waits for a holder. It keeps the grants up to the first failure, and releases the later ones.

use std::{mem, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesOrdered};

use super::{Attempt, Via, check_timeout, first_attempt, wait};
use crate::{
    background::clock::Tick,
    call::{
        chain::{self, Frame},
        nested_wait::{self, Wait},
    },
    error::{Error, LostReason},
    handle::locks::Locks,
    hold::Hold,
    options::LockOptions,
    path::{LockPath, list::Paths},
    store::{Granting, Request},
};

/// The number of paths that a call tries at once, at first and after a failure. The number doubles with each
/// success, so a list of busy paths wastes few requests.
const FIRST_GROUP: usize = 4;

/// The largest group. Even a slow server must answer all of its requests within the time limit of one try.
const LARGEST_GROUP: usize = 64;

/// Acquires the locks on all `paths`. If one of them fails, the others are released.
pub(crate) async fn acquire_all(
    locks: &Locks,
    paths: &Paths,
    options: LockOptions,
    wait_is_default: bool,
    mut via: Via,
    asked: Tick,
) -> Result<Arc<Hold>, Error> {
    check_timeout(paths.first(), options)?;

    // Compute one deadline for all paths. The wait is shortened if the call locks paths out of
    // sorted order, which risks a deadlock. Only the first path needs to be compared with those of
    // the enclosing calls, because `paths` is sorted.
    let limit = Wait { limit: options.wait, is_default: wait_is_default };
    let until = nested_wait::wait_until(limit, asked, paths.first(), chain::current().as_deref());
    let busy = |path, holder| Error::busy(path, locks.clock().now().since(asked), holder);

    loop {
        let via = mem::replace(&mut via, Via::Queue);
        let acquired =
            acquire_in_order(locks, paths, options, via, asked, until).await.map_err(
                |error| match error {
                    Error::Busy { path, holder, .. } => busy(path, holder),
                    error => error,
                },
            )?;

        match acquired {
            Ok(hold) => return Ok(hold),
            // A lock that this call had already acquired was lost while it waited for a later path.
            // There is still time left, so start over with the first path.
            Err(lost) if lost.can_reacquire() && locks.clock().now() < until => {}
            // A lock that this call had already acquired timed out while it waited for a later
            // path. The user's function has not started, so report `Busy`: the wait took too long,
            // not the work.
            Err(lost @ LostEarly { reason: LostReason::Overrun, .. }) if lost.can_reacquire() => {
                return Err(busy(paths.first().clone(), None));
            }
            Err(LostEarly { hold, reason }) => return Err(hold.error(reason).with_rolled_back(true)),
        }
    }
}

/// Reports that a call for several paths lost a lock that it had already acquired, while it was
/// waiting for the next path.
struct LostEarly {
    hold: Arc<Hold>,
    reason: LostReason,
}

impl LostEarly {
    /// Returns `false` if the lost path belongs to an enclosing call. This call only re-entered
    /// that lock, so it cannot acquire the lock again.
    fn can_reacquire(&self) -> bool {
        !self.hold.parts().iter().any(|part| part.is_nested() && part.loss().is_some())
    }
}

async fn acquire_in_order(
    locks: &Locks,
    paths: &Paths,
    options: LockOptions,
    via: Via,
    asked: Tick,
    until: Tick,
) -> Result<Result<Arc<Hold>, LostEarly>, Error> {
    let sorted = Vec::from_iter(paths.iter());
    let options_for = |is_last| LockOptions {
        // The locks acquired first stay held while the call waits for the others. Give each lock a
        // timeout of the remaining wait plus the caller's `timeout`. Without a timeout, a future that
        // is no longer polled would keep those locks forever. The last lock is followed by no wait.
        timeout: match options.timeout {
            timeout if is_last => timeout,
            _ if until == Tick::NEVER => None,
            timeout => timeout.map(|timeout| until.since(locks.clock().now()).saturating_add(timeout)),
        },
        wait: (until != Tick::NEVER).then(|| until.since(asked)),
        ..options
    };

    let ask = |request| via.ask(locks, request, Some((paths, options)));
    let first = acquire_one(locks, paths.first().clone(), options_for(sorted.len() == 1), ask, asked).await?;
    if first.parts().len() > 1 {
        // The call's transaction has locked all paths at once.
        return Ok(Ok(first));
    }

    let mut acquired = Acquired { locks, holds: vec![first] };
    let mut group_size = FIRST_GROUP;
    while let rest @ [_, ..] = &sorted[acquired.holds.len()..] {
        if rest.len() > 1 {
            // A call that cannot wait goes path by path. Otherwise two such calls could each take a path of the
            // other's group, and both fail.
            let may_wait = locks.clock().now() < until;
            let (size, deadline) = if may_wait { (group_size, until) } else { (1, Tick::NEVER) };
            let group = &rest[..size.min(rest.len())];

            match acquired.try_group(group, options_for(false), asked, deadline).await {
                Ok(()) => {
                    group_size = LARGEST_GROUP.min(2 * group_size);
                    continue;
                }
                Err(error) if locks.clock().now() >= until => return Err(error),
                // The request below waits for the holder or the server, and meets any other error again.
                Err(_) => group_size = FIRST_GROUP,
            }
        }

        let index = acquired.holds.len();
        let ask = |request| locks.store().acquire(request);
        let next =
            acquire_one(locks, sorted[index].clone(), options_for(index + 1 == sorted.len()), ask, asked);
        let all = Hold::several(&acquired.holds);

        // Run the next request as if it were nested inside the locks acquired so far. Deadlock
        // detection then knows that this call holds those locks while it waits.
        let next = Frame::body(locks.clone(), all.clone()).run(next);
        let hold = tokio::select! {
            biased;
            reason = all.ended() => return Ok(Err(LostEarly { hold: all, reason })),
            hold = next => hold?,
        };
        acquired.holds.push(hold);
    }

    Ok(acquired.combine(options))
}

async fn acquire_one(
    locks: &Locks,
    path: LockPath,
    options: LockOptions,
    ask: impl FnOnce(Request) -> Granting,
    asked: Tick,
) -> Result<Arc<Hold>, Error> {
    match first_attempt(locks, path, options, false, ask, asked)? {
        Attempt::Granted(hold) => Ok(hold),
        Attempt::Pending(grant, waiter) => wait(locks, grant, waiter).await,
    }
}

/// The paths that a call has acquired while it waits for the remaining ones. Dropping this value
/// releases them.
pub(crate) struct Acquired<'a> {
    pub(crate) locks: &'a Locks,
    pub(crate) holds: Vec<Arc<Hold>>,
}

impl Acquired<'_> {
    /// Tries all paths of `group` at once, and adds their locks up to the first path that fails or is still
    /// unanswered at `deadline`.
    ///
    /// This does not watch the earlier locks for a loss or a deadlock, which would cost time for each of them. A try
    /// cannot be part of a deadlock, and `combine` finds a lock that was lost meanwhile.
    async fn try_group(
        &mut self,
        group: &[&LockPath],
        options: LockOptions,
        asked: Tick,
        deadline: Tick,
    ) -> Result<(), Error> {
        let locks = self.locks;
        let options = LockOptions { wait: Some(Duration::ZERO), ..options };
        let mut tries = FuturesOrdered::new();
        for &path in group {
            tries.push_back(async move {
                let ask = |request| locks.store().acquire(request);
                let hold = acquire_one(locks, path.clone(), options, ask, asked).await?;
                // If an earlier path fails, dropping `tries` releases this lock.
                Ok::<_, Error>(Acquired { locks, holds: vec![hold] })
            });
        }

        // The frame marks the requests as part of a running call, which a shutdown must not refuse.
        let frame = Frame::body(locks.clone(), self.holds[0].clone());
        let count_before = self.holds.len();
        let collect = frame.run(async {
            while let Some(granted) = tries.next().await {
                self.holds.append(&mut granted?.holds);
            }
            Ok(())
        });
        tokio::select! {
            biased;
            collected = collect => return collected,
            () = locks.background().sleep_until(deadline) => {}
        }

        let unanswered = group[self.holds.len() - count_before];
        Err(Error::busy(unanswered.clone(), locks.clock().elapsed(asked), None))
    }

    /// Combines the locks on the individual paths into one `Hold`, and restarts the `timeout` from
    /// now.
    fn combine(mut self, options: LockOptions) -> Result<Arc<Hold>, LostEarly> {
        let hold = Hold::several(&self.holds);
        if let Err(reason) = hold.restart(options.timeout) {
            return Err(LostEarly { hold, reason });
        }
        mem::take(&mut self.holds);
        Ok(hold)
    }
}

impl Drop for Acquired<'_> {
    fn drop(&mut self) {
        for hold in mem::take(&mut self.holds) {
            self.locks.wait_graph().remove_holder(&hold);
            hold.release();
        }
    }
}
