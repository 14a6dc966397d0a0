//! Selects the wording for the reader of a message. A programmer needs the names of Rust methods, and
//! a user of the command needs flags.
//!
//! The choice is made where a message is built, so the user's own text in it is never changed.

use std::sync::atomic::{AtomicBool, Ordering};

/// The flag is process-wide, because many errors are built without a `Locks`.
static IS_COMMAND: AtomicBool = AtomicBool::new(false);

/// Makes all later messages of this process address a user of the command.
pub fn use_command_wording() {
    IS_COMMAND.store(true, Ordering::Relaxed);
}

/// Returns `command` in the `zklock` command, and `library` in all other programs.
pub fn library_or_command<T>(library: T, command: T) -> T {
    if IS_COMMAND.load(Ordering::Relaxed) { command } else { library }
}

/// Returns the name of the setting for ZooKeeper's credentials.
pub fn auth_name() -> &'static str {
    library_or_command("`auth`", "--zookeeper-auth")
}
