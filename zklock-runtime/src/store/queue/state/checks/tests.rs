//! Tests what the batches of a process ask about while it waits for several paths.

use std::time::Duration;

use uuid::Uuid;

use crate::{
    background::clock::Tick,
    kind::Kind,
    path::LockPath,
    store::queue::{
        limits::Limits,
        server::{Batch, EntryAhead, GrantState, Reply, Status},
        state::QueueState,
    },
};

/// The ticket of each waiter. The entries ahead of it have the tickets from 1 on.
const TICKET: i64 = 10;

#[test]
fn a_batch_that_joins_one_path_leaves_the_distant_waiters_of_the_others_alone() {
    let mut process = Process::waiting_for(&["/a", "/b"], Kind::Fair);
    process.queues.wait(&path("/c"), Kind::Fair, false, "test", ());

    let batch = process.next_batch(true, Tick::NEVER);
    assert_eq!((batch.joins.len(), batch.checks.len(), batch.positions.len()), (1, 0, 0));
}

#[test]
fn a_wakeup_asks_only_for_the_status_of_its_own_waiter() {
    let mut process = Process::waiting_for(&["/a", "/b"], Kind::Fair);
    process.queues.on_wakeup(2);

    let batch = process.next_batch(true, Tick::NEVER);
    assert_eq!(checked_entries(&batch), [2]);
    assert!(batch.positions.is_empty());
}

#[test]
fn every_waiter_gets_a_status_with_the_holder_when_a_wait_is_about_to_end() {
    let mut process = Process::waiting_for(&["/a", "/b"], Kind::Fair);
    process.queues.paths_with_listener = vec![path("/a")];
    process.queues.on_new_front(process.now, &path("/a"));
    process.queues.on_new_front(process.now, &path("/b"));
    let deadline = process.now + Duration::from_millis(400);

    let batch = process.next_batch(true, deadline);
    assert_eq!(checked_entries(&batch), [1, 2]);
    assert!(!process.queues.may_omit_holders(&batch, process.now, deadline));
}

#[test]
fn g10_a_queue_moves_only_while_its_front_changes() {
    let mut process = Process::waiting_for(&["/a"], Kind::Fair);
    let is_moving = |process: &Process| process.queues.is_moving(&path("/a"), process.now);

    process.queues.wait(&path("/a"), Kind::Fair, false, "test", ());
    process.now = process.now + Duration::from_millis(100);
    process.send_batch(true);
    assert!(!is_moving(&process));

    process.front += 1;
    process.now = process.now + Duration::from_millis(100);
    let batch = process.send_batch(true);
    assert!(is_moving(&process));
    assert!(process.queues.may_omit_holders(&batch, process.now, Tick::NEVER));

    process.now = process.now + Duration::from_millis(400);
    process.send_batch(true);
    assert!(!is_moving(&process));
}

#[test]
fn a_waiter_whose_position_is_at_the_front_after_a_local_departure_gets_its_status_next() {
    let mut process = Process::waiting_for(&["/a"], Kind::Fair);
    process.queues.wait(&path("/a"), Kind::Fair, false, "test", ());
    process.send_batch(false);
    process.queues.give_up(1);
    process.now = process.now + Duration::from_millis(1);

    let batch = process.next_batch(false, Tick::NEVER);
    assert_eq!((batch.leaves.len(), batch.checks.len(), batch.positions.len()), (1, 0, 1));

    process.apply(&batch, Reply::default());
    assert_eq!(checked_entries(&process.next_batch(false, Tick::NEVER)), [2]);
}

#[test]
fn a_reader_does_not_list_the_readers_ahead_of_it_again_but_keeps_their_pause() {
    let mut process = Process::waiting_for(&["/a"], Kind::Read);
    process.now = process.now + Duration::from_millis(100);

    let batch = process.send_batch(true);
    assert_eq!(batch.positions[0].ticket, 2);
    assert_eq!(process.queues.entries[&1].position().unwrap().processes_ahead, 8);
}

fn path(text: &str) -> LockPath {
    LockPath::new(text).unwrap()
}

fn checked_entries(batch: &Batch) -> Vec<i64> {
    batch.checks.iter().map(|check| check.entry).collect()
}

/// A process whose waiters are each behind a writer and eight other processes.
struct Process {
    queues: QueueState<(), (), ()>,
    kind: Kind,
    /// The ticket of the first entry in each queue.
    front: i64,
    now: Tick,
}

impl Process {
    /// Returns a process that has just read the position of its waiter on each of the `paths`.
    fn waiting_for(paths: &[&str], kind: Kind) -> Self {
        let mut process = Self { queues: QueueState::new(), kind, front: 1, now: Tick::from_nanos(0) };
        for text in paths {
            process.queues.wait(&path(text), kind, false, "test", ());
        }
        process.send_batch(false);
        process.send_batch(true);
        process
    }

    fn next_batch(&mut self, polls: bool, deadline: Tick) -> Batch {
        let mut batch = self.queues.next_batch(&Limits::new(), polls, false);
        batch.positions = self.queues.position_queries(&batch.checks, self.now);
        self.queues.skip_distant_checks(&mut batch, self.now, deadline);
        batch
    }

    /// Sends a batch to a server that grants nothing, and returns that batch.
    fn send_batch(&mut self, polls: bool) -> Batch {
        let batch = self.next_batch(polls, Tick::NEVER);
        let mut reply = Reply::default();

        for entry in batch.joins.iter().map(|join| join.entry).chain(checked_entries(&batch)) {
            let turn = GrantState::Behind { ahead: TICKET - 1, holder: "the holder".to_owned() };
            reply.statuses.push(Status { entry, ticket: TICKET, turn });
        }

        let entry = |ticket| EntryAhead {
            ticket,
            session: Uuid::new_v4(),
            kind: if ticket == 1 { Kind::Write } else { self.kind },
        };
        for query in &batch.positions {
            reply.ahead.insert(query.entry, (self.front..query.ticket).map(entry).collect());
        }

        self.apply(&batch, reply);
        batch
    }

    fn apply(&mut self, batch: &Batch, reply: Reply) {
        self.queues.on_reply(self.now, batch, reply, |_, _, ()| Some(()));
    }
}
