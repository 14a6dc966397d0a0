//! The public entry points.

pub(crate) mod builder;
#[cfg(feature = "sqlx")]
pub(crate) mod fences;
pub(crate) mod leader;
pub(crate) mod lock;
#[cfg(feature = "sqlx")]
pub(crate) mod once;
pub(crate) mod outcome;
pub(crate) mod resume;
