//! Presents the calls in a waiting room as waiters of the lock that they want.
//!
//! A waiting room is a second lock, in which calls queue while an open transaction has their path's fence row
//! locked. Such a call can take the path itself again and again, for a moment each time. The store cannot tell it
//! from a holder whose body is running, so this module reads such a lock until that entry is gone or has stayed
//! for longer.

use std::{collections::BTreeMap, time::Duration};

use super::in_time;
use crate::{
    error::Error,
    path::{LockPath, room},
    store::admin::{AdminStore, EntryKind, LockEntry, LockPage, LockStatus, PathRange},
};

/// The pauses between the reads. Together, they outlast the usual grant of a blocked call.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(120), Duration::from_millis(180), Duration::from_millis(300)];

/// How many rooms of one path are read, if they are not on the page. Each list of paths has a room of its own.
const MOST_ROOMS: usize = 100;

pub(super) async fn list(store: &dyn AdminStore, range: PathRange<'_>) -> Result<LockPage, Error> {
    let mut page = in_time(store, store.list(range)).await?;
    let mut listing = Listing::new(std::mem::take(&mut page.locks), range);
    let last = listing.0.keys().rfind(|path| path.starts_with('/')).cloned();

    // A room sorts after its lock, and may have no lock in the store. Keep both on one page.
    if let Some(next) = &mut page.next
        && let Some(awaited) = room::awaited_path(next)
        && awaited > last.as_deref().unwrap_or(range.from)
    {
        *next = awaited.to_owned();
    }

    if let Some((last, path)) =
        last.and_then(|last| Some((listing.0.get_mut(&last)?, LockPath::new(&last).ok()?)))
        && last.rooms.iter().all(|room| room.path != last.status.path)
        && (room::of_path(&path).is_none()
            || page.next.as_ref().is_some_and(|next| next.starts_with(&format!("{path} "))))
    {
        last.rooms = read_rooms(store, &path).await;
    }

    // A blocked call holds the path for a moment at a time, so only a holder that outlasts these pauses is
    // listed.
    for pause in PAUSES {
        if listing.0.values().any(Lock::is_in_doubt) {
            tokio::time::sleep(pause).await;
            let later = in_time(store, store.list(range)).await?;
            let is_covered =
                |lock: &&mut Lock| later.next.as_ref().is_none_or(|next| lock.status.path < *next);
            for lock in listing.0.values_mut().filter(|lock| lock.is_in_doubt()).filter(is_covered) {
                lock.keep_holders(later.locks.iter().find(|later| later.path == lock.status.path));
            }
        }
    }

    page.locks = listing.0.into_values().map(Lock::merge).collect();
    Ok(page)
}

pub(super) async fn show(store: &dyn AdminStore, path: &LockPath) -> Result<LockStatus, Error> {
    let status = in_time(store, store.show(path)).await?;
    let mut lock = Lock { status, rooms: read_rooms(store, path).await };
    for pause in PAUSES {
        if lock.is_in_doubt() {
            tokio::time::sleep(pause).await;
            lock.keep_holders(Some(&in_time(store, store.show(path)).await?));
        }
    }
    Ok(lock.merge())
}

/// Returns the occupied rooms of `path`. Errors are ignored, because the permissions may cover only the lock's own
/// path, and calls then use no room either.
async fn read_rooms(store: &dyn AdminStore, path: &LockPath) -> Vec<LockStatus> {
    let prefix = &format!("{path}{} ", room::SUFFIX);
    let of_lists = in_time(store, store.list(PathRange { prefix, from: prefix, limit: MOST_ROOMS })).await;
    let of_lists = of_lists.unwrap_or_default().locks;
    let mut names = Vec::from_iter(own_room(path));
    names.extend(of_lists.iter().filter_map(|room| LockPath::new(&room.path).ok()));
    let mut rooms = Vec::new();
    for name in names {
        rooms.extend(in_time(store, store.show(&name)).await.ok().filter(is_room));
    }
    rooms
}

/// Returns the room of the calls that lock only `path`. The room of a very long path is named after a hash, which
/// only a build with transactions can compute.
fn own_room(path: &LockPath) -> Option<LockPath> {
    let room = room::of_path(path);
    #[cfg(feature = "sqlx")]
    let room = room.or_else(|| Some(room::of(&path.clone().into())));
    room
}

fn is_room(status: &LockStatus) -> bool {
    let is_waiter = |entry: &LockEntry| {
        entry.kind == EntryKind::Exclusive
            && !entry.function.as_ref().is_some_and(|name| name.starts_with(room::NO_ROOM))
    };
    room::awaited_path(&status.path).is_some() && status.holders.first().is_some_and(is_waiter)
}

/// The locks of one page, by their paths.
struct Listing(BTreeMap<String, Lock>);

impl Listing {
    /// Assigns each room in `listed` to its lock. A room is left out if its lock belongs to an earlier page.
    fn new(listed: Vec<LockStatus>, range: PathRange<'_>) -> Self {
        let (rooms, locks): (Vec<_>, Vec<_>) = listed.into_iter().partition(is_room);
        let mut locks: BTreeMap<_, _> =
            locks.into_iter().map(|status| (status.path.clone(), Lock::new(status))).collect();

        for room in rooms {
            let awaited = if room::may_be_cut(&room.path) {
                // Unless the lock is in the store, its path is unknown, and the room is listed under its own name.
                let room_of = |path: &str| own_room(&LockPath::new(path).ok()?);
                locks
                    .keys()
                    .find(|path| room_of(path).is_some_and(|own| own.as_str() == room.path))
                    .map(String::as_str)
            } else {
                room::awaited_path(&room.path)
            };
            let path = awaited.unwrap_or(&room.path).to_owned();
            if range.contains(&path) {
                let empty = Lock::new(LockStatus::new(&path, Vec::new(), 0));
                locks.entry(path).or_insert(empty).rooms.push(room);
            }
        }

        Self(locks)
    }
}

/// A lock as the store reports it, with its occupied rooms.
struct Lock {
    status: LockStatus,
    rooms: Vec<LockStatus>,
}

impl Lock {
    fn new(status: LockStatus) -> Self {
        Self { status, rooms: Vec::new() }
    }

    /// Returns whether a holder may be a blocked call.
    fn is_in_doubt(&self) -> bool {
        !self.rooms.is_empty() && !self.status.holders.is_empty()
    }

    /// Removes the holders that a `later` read of the lock no longer shows.
    fn keep_holders(&mut self, later: Option<&LockStatus>) {
        let later = later.map_or(&[][..], |later| &later.holders);
        self.status
            .holders
            .retain(|old| later.iter().any(|new| new.name == old.name && new.number == old.number));
    }

    fn merge(self) -> LockStatus {
        let Self { mut status, rooms } = self;
        status.blocked_by_transaction = !rooms.is_empty() && status.holders.is_empty();
        if status.blocked_by_transaction {
            // The calls in the lock's own queue are in a room too, or are about to enter one.
            status.waiting = 0;
            status.waiters = Vec::new();
        }

        // While a holder runs its body, the first call of a room is usually in the lock's own queue too.
        let listed = usize::from(status.waiting > 0);
        for room in rooms {
            status.waiting += room.waiting + room.holders.len() - listed;
            let entries = room.holders.into_iter().skip(listed).chain(room.waiters);
            status.waiters.extend(entries.map(|entry| LockEntry { held_path: None, ..entry }));
        }
        status.waiters.truncate(LockStatus::MAX_WAITERS);

        if room::awaited_path(&status.path).is_some() {
            for name in status
                .holders
                .iter_mut()
                .chain(&mut status.waiters)
                .filter_map(|entry| entry.function.as_mut())
            {
                *name = name.trim_start_matches(room::NO_ROOM).to_owned();
            }
        }

        status
    }
}
