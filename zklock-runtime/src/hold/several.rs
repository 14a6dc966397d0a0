//! The hold of a call that locks several paths: nested in one for each path, and over as soon as one of them is.

use std::{slice, sync::Arc};

use super::{Hold, Lease, Slot};
use crate::{background::clock::Tick, error::LostReason, hold::Grant, options::LockOptions};

/// What a hold is nested in.
pub(super) enum Parents {
    /// The grant itself, with the validity of its session where the backend has sessions.
    None(Option<Arc<Lease>>),
    /// The hold that was entered again.
    Again(Arc<Hold>),
    /// One for each path, in their order.
    Several(Box<Parts>),
}

/// In a box, so that holds of one path are no larger for it.
pub(super) struct Parts(Vec<Arc<Hold>>);

impl Parents {
    pub(super) fn as_slice(&self) -> &[Arc<Hold>] {
        match self {
            Self::None(_) => &[],
            Self::Again(parent) => slice::from_ref(parent),
            Self::Several(parts) => &parts.0,
        }
    }
}

impl Hold {
    /// One hold for all of `parts`, of which there is at least one. It gives them back with itself, and its limit is theirs.
    pub(crate) fn several(parts: &[Arc<Self>]) -> Arc<Self> {
        let first = &parts[0];
        if parts.len() == 1 {
            return first.clone();
        }
        let options = LockOptions { kind: first.kind(), timeout: None, wait: None, function: first.function };
        let grant = Grant {
            path: first.path.clone(),
            options,
            token: first.token,
            attempt: first.attempt,
            lease: Parents::Several(Box::new(Parts(parts.to_vec()))),
        };
        let slot = Slot { place: None, overseer: None, work: None };
        Arc::new(Self::build(grant, first.clock().now(), Tick::NEVER, slot))
    }

    /// The holds of its single paths: itself, where it has one.
    pub(crate) fn parts(self: &Arc<Self>) -> &[Arc<Self>] {
        if let Parents::Several(parts) = &self.parents { &parts.0 } else { slice::from_ref(self) }
    }

    /// Those of a hold that is made of others; else none.
    pub(super) fn joint(&self) -> &[Arc<Self>] {
        if let Parents::Several(parts) = &self.parents { &parts.0 } else { &[] }
    }

    /// Whether both are of one grant, or have one among their paths.
    #[cfg(feature = "sqlx")]
    pub(crate) fn shares_path_with(self: &Arc<Self>, other: &Arc<Self>) -> bool {
        self.parts().iter().any(|part| other.parts().iter().any(|other| other.root_id() == part.root_id()))
    }

    /// Starts the time anew for which it may be held, from now on.
    pub(crate) fn restart(self: &Arc<Self>, options: LockOptions) -> Result<(), LostReason> {
        let end = options.timeout.map_or(Tick::NEVER, |timeout| self.clock().now() + timeout);
        for part in self.parts() {
            part.move_deadline(end.min(part.outer_deadline()))?;
        }
        Ok(())
    }

    /// The one among its parts that is over, for what is told about it.
    pub(super) fn part_that_ended(&self) -> &Self {
        self.joint().iter().find(|part| part.loss().is_some()).map_or(self, |part| part)
    }
}
