//! What the attribute of zklock runs on. Use the crate `zklock`, which re-exports all of it.

#[doc(hidden)]
pub mod private;

mod api;
mod background;
mod call;
mod error;
mod handle;
#[cfg_attr(not(feature = "sqlx"), allow(dead_code, reason = "no database, no transaction"))]
mod hold;
mod kind;
mod observe;
mod options;
mod path;
mod store;
mod token;
#[cfg(feature = "sqlx")]
mod transaction;

pub use api::builder::LocksBuilder;
pub use api::leader::Term;
pub use api::lock::Lock;
#[cfg(feature = "sqlx")]
pub use api::once::OnceCall;
pub use api::outcome::{Commits, FromLockError};
pub use api::resume::{Resume, ResumeToken};
pub use background::clock::TestClock;
pub use error::{Cause, Error, LostReason};
pub use handle::guard::Guard;
pub use handle::locks::Locks;
pub use observe::{HeldLock, HoldPhase, Snapshot, WaitingLock};
pub use path::LockPath;
#[cfg(feature = "sqlx")]
pub use store::sql::{LockDatabase, lock_tables_sql};
#[cfg(feature = "zookeeper")]
pub use store::zookeeper::Acl;
pub use store::{Deletes, QueueEntry};
pub use token::{Ensemble, FencingToken};
#[cfg(feature = "sqlx")]
pub use transaction::{Database, Replay, TestTransaction, TxParam, fence_table_sql, once_table_sql};
