//! What a session writes, and what comes of it.

use std::sync::Arc;

use zookeeper_client as zk;

/// Something to be written, all of it or nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// An ephemeral sequential node, whose name starts with `prefix`.
    Contender { directory: Arc<str>, prefix: String, tag: Vec<u8>, way: Way },
    /// An ephemeral node of this very path, with another version than `unlike`.
    Plain { path: Arc<str>, tag: Vec<u8>, unlike: Option<i32> },
    /// No node any more.
    Delete {
        path: Arc<str>,
        /// The transaction that made the directory of a contender, where known: with the node in it, it is still that one.
        made_in: Option<i64>,
        /// Only while it has this one.
        version: Option<i32>,
        /// Another session may be waiting for it.
        is_awaited: bool,
    },
    /// Nor the directory that it was the last one in.
    DeleteLast { path: Arc<str>, directory: Arc<str> },
}

/// How a contender comes into its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// The directory is made with it.
    Founds,
    /// It is there.
    Joins,
}

/// What was written.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Written {
    Contender {
        path: String,
        created: Created,
        /// The transaction that made the directory.
        directory: i64,
        /// How many children the directory had with this one, if that was asked.
        children: Option<i32>,
    },
    Plain(Created),
    Gone,
}

/// What the server says of a node that it has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Created {
    pub(super) czxid: i64,
    /// Which one of its transaction.
    pub(super) place: u16,
    /// How often it was written to since.
    pub(super) version: i32,
}

/// Why something was not written, or may not have been.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) step: Step,
    pub(super) error: zk::Error,
    /// Where it would stand among what was made in the transaction, if that took place after all.
    pub(super) place: u16,
}

/// The part of it that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Directory,
    Node,
    /// Writing to the directory, which tells how many are in it.
    Count,
}
