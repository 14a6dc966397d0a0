//! What the attribute of zklock runs on. Use the crate `zklock`, which re-exports all of it.

#[doc(hidden)]
pub mod private;

mod acquire;
mod backend;
mod builder;
mod clock;
mod context;
mod engine;
mod error;
#[cfg(feature = "sqlx")]
mod fences;
mod guard;
#[cfg_attr(not(feature = "sqlx"), allow(dead_code, reason = "no database, no transaction"))]
mod hold;
mod install;
mod kind;
mod lead;
mod lock;
mod locks;
mod nested_wait;
mod observe;
#[cfg(feature = "sqlx")]
mod once;
mod options;
mod outcome;
mod path;
mod paths;
mod reaper;
mod resume;
mod run;
mod timers;
mod token;
#[cfg(feature = "sqlx")]
mod transaction;
mod waits;

#[cfg(feature = "sqlx")]
pub use backend::sql::{LockDatabase, lock_tables_sql};
#[cfg(feature = "zookeeper")]
pub use backend::zookeeper::Acl;
pub use backend::{Deletes, QueueEntry};
pub use builder::LocksBuilder;
pub use clock::TestClock;
pub use error::{Cause, Error, LostReason};
pub use guard::Guard;
pub use lead::Term;
pub use lock::Lock;
pub use locks::Locks;
pub use observe::{HeldLock, HoldPhase, Snapshot, WaitingLock};
#[cfg(feature = "sqlx")]
pub use once::OnceCall;
pub use outcome::{Commits, FromLockError};
pub use path::LockPath;
pub use resume::{Resume, ResumeToken};
pub use token::{Ensemble, FencingToken};
#[cfg(feature = "sqlx")]
pub use transaction::{Database, Replay, TestTransaction, TxParam, fence_table_sql, once_table_sql};
