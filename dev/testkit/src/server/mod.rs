//! Process management that all test servers share.
//!
//! `program` finds a server's executable, and `folder` gives the server a temporary directory.
//! `process` starts, pauses and kills the server together with its child processes, under an
//! unprivileged `account` if necessary. `listening` waits until the server's log reports that it is
//! ready.
//!
//! The first `Folder` also starts a watchdog process, which kills the remaining servers and removes
//! their files when the test process ends.

mod account;
mod folder;
mod listening;
mod process;
mod program;

pub(crate) use self::listening::{Server, port_was_taken};
pub(crate) use account::Account;
pub use folder::Folder;
pub(crate) use process::{Launch, Process};
pub(crate) use program::find_program;
