//! The nodes that represent locks on the server.
//!
//! [`node`] describes a node that we created, and [`names`] and [`tag`] define its name and data.
//! [`own`] ties the node to a value whose drop makes the [`janitor`] delete it, which keeps G5
//! (every exit releases) and G8 (no orphan). [`watches`] detects deletions, for waiters and for G7
//! (loss). [`exists`] and [`unreadable`] cope with missing permissions, and [`parents`] creates
//! directories. [`create`] settles whether a request has created a node.

pub(super) mod create;
pub(super) mod exists;
pub(super) mod janitor;
pub(super) mod names;
pub(super) mod node;
pub(super) mod own;
pub(super) mod parents;
pub(super) mod tag;
pub(super) mod unreadable;
pub(super) mod watches;
