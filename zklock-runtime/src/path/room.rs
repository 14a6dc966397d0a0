//! The path under which a store keeps the waiting room of a lock.
//!
//! A waiting room is a second lock, in which calls queue while an open transaction has locked their fence row.
//!
//! A room is a sibling of the lock's first path, such as `/orders/42 (waiting)`. It therefore has the
//! same parent and ACL on ZooKeeper, and is listed directly after the lock. Templates escape spaces and
//! parentheses, so no value can produce such a path.
//!
//! A literal path can still look like a room. The queue entries of such a lock spell their function as an
//! absolute path, such as `::shop::pay`, so that an operator's listing can tell the lock from a room.

use std::collections::BTreeMap;
#[cfg(feature = "sqlx")]
use std::hash::{DefaultHasher, Hash, Hasher};

#[cfg(feature = "sqlx")]
use sha2::{Digest, Sha256};

#[cfg(feature = "sqlx")]
use super::list::Paths;
use super::{LockPath, MAX_PATH};
use crate::sync::Mutex;

pub(crate) const SUFFIX: &str = " (waiting";

/// The start of the function's name in the entries of a lock that only looks like a room.
pub(crate) const NO_ROOM: &str = "::";

/// The number of hexadecimal digits that tell the rooms of different lists apart.
const HASH_LENGTH: usize = 16;

/// Returns the room of the calls that lock only `path`, unless that path is too long for the suffix.
pub(crate) fn of_path(path: &LockPath) -> Option<LockPath> {
    let room = format!("{path}{SUFFIX})");
    (room.len() <= MAX_PATH).then(|| LockPath(room.into()))
}

/// Returns the room of the calls that lock `paths`. If two lists used one room, its first call could
/// wait for a fence row that a later call's transaction has locked.
#[cfg(feature = "sqlx")]
pub(crate) fn of(paths: &Paths) -> LockPath {
    if let Some(room) = of_path(paths.first())
        && paths.iter().nth(1).is_none()
    {
        return room;
    }

    let suffix = format!("{SUFFIX} {:.HASH_LENGTH$})", hex::encode(Sha256::digest(paths.name())));
    let first = paths.first().as_str();
    LockPath(format!("{}{suffix}", &first[..first.floor_char_boundary(MAX_PATH - suffix.len())]).into())
}

/// Returns the key under which a `Locks` remembers the room of `paths`.
#[cfg(feature = "sqlx")]
pub(crate) fn key(paths: &Paths) -> u64 {
    let mut hasher = DefaultHasher::new();
    paths.iter().for_each(|path| path.hash(&mut hasher));
    hasher.finish()
}

/// Returns the name that the queue entry of `function` on `path` shows.
pub(crate) fn function_label(path: &LockPath, function: &'static str) -> &'static str {
    // A program has a fixed number of such names, and each is allocated once.
    static LABELS: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
    if awaited_path(path.as_str()).is_none() {
        return function;
    }
    LABELS.lock().entry(function).or_insert_with(|| format!("{NO_ROOM}{function}").leak())
}

/// Returns whether the name of `room` may contain only the start of its lock's path.
pub(crate) fn may_be_cut(room: &str) -> bool {
    room.len() + char::MAX_LEN_UTF8 > MAX_PATH && !room.trim_end_matches(')').ends_with(SUFFIX)
}

/// If `path` looks like a room, returns the first path for which its calls wait.
pub(crate) fn awaited_path(path: &str) -> Option<&str> {
    let (awaited, rest) = path.strip_suffix(')')?.rsplit_once(SUFFIX)?;
    let is_hash = |hash: &str| hash.len() == HASH_LENGTH && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    (rest.is_empty() || rest.strip_prefix(' ').is_some_and(is_hash)).then_some(awaited)
}

#[cfg(all(test, feature = "sqlx"))]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn the_room_of_a_list_keeps_its_released_name() {
        let paths = Paths::new(["/b", "/a"].into_iter().map(LockPath::new)).unwrap();
        // The hash is that of `/a//b`.
        assert_eq!(of(&paths).as_str(), "/a (waiting 13c7a6eeec2ab0e2)");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_room_is_a_valid_path_that_leads_back_to_its_lock(
            names in prop::collection::btree_set("(/[a-zä ()]{1,59}){1,4}|/(ä{200,235})/[a-z]{1,8}", 1..3),
        ) {
            let paths = Paths::new(names.iter().map(|name| LockPath::new(name))).unwrap();
            let (room, first) = (of(&paths), paths.first().as_str());
            prop_assert!(LockPath::new(room.as_str()).is_ok());
            prop_assert_eq!(awaited_path(first), None);
            let awaited = awaited_path(room.as_str()).unwrap();
            prop_assert!(first == awaited || first.len() > 450 && first.starts_with(awaited));
            prop_assert_eq!(room == of(&paths.first().clone().into()), names.len() == 1);
        }
    }
}
