//! Tests the memory use of a held lock.

use std::mem::size_of;

use crate::{
    hold::Hold,
    store::zookeeper::{
        call::claim::Claimant,
        mutex::fair::queue::FairQueue,
        nodes::{node::Node, own::OwnNode},
        session::Live,
    },
};

/// Bounds the memory of each held fair lock, apart from one copy of its path. The hash tables use
/// at most twice the size of their entries.
#[cfg(target_pointer_width = "64")]
#[test]
fn a_held_lock_is_small() {
    let apart =
        size_of::<Hold>() + size_of::<OwnNode>() + size_of::<Node>() + size_of::<FairQueue<Claimant>>();
    assert!(apart <= 440, "{apart}");
    assert!(size_of::<Live>() <= 16, "of the session's nodes");
}
