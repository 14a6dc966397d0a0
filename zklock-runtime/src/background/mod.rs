//! The background thread, its timers and the clock.

pub(crate) mod clock;
pub(crate) mod thread;
pub(crate) mod timers;
