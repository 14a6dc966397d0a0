//! How a hold stands in the queue.

#[cfg(any(feature = "postgres", feature = "mysql"))]
use std::any::{Any, TypeId};
use std::{
    fmt,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
};

use uuid::Uuid;

use super::{Hold, Overseer, Slot};
use crate::error::Error;

/// What stands in the queue for a hold.
pub(crate) trait Contender: Send + fmt::Debug {
    /// Starts to take the contender away, and sees it through without the caller. `done` is dropped when it is gone,
    /// or can block nobody any more.
    fn release(self: Box<Self>, done: Done);

    /// The id by which another process can resume it, if it outlives this one.
    fn resume_id(&self) -> Option<Uuid> {
        None
    }

    /// Whether `release` leaves such a contender in the queue.
    fn detach_on_release(&mut self, _detach: bool) {}

    /// Turns a writer into a reader at the same place in the line. Called with the hold locked, so the work belongs in the future;
    /// `release` may come at any moment of it. Contenders that are never writers keep the default.
    fn downgrade(&mut self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        Box::pin(async { Err(Error::Config { reason: "only a write lock can be downgraded".to_owned() }) })
    }

    /// The connection of the transaction that took the lock, for whoever goes on with it, if it is of that type.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    fn connection(&mut self, _wanted: TypeId) -> Option<Box<dyn Any + Send>> {
        None
    }
}

/// A backend in which nothing stands in the queue but the hold itself, with one overseer for all.
pub(crate) trait Register: Send + Sync {
    fn overseer(&self) -> Option<&Arc<dyn Overseer>>;
    /// Takes the hold out: it is gone when this returns.
    fn take_out(self: Arc<Self>, hold: &Hold);
    /// Turns a writer into a reader.
    fn downgrade(self: Arc<Self>, hold: &Hold);
}

/// How a hold stands in the queue.
pub(super) enum Place {
    Contender(Box<dyn Contender>),
    Registered(Arc<dyn Register>),
}

impl Place {
    pub(super) fn overseer(&self) -> Option<&Arc<dyn Overseer>> {
        match self {
            Self::Contender(_) => None,
            Self::Registered(register) => register.overseer(),
        }
    }
}

impl Hold {
    pub(super) fn let_go(self: &Arc<Self>, going: Slot) {
        if let Some(overseer) = going.overseer() {
            overseer.let_go(self);
        }
        match going.place {
            Some(Place::Contender(contender)) => contender.release(Done(Some(self.clone()))),
            Some(Place::Registered(register)) => {
                let _gone = Gone(self);
                register.take_out(self);
            }
            None if self.is_nested() => self.mark_gone(),
            None => {}
        }
    }

    /// The connection of the transaction that took the lock, if one did, and nobody has gone on with it yet.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn take_connection<C: 'static>(&self) -> Option<C> {
        let connection = match &mut self.slot().place {
            Some(Place::Contender(contender)) => contender.connection(TypeId::of::<C>()),
            _ => None,
        };
        connection?.downcast().ok().map(|connection| *connection)
    }

    pub(crate) fn resume_id(&self) -> Option<Uuid> {
        match &self.slot().place {
            Some(Place::Contender(contender)) => contender.resume_id(),
            _ => None,
        }
    }

    pub(crate) fn detach_on_release(&self, detach: bool) {
        if let Some(Place::Contender(contender)) = &mut self.slot().place {
            contender.detach_on_release(detach);
        }
    }

    /// Whether it turned out to be gone when it was detached.
    pub(crate) fn was_not_detached(&self) -> bool {
        self.lease().is_some_and(super::Lease::has_ended)
    }

    fn mark_gone(&self) {
        self.gone.store(true, Ordering::SeqCst);
        self.notify();
    }
}

/// Dropped when a contender is gone.
#[derive(Debug)]
pub(crate) struct Done(pub(super) Option<Arc<Hold>>);

#[cfg(feature = "zookeeper")]
impl Done {
    /// A contender that was to stay is gone. Such a one has a validity of its own, which carries the news.
    pub(crate) fn not_detached(self) {
        if let Some(lease) = self.0.as_deref().and_then(Hold::lease) {
            lease.end();
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(hold) = &self.0 {
            hold.mark_gone();
        }
    }
}

/// The same without a share in the hold, where its end is waited for: on whatever way, since wakers are the code of others.
struct Gone<'a>(&'a Hold);

impl Drop for Gone<'_> {
    fn drop(&mut self) {
        self.0.mark_gone();
    }
}
