//! Tells the application's Tokio runtimes apart.
//!
//! Tokio 1.49 has stabilized `Handle::id`. zklock also builds with Tokio 1.48, which cannot identify a runtime, so
//! that a program which has pinned that version keeps working.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use tokio::runtime::Handle;

/// The hash of a `tokio::runtime::Id`. Code that builds with Tokio 1.48 cannot name that type.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct RuntimeId(u64);

impl RuntimeId {
    /// Returns the id of `runtime`, or `None` with Tokio 1.48.
    pub(super) fn of(runtime: &Handle) -> Option<Self> {
        let id = runtime.id();
        let is_placeholder = size_of_val(&id) == 0;
        (!is_placeholder).then(|| Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(id)))
    }
}

/// Provides `Handle::id` if Tokio does not. The compiler prefers an inherent method to that of a trait.
#[allow(dead_code, reason = "only Tokio 1.48 lacks the inherent method")]
trait MissingId {
    fn id(&self) -> Placeholder {
        Placeholder
    }
}

impl MissingId for Handle {}

#[allow(dead_code, reason = "only Tokio 1.48 lacks the inherent method")]
#[derive(Hash)]
struct Placeholder;
