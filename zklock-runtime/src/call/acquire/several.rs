//! Several paths at once, taken one after the other in an order that all processes share.

use std::{mem, sync::Arc};

use super::{Asked, By, Call, Look, first_look, refuse_no_time, wait};
use crate::{
    background::clock::Tick,
    call::{
        chain::{self, Frame},
        nested_wait::{self, Wait},
    },
    error::{Error, LostReason},
    handle::locks::Locks,
    hold::Hold,
    observe,
    options::LockOptions,
    path::{LockPath, list::Paths},
};

/// Takes the locks of all `paths`, or none.
pub(crate) fn ask_all(locks: Locks, paths: Paths, options: LockOptions, wait_is_default: bool) -> Asked {
    let paths = match paths.single() {
        Ok(path) => return super::ask(locks, path, options, wait_is_default, By::Us),
        Err(paths) => paths,
    };
    let call = Call { span: observe::span(&paths, &options), asked: locks.clock().now() };
    Asked::Waits(Box::pin(async move {
        let hold = all(&locks, &paths, options, wait_is_default, call.asked).await;
        call.over(locks, hold)
    }))
}

async fn all(
    locks: &Locks,
    paths: &Paths,
    options: LockOptions,
    wait_is_default: bool,
    asked: Tick,
) -> Result<Arc<Hold>, Error> {
    refuse_no_time(paths.first(), options)?;
    // The lowest path, since that one may be against the order of what the caller holds.
    let limit = Wait { limit: options.wait, is_default: wait_is_default };
    let until = nested_wait::wait_until(limit, asked, paths.first(), chain::current().as_deref());
    let busy = |path, holder| Error::Busy { path, waited: locks.clock().now().since(asked), holder };
    loop {
        let taken = one_by_one(locks, paths, options, asked, until).await.map_err(|error| match error {
            Error::Busy { path, holder, .. } => busy(path, holder),
            error => error,
        })?;
        match taken {
            Ok(hold) => return Ok(hold),
            // As whoever waits for one path queues anew after the end of a session.
            Err(gone) if gone.may_be_taken_anew() && locks.clock().now() < until => {}
            // No body has run: it is the wait that took too long.
            Err(gone @ Gone { reason: LostReason::Overrun, .. }) if gone.may_be_taken_anew() => {
                return Err(busy(paths.first().clone(), None));
            }
            Err(Gone { hold, reason }) => return Err(hold.error(reason).with_rolled_back(true)),
        }
    }
}

/// What was held already was lost while the next one was waited for.
struct Gone {
    hold: Arc<Hold>,
    reason: LostReason,
}

impl Gone {
    /// Not where it is the lock of a call around this one that is over.
    fn may_be_taken_anew(&self) -> bool {
        !self.hold.parts().iter().any(|part| part.is_nested() && part.loss().is_some())
    }
}

async fn one_by_one(
    locks: &Locks,
    paths: &Paths,
    options: LockOptions,
    asked: Tick,
    until: Tick,
) -> Result<Result<Arc<Hold>, Gone>, Error> {
    let mut taken = Taken { locks, holds: Vec::new() };
    for path in paths.iter() {
        let next = LockOptions {
            // Bounds how long the first ones are held by a call that nobody polls any more.
            timeout: options
                .timeout
                .filter(|_| until != Tick::NEVER)
                .map(|timeout| until.since(locks.clock().now()).saturating_add(timeout)),
            wait: (until != Tick::NEVER).then(|| until.since(asked)),
            ..options
        };
        let next = take(locks, path.clone(), next, asked);
        let hold = if taken.holds.is_empty() {
            next.await?
        } else {
            let all = Hold::several(&taken.holds);
            // Inside of what is held already, so that circles are found.
            let next = Frame::body(locks.id(), all.clone()).run(next);
            tokio::select! {
                biased;
                reason = all.ended() => return Ok(Err(Gone { hold: all, reason })),
                hold = next => hold?,
            }
        };
        taken.holds.push(hold);
    }
    Ok(taken.all(options))
}

async fn take(locks: &Locks, path: LockPath, options: LockOptions, asked: Tick) -> Result<Arc<Hold>, Error> {
    match first_look(locks, path, options, false, By::Us, asked)? {
        Look::Taken(hold) => Ok(hold),
        Look::Waits(grant, waiter) => wait(locks, grant, waiter).await,
    }
}

/// What a call has while it waits for the rest. Given back if it does not get that.
struct Taken<'a> {
    locks: &'a Locks,
    holds: Vec<Arc<Hold>>,
}

impl Taken<'_> {
    /// One hold for all of them, whose time begins now.
    fn all(mut self, options: LockOptions) -> Result<Arc<Hold>, Gone> {
        let hold = Hold::several(&self.holds);
        if let Err(reason) = hold.restart(options) {
            return Err(Gone { hold, reason });
        }
        mem::take(&mut self.holds);
        Ok(hold)
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        for hold in mem::take(&mut self.holds) {
            self.locks.waits().not_held(&hold);
            hold.release();
        }
    }
}
