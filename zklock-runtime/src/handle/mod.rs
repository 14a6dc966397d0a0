//! The handles that every call uses.

pub(crate) mod deadlock;
pub(crate) mod guard;
pub(crate) mod locks;
