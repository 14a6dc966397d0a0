//! Writes to the log without letting a panic in the subscriber reach the caller.

use std::panic::{self, AssertUnwindSafe};

/// Runs a closure that logs, records to a span or calls the observer, and catches any panic.
/// Tracing subscribers and observers are application code, and a panic in one must not skip the
/// caller's next step, such as releasing a lock.
pub(crate) fn tell(say: impl FnOnce()) {
    drop(panic::catch_unwind(AssertUnwindSafe(say)));
}

/// Logs to the target `zklock` through [`tell`]. Write the level, a colon, and the arguments of the
/// `tracing` macro for that level: `log!(warn: %error, "cannot connect")`.
macro_rules! log {
    ($level:ident: $($arguments:tt)+) => {
        $crate::logging::tell(|| tracing::$level!(target: "zklock", $($arguments)+))
    };
}
pub(crate) use log;
