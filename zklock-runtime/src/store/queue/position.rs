//! Works out how far a waiter is from its turn, and how quickly its queue moves.
//!
//! A position only decides when the waiter [polls](super::poll), and never whether it gets the lock.

use std::{collections::HashSet, time::Duration};

use super::server::{EntryAhead, MAX_AHEAD};
use crate::{background::clock::Tick, kind::Kind};

/// The pace that a waiter assumes at first, and the fastest one that it accepts.
const FASTEST_PACE: Duration = Duration::from_millis(2);

/// The position of a waiter at the time of one poll.
///
/// The entries ahead are grouped into *turns*, because many entries can take no longer than one. Adjacent
/// entries of one process pass the lock on in memory, and readers or the holders of a semaphore share it.
#[derive(Debug)]
pub(super) struct Position {
    /// The ticket of the first entry in the queue, unless that is the waiter itself.
    pub(super) front: Option<i64>,
    /// The last ticket of each turn that must end before the waiter gets the lock.
    turns: Vec<i64>,
    /// The number of processes that wait ahead, including those that will share the lock with this waiter.
    pub(super) processes_ahead: u32,
    /// The readers directly ahead of a reader, which it need not list again.
    readers: Option<Readers>,
    /// Whether the server may have left out some of the entries ahead.
    pub(super) is_partial: bool,
    /// The time that one turn has recently taken.
    pub(super) pace: Duration,
    pub(super) read_at: Tick,
    /// The time of the first poll that has shown these turns.
    pub(super) reached_at: Tick,
}

/// The readers between a reader and the last entry that it must wait for. No other entry can get between
/// them, and their departure does not bring the reader's turn any nearer.
#[derive(Clone, Copy, Debug)]
struct Readers {
    first_ticket: i64,
    processes: u32,
}

impl Position {
    /// Returns the position of a waiter of this `kind`. `ahead` starts at the front of the queue. If it
    /// is incomplete, the waiter only appears to be closer to its turn.
    pub(super) fn new(kind: Kind, ahead: &[EntryAhead], now: Tick) -> Self {
        let turns = group_into_turns(kind, ahead);
        let holders = turns.first().map_or(ahead.len(), |turn| turn.len());
        let is_partial = ahead.len() >= MAX_AHEAD;

        let sharers = &ahead[turns.iter().map(|turn| turn.len()).sum::<usize>().max(holders)..];
        let readers = sharers
            .first()
            .filter(|_| kind == Kind::Read && !is_partial)
            .map(|first| Readers { first_ticket: first.ticket, processes: count_processes(sharers) });

        Self {
            front: ahead.first().map(|entry| entry.ticket),
            turns: turns.iter().filter_map(|turn| turn.last()).map(|entry| entry.ticket).collect(),
            processes_ahead: count_processes(&ahead[holders..]),
            readers,
            is_partial,
            pace: FASTEST_PACE,
            read_at: now,
            reached_at: now,
        }
    }

    /// Returns the ticket from which a later listing may leave out the entries ahead of this reader.
    pub(super) fn first_reader(&self) -> Option<i64> {
        self.readers.map(|readers| readers.first_ticket)
    }

    /// Adds the readers that the listing has left out because the position `earlier` knew them.
    pub(super) fn with_readers_of(mut self, earlier: &Self) -> Self {
        if let Some(known) = earlier.readers.filter(|_| !self.is_at_front()) {
            self.processes_ahead += known.processes;
            self.readers.get_or_insert(Readers { processes: 0, ..known }).processes += known.processes;
        }
        self
    }

    /// Measures the pace of the queue since the same waiter had the position `earlier`.
    pub(super) fn after(mut self, earlier: &Self) -> Self {
        // The number of turns does not fall while the server lists only the front of a long queue, so
        // compare the tickets as well.
        let front = self.turns.first().copied().unwrap_or(i64::MAX);
        let passed = earlier.turns.partition_point(|&ticket| ticket < front);
        let ended = passed.max(earlier.turns.len().saturating_sub(self.turns.len()));

        if ended == 0 {
            self.pace = earlier.pace;
            self.reached_at = earlier.reached_at;
        } else {
            // The estimate falls at once, but rises slowly. After one slow holder, the waiters would otherwise
            // sleep through their turns, and those behind them would take that for more slow holders.
            let measured = self.read_at.since(earlier.reached_at) / count(ended);
            self.pace = measured.clamp(FASTEST_PACE, earlier.pace * 3 / 2);
        }
        self
    }

    /// Returns whether the entries ahead seem to let the waiter hold the lock.
    pub(super) fn is_at_front(&self) -> bool {
        self.turns.is_empty()
    }

    /// Returns whether the waiter gets the lock when the current turn ends.
    pub(super) fn is_next(&self) -> bool {
        self.turns.len() <= 1
    }

    /// Estimates the time from the poll until this waiter is the next one.
    pub(super) fn time_until_next(&self) -> Duration {
        let turns = count(self.turns.len().saturating_sub(1));
        self.pace.saturating_mul(turns)
    }

    /// Estimates the time from the poll until this waiter gets the lock.
    pub(super) fn time_until_turn(&self) -> Duration {
        self.pace.saturating_mul(count(self.turns.len()))
    }

    /// Returns how long the queue had not moved at the time of the poll.
    pub(super) fn standstill(&self) -> Duration {
        self.read_at.since(self.reached_at)
    }
}

/// Returns the turns for which a waiter of this `kind` must wait. They do not include the entries with
/// which it will share the lock.
fn group_into_turns(kind: Kind, ahead: &[EntryAhead]) -> Vec<&[EntryAhead]> {
    // The server reports the number of permits that is in force, which can differ from the declared one.
    if let Kind::Permit(_) = kind
        && let Some(permits) = ahead.iter().filter_map(|entry| entry.kind.permits()).max()
    {
        return ahead.chunks_exact(permits.max(1) as usize).collect();
    }

    let sharers = ahead.iter().rev().take_while(|entry| entry.kind.shares_with(kind)).count();
    let blockers = &ahead[..ahead.len() - sharers];
    blockers.chunk_by(|one, next| one.session == next.session || one.kind.shares_with(next.kind)).collect()
}

fn count_processes(entries: &[EntryAhead]) -> u32 {
    count(entries.iter().map(|entry| entry.session).collect::<HashSet<_>>().len())
}

fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Returns the number of turns and of waiting processes. Each entry of `queue` has a session and a kind.
    fn distance(kind: Kind, queue: impl IntoIterator<Item = (u128, Kind)>) -> (usize, u32) {
        let entry =
            |((session, kind), ticket)| EntryAhead { ticket, session: Uuid::from_u128(session), kind };
        let ahead: Vec<_> = queue.into_iter().zip(1..).map(entry).collect();

        let position = Position::new(kind, &ahead, Tick::from_nanos(0));
        (position.turns.len(), position.processes_ahead)
    }

    fn processes(count: u128, kind: Kind) -> impl Iterator<Item = (u128, Kind)> {
        (1..=count).map(move |session| (session, kind))
    }

    #[test]
    fn adjacent_entries_of_one_process_are_one_turn() {
        assert_eq!(distance(Kind::Fair, processes(30, Kind::Fair)), (30, 29));
        assert_eq!(distance(Kind::Fair, [(1, Kind::Fair); 200]), (1, 0));
    }

    #[test]
    fn adjacent_readers_are_one_turn() {
        assert_eq!(distance(Kind::Write, processes(30, Kind::Read)), (1, 0));

        let behind_a_writer = [(0, Kind::Fair)].into_iter().chain(processes(30, Kind::Read));
        assert_eq!(distance(Kind::Read, behind_a_writer), (1, 30));
    }

    #[test]
    fn a_semaphore_goes_by_the_permits_that_are_in_force() {
        assert_eq!(distance(Kind::Permit(2), processes(30, Kind::Permit(2))), (15, 28));
        assert_eq!(distance(Kind::Permit(2), processes(30, Kind::Permit(30))), (1, 0));
        assert_eq!(distance(Kind::Permit(500), processes(30, Kind::Permit(500))), (0, 0));
    }

    #[test]
    fn a_waiter_without_a_listing_counts_as_the_next_one() {
        assert_eq!(distance(Kind::Fair, []), (0, 0));
    }
}
