mod several;
mod waiter;

use std::{future::poll_fn, sync::Arc, time::Duration};

use tracing::Span;

use self::waiter::Waiter;
use crate::{
    background::clock::Tick,
    call::{
        chain::{self, Chain},
        nested_wait::{self, Wait},
    },
    error::Error,
    handle::{guard::Guard, locks::Locks},
    hold::Hold,
    kind::Kind,
    observe,
    options::LockOptions,
    path::LockPath,
    store::{self, BoxFuture, Request},
};

pub(crate) use self::several::ask_all;

/// What asking for a lock has come to.
pub(crate) enum Asked {
    Answered(Result<Guard, Error>),
    /// In a box of its own, so that only those who wait pay for it.
    Waits(BoxFuture<Result<Guard, Error>>),
}

/// Who takes a lock.
#[derive(Debug)]
#[cfg_attr(not(any(feature = "postgres", feature = "mysql")), derive(Clone, Copy))]
pub(crate) enum By {
    /// We do, in the line of its path.
    Us,
    /// The transaction that the call begins next, if that can; with what it claims.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    Transaction(Option<Arc<crate::transaction::Once>>),
}

/// Takes the lock, or enters it again where the running call chain has it.
///
/// `wait_is_default`: the wait in `options` is that of the `Locks`, and not the call's own.
pub(crate) fn ask(
    locks: Locks,
    path: LockPath,
    options: LockOptions,
    wait_is_default: bool,
    by: By,
) -> Asked {
    let call = Call { span: observe::span(&path, &options), asked: locks.clock().now() };
    match first_look(&locks, path, options, wait_is_default, by, call.asked) {
        Ok(Look::Taken(hold)) => Asked::Answered(call.over(locks, Ok(hold))),
        Ok(Look::Waits(grant, waiter)) => Asked::Waits(Box::pin(async move {
            let hold = wait(&locks, grant, waiter).await;
            call.over(locks, hold)
        })),
        Err(error) => Asked::Answered(call.over(locks, Err(error))),
    }
}

/// Takes over the lock with a TTL whose contender has this id.
pub(crate) async fn resume(
    locks: Locks,
    path: LockPath,
    options: LockOptions,
    id: uuid::Uuid,
) -> Result<Guard, Error> {
    let call = Call { span: observe::span(&path, &options), asked: locks.clock().now() };
    let resumed = async {
        refuse_no_time(&path, options)?;
        refuse_kind(&locks, &path, options.kind)?;
        let waiter = Waiter::new(&locks, None, &path, options.function, call.asked)?;
        let wait_until = options.wait.map_or(Tick::NEVER, |wait| call.asked + wait);
        let request = Request { path, options, wait_until, overseer: Some(locks.reaper().clone()) };
        wait(&locks, locks.store().resume(request, id), waiter).await
    };
    let hold = resumed.await;
    call.over(locks, hold)
}

/// One call, as it is seen from outside.
struct Call {
    span: Span,
    asked: Tick,
}

enum Look {
    Taken(Arc<Hold>),
    Waits(BoxFuture<Result<Arc<Hold>, Error>>, Waiter),
}

fn first_look(
    locks: &Locks,
    path: LockPath,
    options: LockOptions,
    wait_is_default: bool,
    by: By,
    asked: Tick,
) -> Result<Look, Error> {
    if locks.is_closed() {
        return Err(Error::Closed);
    }
    refuse_no_time(&path, options)?;
    if !matches!(options.kind, Kind::Fair | Kind::Unfair) {
        refuse_kind(locks, &path, options.kind)?;
    }
    let frame = chain::current();
    if let Some(outer) = frame.as_ref().and_then(|frame| frame.hold_of(locks.id(), &path)) {
        return enter_again(locks, &outer, options).map(Look::Taken);
    }
    let path = match locks.store().take(path, options, asked)? {
        store::Taken::Granted(hold) => {
            locks.reaper().watch_new(&hold);
            locks.waits().held(&hold);
            return Ok(Look::Taken(hold));
        }
        store::Taken::NotYet(path) => path,
    };
    // A single try does not wait, so it closes no circle.
    let tries_once = options.wait == Some(Duration::ZERO);
    let chain = (!tries_once).then(|| Chain::of(frame.as_ref()));
    let waiter = Waiter::new(locks, chain, &path, options.function, asked)?;
    let wait = Wait { limit: options.wait, is_default: wait_is_default };
    let wait_until = nested_wait::wait_until(wait, asked, &path, frame.as_deref());
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    let own = path.clone();
    let request = Request { path, options, wait_until, overseer: Some(locks.reaper().clone()) };
    // Not begun before it is polled. Kept instead of the request, which would be stored for each step on the way.
    let grant = locks.store().acquire(request);
    // A call inside of others may need a connection that they have.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    let grant = if let By::Transaction(once) = by
        && Chain::of(frame.as_ref()).under().is_empty()
    {
        crate::transaction::take_first(
            locks.store(),
            locks.databases(),
            locks.grace(),
            &own,
            options,
            once,
            grant,
        )
    } else {
        grant
    };
    #[cfg(not(any(feature = "postgres", feature = "mysql")))]
    let _ = by;
    Ok(Look::Waits(grant, waiter))
}

fn refuse_kind(locks: &Locks, path: &LockPath, kind: Kind) -> Result<(), Error> {
    kind.check(path)?;
    if locks.store().supports(kind) {
        return Ok(());
    }
    let reason = format!("lock \"{path}\" is {kind}, which only ZooKeeper (\"zk://host:port\") can keep");
    Err(Error::Config { reason })
}

fn refuse_no_time(path: &LockPath, options: LockOptions) -> Result<(), Error> {
    if options.timeout != Some(Duration::ZERO) {
        return Ok(());
    }
    let reason =
        format!("lock \"{path}\" with a `timeout` of zero would be over at once; `None` is no limit");
    Err(Error::Config { reason })
}

async fn wait(
    locks: &Locks,
    grant: BoxFuture<Result<Arc<Hold>, Error>>,
    mut waiter: Waiter,
) -> Result<Arc<Hold>, Error> {
    let closing = locks.closing();
    tokio::pin!(closing);
    // Registered before the look, else an end in between would be missed.
    closing.as_mut().enable();
    if locks.is_closed() {
        return Err(Error::Closed);
    }
    let hold = tokio::select! {
        biased;
        () = closing => return Err(Error::Closed),
        hold = grant => hold?,
        error = poll_fn(|_| waiter.follow()) => return Err(error),
    };
    locks.reaper().watch(&hold);
    locks.waits().held(&hold);
    drop(waiter);
    Ok(hold)
}

fn enter_again(locks: &Locks, outer: &Arc<Hold>, options: LockOptions) -> Result<Arc<Hold>, Error> {
    if !outer.granted_kind().covers(options.kind) {
        let is_upgrade = outer.granted_kind() == Kind::Read && !options.kind.is_shared();
        let found = format!(
            "{} held by `{}` in this call chain{}",
            outer.granted_kind(),
            outer.function(),
            if is_upgrade {
                ", which cannot be upgraded, since two readers would wait for each other (take the write lock first)"
            } else {
                ""
            }
        );
        return Err(Error::WrongKind { path: outer.path().clone(), found });
    }
    outer.check().map_err(|reason| outer.error(reason))?;
    let hold = Hold::nested(outer, options);
    // Not as a new one: the outer hold may have been taken away at this moment, and its overseer with it.
    locks.reaper().watch(&hold);
    Ok(hold)
}

impl Call {
    fn over(self, locks: Locks, hold: Result<Arc<Hold>, Error>) -> Result<Guard, Error> {
        let Self { span, asked } = self;
        match hold {
            Ok(hold) => {
                // First: it gives the lock back should a subscriber panic.
                let guard = Guard::new(hold, locks, span);
                observe::granted(guard.span(), guard.hold(), asked);
                Ok(guard)
            }
            Err(error) => {
                observe::refused(&span, locks.clock(), asked, &error);
                Err(error)
            }
        }
    }
}
