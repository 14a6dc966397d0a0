//! The runtime behind the `#[zk_lock]` attribute. Applications should depend on the `zklock` crate,
//! which re-exports everything in this crate.
//!
//! `docs/internals/architecture.md` in the repository describes the layers of this crate. Comments refer to
//! zklock's promises by number, G1 to G15, which `docs/concepts/promises.md` defines.

// A build with only some features leaves shared code unused. Only the full build reports unused code, so an item
// needs a `cfg` only if it is public or cannot compile without that feature.
#![cfg_attr(not(feature = "_all-tests"), allow(dead_code, unused_imports, unused_variables))]

#[macro_use]
mod debug;

#[doc(hidden)]
pub mod private;
mod typed;

mod api;
mod background;
mod backlog;
mod backoff;
mod boxed;
mod call;
mod call_limit;
mod collect;
mod error;
mod function_id;
mod handle;
mod hold;
mod kind;
mod logging;
mod observe;
mod options;
mod path;
mod store;
mod sync;
#[cfg(test)]
mod test_size;
mod token;
#[cfg(feature = "sqlx")]
mod transaction;
mod unwind;

pub use api::admin::Admin;
#[cfg(feature = "sqlx")]
pub use api::after_commit::after_commit;
pub use api::blocking;
pub use api::builder::LocksBuilder;
#[cfg(feature = "axum")]
pub use api::idempotency_key::IdempotencyKey;
pub use api::job::OncePerJob;
pub use api::leader::Term;
pub use api::lock::Lock;
#[cfg(feature = "sqlx")]
pub use api::lock_database::{LockDatabase, lock_tables_sql};
#[cfg(feature = "sqlx")]
pub use api::once::{OnceCall, track_replay};
pub use api::outcome::{Commits, FromLockError};
pub use api::resume::{Resume, ResumeToken};
#[cfg(feature = "postgres")]
pub use api::until_commit::until_commit_function_sql;
pub use background::clock::TestClock;
pub use call::job::Due;
#[cfg(all(feature = "sea-orm", feature = "sqlx"))]
pub use call::sea_orm::{SeaOrmDatabase, SeaOrmTx, sea_orm_pool};
pub use error::{Cause, Error, LostReason, is_retryable, may_have_committed};
pub use handle::guard::Guard;
pub use handle::locks::Locks;
#[cfg(feature = "metrics")]
pub use observe::MetricsObserver;
pub use observe::{CallInfo, Event, Health, HeldLock, HoldPhase, Observer, Snapshot, WaitingLock};
pub use path::LockPath;
pub use store::admin::{EntryKind, LockEntry, LockPage, LockStatus};
pub use store::job::{JobOutcome, JobRecord};
#[cfg(feature = "zookeeper")]
pub use store::zookeeper::Acl;
pub use store::{Deletes, QueueEntry};
pub use token::{Ensemble, FencingToken};
#[cfg(feature = "postgres")]
pub use transaction::begin_function_sql;
#[cfg(feature = "sqlx")]
pub use transaction::{
    Database, Replay, Source, SqlError, SqlTransaction, TestTransaction, TxParam, fence_table_sql,
    once_table_sql,
};
