//! The requests that a call sends to the store about its waiting room. The room is a second fair
//! lock, in which calls queue while their fence rows are locked. The room's holder is the *head*.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use crate::{
    background::clock::{Clock, Tick},
    boxed::boxed,
    call::acquire::LockRequest,
    handle::waiting_room::EARLY_CHECK,
    hold::Hold,
    kind::Kind,
    options::LockOptions,
    path::room,
    store::{Granting, Request},
};

/// How long a call waits for the store to name the head of a room.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether the call may use a room at all. Under a `TestClock`, a pause in the room might never end.
pub(super) fn is_usable(request: &LockRequest) -> bool {
    !request.is_try() && matches!(request.locks.clock(), Clock::System)
}

/// Returns the key under which the `Locks` remembers the room of `request`.
pub(super) fn key(request: &LockRequest) -> u64 {
    room::key(&request.paths)
}

/// Returns whether calls are known to wait in the room of `request`. A transaction lock would overtake them.
pub(crate) fn has_waiters(request: &LockRequest) -> bool {
    is_usable(request) && request.locks.waiting_rooms().has_waiters(key(request), Tick::now())
}

/// Awaits the first grant of `request`. If that takes a while, the call checks meanwhile whether other
/// calls wait in its room.
pub(crate) async fn first_grant<T>(request: &LockRequest, granting: impl Future<Output = T>) -> T {
    let mut granting = pin!(granting);
    let check = async {
        let locks = &request.locks;
        let key = key(request);
        locks.background().sleep_until(Tick::now() + EARLY_CHECK).await;
        if locks.waiting_rooms().start_early_check(key, Tick::now()) {
            boxed(refresh(request, Tick::now() + READ_TIMEOUT)).await;
        }
    };
    tokio::select! {
        biased;
        granted = &mut granting => return granted,
        () = check, if is_usable(request) => {}
    }
    granting.await
}

/// Updates what the `Locks` knows about the head of the room.
pub(super) async fn refresh(request: &LockRequest, until: Tick) {
    let head = read_head(request, until).await;
    request.locks.waiting_rooms().on_head_read(key(request), head, Tick::now());
}

/// Returns the name of the room's first queue entry. A room that cannot be read counts as empty.
pub(super) async fn read_head(request: &LockRequest, until: Tick) -> Option<String> {
    tokio::select! {
        biased;
        entries = request.locks.store().inspect_front(&room::of(&request.paths)) => {
            entries.ok()?.into_iter().next().map(|entry| entry.name)
        }
        () = request.locks.background().sleep_until(until) => None,
    }
}

/// A call's queue entry in its room. Dropping this value removes the entry.
pub(super) enum RoomEntry {
    Queued(Granting),
    /// The call is the head. The hold is `None` if the store has failed, for example because an ACL
    /// forbids the room's path.
    Head(Option<Arc<Hold>>),
}

impl RoomEntry {
    /// Joins the room's queue. The request is sent before this returns, so it precedes that of the call
    /// which gets the path next.
    ///
    /// The entry never times out. `remaining` is the rest of the call's `wait`, before whose end the store polls.
    pub(super) fn new(request: &LockRequest, remaining: Duration) -> Self {
        let options =
            LockOptions { kind: Kind::Fair, timeout: None, wait: Some(remaining), ..request.options };
        let path = room::of(&request.paths);
        let granting =
            request.locks.store().acquire(Request { path, options, wait_until: Tick::NEVER, overseer: None });
        let mut entry = Self::Queued(granting);
        entry.is_head();
        entry
    }

    pub(super) fn is_head(&mut self) -> bool {
        self.poll_head(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    pub(super) fn poll_head(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Self::Queued(granting) = self {
            *self = Self::Head(std::task::ready!(granting.as_mut().poll(context)).ok());
        }
        Poll::Ready(())
    }
}

impl Drop for RoomEntry {
    fn drop(&mut self) {
        if let Self::Head(Some(hold)) = self {
            hold.release();
        }
    }
}
