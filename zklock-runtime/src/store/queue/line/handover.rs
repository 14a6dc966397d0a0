//! Grants locks to waiters, and hands a lock from one task of this process to the next without a
//! round trip to the server.

use std::time::Duration;

use super::{Grant, Granted, Leaving, Lines, Place, Stage};
use crate::{background::clock::Tick, kind::Kind, path::LockPath};

/// The longest time for which an unfair lock passes between local tasks before other processes get
/// their turn. `MAX_HANDOVERS` limits the number of those handovers.
pub(super) const STAY: Duration = Duration::from_millis(20);
const STAYS: u32 = 1024;

/// If this many local entries directly follow the holder, handovers keep the path busy for long
/// enough that updates to the server can be delayed.
pub(super) const RESERVE: usize = 4;

/// If more additions and removals than this are pending, the batch is sent without delay.
const MOST_GATHERED: usize = 64;

impl<W, H, D> Lines<W, H, D> {
    /// Releases the lock that an entry holds. If `may_pass` is set, the next local waiter may get
    /// the lock without a round trip to the server.
    ///
    /// Dropping `done` reports that the release is complete. It is returned if that is already the
    /// case, and otherwise kept until the server has removed the entry.
    #[must_use = "it must not be dropped with anything locked"]
    pub(crate) fn released(
        &mut self,
        now: Tick,
        number: i64,
        done: D,
        may_pass: bool,
        mut grant: impl Grant<W, H>,
    ) -> Option<D> {
        let Some(place) = self.places.get(&number) else { return Some(done) };
        let Stage::Held { ticket, grant: last, first, .. } = place.stage else { return Some(done) };
        let next = Granted { handover: last.handover.saturating_add(1), ..last };
        // A reader or permit cannot hand over, because other holders may remain and only the server
        // knows about them. When the handover counter is exhausted, the server must issue a new
        // token.
        let may_pass = may_pass && !place.kind.is_shared() && next.handover > last.handover;
        let may_stay =
            may_pass && place.kind == Kind::Unfair && last.handover < STAYS && now.since(first) < STAY;
        if may_stay && self.pass_to(number, ticket, next, first, &mut grant) {
            return Some(done);
        }
        let Some(place) = self.remove(number) else { return Some(done) };
        let path = place.path.clone();
        if !place.waiters.is_empty() {
            self.add(Place { stage: Stage::Joining, ..place });
        }
        let is_passed = may_pass && self.pass_on(&path, ticket, next, now, &mut grant);
        let (done, gone) = if is_passed { (None, Some(done)) } else { (Some(done), None) };
        self.leaving.insert(number, Leaving { path: Some(path), done });
        gone
    }

    /// Returns whether the next batch can be delayed without making any waiter wait longer. That is
    /// the case if all pending work concerns paths that are being handed over between local tasks.
    pub(crate) fn may_gather(&self) -> bool {
        let joins =
            |number| self.places.get(number).is_some_and(|new| !new.once && self.has_reserve(&new.path));
        let leaves = |leaving: &Leaving<D>| {
            leaving.done.is_none() && leaving.path.as_ref().is_some_and(|path| self.has_reserve(path))
        };
        self.to_look == 0
            && self.admitting.is_empty()
            && self.new.len() + self.leaving.len() <= MOST_GATHERED
            && self.new.iter().all(joins)
            && self.leaving.values().all(leaves)
    }

    /// Returns whether a local entry holds the path exclusively and [`BACKLOG`] more local entries
    /// follow it, with no entry of another process in between.
    fn has_reserve(&self, path: &LockPath) -> bool {
        let (Some(ours), Some(holder)) = (self.paths.get(path), self.holder(path)) else { return false };
        let Stage::Held { ticket, .. } = holder.stage else { return false };
        let follow = |before, number| match self.places.get(number)? {
            Place { kind, stage: Stage::InLine { ticket, ahead, .. }, .. } if !kind.is_shared() => {
                (*ahead == Some(before)).then_some(*ticket)
            }
            _ => None,
        };
        !holder.kind.is_shared()
            && ours.waiting.len() >= RESERVE
            && ours.waiting.iter().take(RESERVE).try_fold(ticket, follow).is_some()
    }

    /// Turns the writer that holds this entry into a reader.
    pub(crate) fn downgrade(&mut self, number: i64) {
        let Some(place) = self.places.get_mut(&number) else { return };
        place.kind = Kind::Read;
        let path = place.path.clone();
        self.note(&path);
    }

    /// Hands the lock to the entry directly behind `ticket`, if that entry belongs to this process.
    /// This is safe without the server, because no entry can ever be inserted between the two.
    /// Returns whether a waiter took the lock.
    fn pass_on(
        &mut self,
        path: &LockPath,
        ticket: i64,
        next: Granted,
        now: Tick,
        grant: &mut impl Grant<W, H>,
    ) -> bool {
        while let Some((number, place)) = self.first(path) {
            let Stage::InLine { ticket: own, ahead: Some(ahead), .. } = place.stage else { return false };
            if ahead != ticket {
                return false;
            }
            if self.pass_to(number, own, Granted { place: number, ..next }, now, grant) {
                return true;
            }
            // All waiters of this entry have left. Remove it, which puts the next entry directly
            // behind `ticket`.
            self.leave(number);
        }
        false
    }

    /// Grants the lock to the first waiter of the entry that has not left, and returns whether
    /// there was one. `first` is the time when the entry first got the lock.
    pub(super) fn pass_to(
        &mut self,
        number: i64,
        ticket: i64,
        granted: Granted,
        first: Tick,
        grant: &mut impl Grant<W, H>,
    ) -> bool {
        let Some(place) = self.places.get_mut(&number) else { return false };
        while let Some((id, waiter)) = place.waiters.pop_front() {
            self.waiting.remove(&id);
            if let Some(hold) = grant(&place.path, granted, waiter) {
                place.stage = Stage::Held { ticket, grant: granted, first, hold };
                let path = place.path.clone();
                if let Some(ours) = self.paths.get_mut(&path) {
                    ours.waiting.remove(&number);
                    ours.held.insert(number);
                }
                self.note(&path);
                return true;
            }
        }
        false
    }
}
