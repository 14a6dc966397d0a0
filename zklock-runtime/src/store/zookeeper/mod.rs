//! Locks on a ZooKeeper ensemble.
//!
//! One session for a `Locks` ([`store`]), shared by all its locks ([`session`], kept by [`supervisor`]), which speaks with the server
//! on a thread of its own ([`io`]); more of them where there are very many locks ([`sessions`]). Each [`call`] [`start`]s on the
//! thread of its caller and has a [`task`] of its own only where it must do more than wait. A fair lock is a directory of contenders
//! ([`fair`], whose decision is [`queue`]), an unfair one a plain node ([`plain`], wanted by the tasks of a session in a queue
//! of their own, [`local`]). What was created ([`entry`]) is owned by a value ([`contender`]) that hands it to the
//! [`janitor`] when dropped; what is written travels together ([`group`]). One persistent
//! node at the root of the server is ours and stays, whatever the chroot: the id of the ensemble ([`ensemble::NODE`]).
//!
//! Read-write locks, permits and locks with a TTL use the same sessions, and a simpler [`recipe`].
//!
//! Imports point down, except among the files whose values own each other, so that a lock passes on without a task. A [`session`]
//! owns its queues ([`directories`], [`local`], [`group`]). These keep the calls that wait ([`claim`], [`call`]) and their nodes
//! ([`contender`], [`janitor`]), which keep their session ([`home`]). None of them imports the steps of an acquire.
//! [`line`](mod@line) and [`bell`] stand below them: they are generic over who waits.
//!
//! **Assumed**: all servers of an ensemble have the same limits for session timeouts (`minSessionTimeout`,
//! `maxSessionTimeout`, `tickTime`). The timeout is agreed upon anew with each connection, and zookeeper-client (0.11.2)
//! tells only what the first one agreed upon: a later server with a lower maximum would end a session while its locks
//! still count as held.

mod address;
mod answer;
mod attempt;
mod backoff;
mod bell;
mod call;
mod claim;
mod config;
mod contender;
mod directories;
mod ends;
mod ensemble;
mod entry;
mod exists;
mod fair;
mod group;
mod heard;
mod home;
mod inspect;
mod io;
mod janitor;
mod known;
mod line;
mod local;
mod looks;
#[cfg(test)]
mod model;
mod names;
mod node;
mod order;
mod outlet;
mod parents;
mod plain;
mod progress;
mod queue;
mod reach;
mod recipe;
mod reserved;
mod room;
mod session;
mod sessions;
mod share;
mod start;
mod store;
mod supervisor;
mod tag;
mod task;
#[cfg(test)]
mod tests;
mod unread;
mod valve;
mod watched;
mod weight;
mod witness;
mod worlds;
mod write;

pub use self::config::Acl;
pub(crate) use self::{address::Address, config::Config, known::Known, sessions::Sessions, share::Limit};
