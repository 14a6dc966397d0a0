//! Remembers which `Lost` and `Overrun` errors an idempotency key makes safe to repeat.
//!
//! Other variants store this fact in their `Cause`. These two have no `Cause`, and a public variant
//! cannot gain a field. Such an error therefore gets a copy of its path that no other error shares,
//! and this module keeps a weak reference to that copy. Clones of the error keep the mark.

use std::sync::{Arc, Weak};

use crate::{path::LockPath, sync::Mutex};

/// The marked paths. A weak reference keeps its address from being reused.
static MARKED: Mutex<Vec<Weak<str>>> = Mutex::new(Vec::new());

/// Replaces `path` with a marked copy.
#[cfg(feature = "sqlx")]
pub(super) fn mark(path: &mut LockPath) {
    *path = path.unshared();
    let mut marked = MARKED.lock();
    marked.retain(|text| text.strong_count() > 0);
    marked.push(Arc::downgrade(path.text()));
}

pub(super) fn is_marked(path: &LockPath) -> bool {
    MARKED.lock().iter().any(|text| std::ptr::addr_eq(text.as_ptr(), Arc::as_ptr(path.text())))
}
