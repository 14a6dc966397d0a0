//! How a lock gets to a waiter, and from one task of this process to the next without the server.

use std::time::Duration;

use super::{Grant, Granted, Leaving, Lines, Place, Stage};
use crate::{background::clock::Tick, kind::Kind, path::LockPath};

/// For how long, and how often, an unfair lock goes from task to task before others get their chance.
pub(super) const STAY: Duration = Duration::from_millis(20);
const STAYS: u32 = 1024;

/// With so many of ours next in line, a path goes on without the server for long enough that news of it may wait.
pub(super) const RESERVE: usize = 4;

/// More news than this are worth an exchange.
const MOST_GATHERED: usize = 64;

impl<W, H, D> Lines<W, H, D> {
    /// The hold of a place is over: `done` is to be dropped when nobody has to wait for it any more. `may_pass`: the next one
    /// may get the lock without the server.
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
        // Others may still hold beside a sharer: only the server knows who is next.
        // At the end of the count the server gives a new token.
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

    /// Whether nobody gets a lock sooner by telling the server the news now: they are all of paths that go from task to task here.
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

    /// Whether one of ours holds the path alone, and [`RESERVE`] more follow with nobody in between.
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

    /// The writer at this place is a reader from now on.
    pub(crate) fn downgrade(&mut self, number: i64) {
        let Some(place) = self.places.get_mut(&number) else { return };
        place.kind = Kind::Read;
        let path = place.path.clone();
        self.note(&path);
    }

    /// Who stands right behind `ticket`, if it is one of ours, has its turn: nobody else can come in between.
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
            // Nobody waits there any more: whoever is behind it stands behind `ticket` now.
            self.leave(number);
        }
        false
    }

    /// Gives the lock to the first waiter of a place who is still there. `first`: when the place got its turn.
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
