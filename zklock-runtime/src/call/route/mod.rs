//! Chooses the route of a call that has a transaction, which is the way in which the call gets its lock
//! and that transaction. The other modules only follow these choices.
//!
//! | call | when | function | choice |
//! |---|---|---|---|
//! | `transactional` | before the lock | [`via`], [`via_unevaluated`] | a transaction lock or the queue |
//! | `transactional` | before the lock | `reenters_until_commit` | the steps of `until_commit` instead |
//! | `transactional` | at the request | [`unless_overtaking`] | the queue after all |
//! | both | in a given transaction | [`outer_owner`] | the tables of zklock's pool, of a test or of the application |
//! | `until_commit` | before the lock | [`is_enclosing`] | on PostgreSQL, a joined call or a takeover |
//! | `until_commit` | in a takeover | `may_lock_directly` | a transaction lock or the queue |
//!
//! A *transaction lock* is taken inside the database transaction, without a queue entry. In a *takeover*,
//! the application's PostgreSQL transaction becomes the holder of the lock.
//!
//! One value cannot hold all these choices in advance, because the facts arrive at different times. For
//! example, a `pool` expression that calls a function is evaluated only under the lock. A call that is
//! allowed a transaction lock still joins the queue if its path stays taken.

#[cfg(feature = "postgres")]
mod reentry;
mod transactional;
mod until_commit;

pub(crate) use self::transactional::{via, via_unevaluated};
#[cfg(feature = "postgres")]
pub(super) use self::{reentry::reenters_until_commit, until_commit::may_lock_directly};
pub(super) use self::{
    transactional::{outer_owner, unless_overtaking},
    until_commit::is_enclosing,
};
