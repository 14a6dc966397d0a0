//! Counts polls and measures delays in simulated time, on a server without notifications.

use uuid::Uuid;

use super::*;
use crate::{
    kind::Kind,
    path::LockPath,
    store::queue::{
        limits::Limits,
        server::{Batch, EntryAhead, GrantState, MAX_AHEAD, Reply, Status, Token},
        state::QueueState,
    },
};

/// The step of the simulated clock.
const MILLISECOND: Duration = Duration::from_millis(1);

#[test]
fn a_handover_costs_few_polls_however_many_processes_wait() {
    for processes in [3, 10, 30, 100] {
        let mut fleet = Fleet::new(processes, 10);
        fleet.calls_again = true;
        fleet.run(1500);

        fleet.polls = 0;
        fleet.grants = 0;
        fleet.run(2000);

        let Fleet { polls, grants, .. } = fleet;
        assert!(polls <= 25 * grants, "{processes} processes polled {polls} times for {grants} grants");
        assert!(grants >= 150, "{processes} processes got {grants} of 200 possible grants");
    }
}

#[test]
fn waiters_behind_a_long_holder_send_few_polls() {
    let mut fleet = Fleet::new(30, 3000);
    fleet.run(3000);
    assert!(fleet.polls <= 1100, "{}", fleet.polls);
    assert!(fleet.checks <= 200, "{}", fleet.checks);
}

#[test]
fn the_next_waiter_reads_its_position_again_only_if_the_listing_was_cut_off() {
    let start = Tick::from_nanos(0);
    let entry = |ticket| EntryAhead { ticket, session: Uuid::nil(), kind: Kind::Fair };
    let ahead: Vec<_> = (0..).map(entry).take(MAX_AHEAD).collect();

    let partial = Position::new(Kind::Fair, &ahead, start);
    assert!(!needs_position(&partial, 1, start + USUAL));
    assert!(needs_position(&partial, 1, start + SLOW));

    let complete = Position::new(Kind::Fair, &ahead[1..], start);
    assert!(!needs_position(&complete, 1, start + SLOW));
}

#[test]
fn a_single_standby_slows_down_while_nothing_moves() {
    let mut fleet = Fleet::new(2, 60_000);
    fleet.run(5);
    assert_eq!(fleet.polls, 4);

    fleet.run(30_000);
    assert!(fleet.polls <= 350, "{}", fleet.polls);
}

#[test]
fn quick_holders_after_a_long_one_are_delayed_by_about_one_pause() {
    for long_hold in [100, 777, 3000, 3333] {
        let mut fleet = Fleet::new(30, 1);
        fleet.processes[0].hold = long_hold * MILLISECOND;

        fleet.run(long_hold + (long_hold / 2).min(250) + 150);
        assert_eq!(fleet.grants, 30, "after a hold of {long_hold} ms");
    }
}

#[test]
fn an_occasional_slow_holder_does_not_make_the_others_oversleep() {
    let mut fleet = Fleet::new(30, 3);
    fleet.processes[0].hold = 50 * MILLISECOND;
    fleet.calls_again = true;

    // A round of all processes holds the lock for 137 ms.
    fleet.run(20 * 137);
    assert!(fleet.grants >= 450, "{} of 600 possible grants", fleet.grants);
}

#[test]
fn the_delay_is_bounded_if_all_waiters_ahead_give_up() {
    for (processes, waited, longest_delay) in
        [(3, 1000, 25), (30, 100, 100), (30, 3000, 250), (60, 3000, 250)]
    {
        let mut fleet = Fleet::new(processes, 60_000);
        fleet.run(waited);
        fleet.remove_all_but_last();

        fleet.run(longest_delay + 1);
        assert_eq!(fleet.grants, 2, "{processes} processes after {waited} ms");
    }
}

#[test]
fn a_waiter_finds_its_grant_before_its_wait_ends() {
    for wait in (200..1500).step_by(300) {
        let mut fleet = Fleet::new(30, 60_000);
        fleet.deadline = fleet.now + wait * MILLISECOND;
        fleet.run(wait - 25);
        fleet.remove_all_but_last();

        fleet.run(25);
        assert_eq!(fleet.grants, 2, "with a wait of {wait} ms");
    }
}

#[test]
fn readers_directly_behind_a_long_writer_keep_the_shortest_pause() {
    let entry = |(ticket, kind)| EntryAhead { ticket, session: Uuid::new_v4(), kind };
    let kinds = [Kind::Write].into_iter().chain([Kind::Read; 30]);
    let ahead: Vec<_> = (1..).zip(kinds).map(entry).collect();

    let start = Tick::from_nanos(0);
    let first = Position::new(Kind::Read, &ahead, start);
    let later = Position::new(Kind::Read, &ahead, start + 3000 * MILLISECOND).after(&first);
    assert_eq!(pause(&later, 1), 60 * MILLISECOND);
}

#[test]
fn a_process_that_waits_for_several_paths_pauses_for_half_of_the_time_until_its_turn() {
    let entry = |ticket| EntryAhead { ticket, session: Uuid::new_v4(), kind: Kind::Fair };
    let mut second_waiter = Position::new(Kind::Fair, &[entry(1), entry(2)], Tick::from_nanos(0));
    let mut next_waiter = Position::new(Kind::Fair, &[entry(1)], Tick::from_nanos(0));
    second_waiter.pace = 80 * MILLISECOND;
    next_waiter.pace = 80 * MILLISECOND;

    assert_eq!(pause(&second_waiter, FEW_PATHS), USUAL);
    assert_eq!(pause(&second_waiter, FEW_PATHS + 1), 80 * MILLISECOND);
    assert_eq!(pause(&next_waiter, FEW_PATHS + 1), Duration::ZERO);
}

#[test]
fn a_waiter_with_a_listener_polls_slowly_until_a_wait_is_about_to_end() {
    let start = Tick::from_nanos(0);
    let wait = Wait {
        is_shared: false,
        since_move: Duration::ZERO,
        position: None,
        last_poll_with_listener: Some(start),
    };
    let interval = |deadline| {
        let activity = Activity {
            wakeups: Wakeups::Unsupported,
            waiting_paths: 1,
            since_change: Duration::ZERO,
            last_poll: start,
            deadline,
        };
        activity.interval(&wait)
    };

    assert_eq!(interval(Tick::NEVER), SLOW);
    assert_eq!(interval(start + 100 * MILLISECOND), 50 * MILLISECOND);
    assert_eq!(interval(start + 10 * MILLISECOND), 5 * MILLISECOND);
}

#[test]
fn a_process_that_waits_for_many_paths_polls_at_the_usual_interval() {
    let activity = Activity {
        wakeups: Wakeups::Unsupported,
        waiting_paths: 1000,
        since_change: Duration::ZERO,
        last_poll: Tick::from_nanos(0),
        deadline: Tick::NEVER,
    };
    let wait =
        Wait { is_shared: false, since_move: Duration::ZERO, position: None, last_poll_with_listener: None };
    assert_eq!(activity.interval(&wait), USUAL);
}

/// Processes with one call each, which all want the same path.
struct Fleet {
    processes: Vec<Process>,
    server: Server,
    now: Tick,
    deadline: Tick,
    /// Whether a process asks for the lock again when it has released it.
    calls_again: bool,
    polls: usize,
    /// How often a process has asked for the status of its entry.
    checks: usize,
    grants: usize,
}

impl Fleet {
    fn new(processes: u128, hold_millis: u32) -> Self {
        Self {
            processes: (0..processes).map(|id| Process::new(id, hold_millis * MILLISECOND)).collect(),
            server: Server::default(),
            now: Tick::from_nanos(0),
            deadline: Tick::NEVER,
            calls_again: false,
            polls: 0,
            checks: 0,
            grants: 0,
        }
    }

    fn run(&mut self, millis: u32) {
        for _ in 0..millis {
            for index in 0..self.processes.len() {
                self.step(index);
            }
            self.now = self.now + MILLISECOND;
        }
    }

    /// Does for one process what its call and its driver would do now.
    fn step(&mut self, index: usize) {
        let now = self.now;
        let process = &mut self.processes[index];
        if let Some((entry, _)) = process.held.take_if(|(_, until)| *until <= now) {
            let _ = process.queues.released(now, entry, (), true, |_, _, ()| None);
            if self.calls_again {
                process.call();
            }
        }

        let polls = process.must_poll(now, self.deadline);
        if polls {
            self.polls += 1;
        } else if !process.queues.has_pending_work(&process.limits) {
            return;
        }

        process.last_poll = now;
        let mut batch = process.queues.next_batch(&process.limits, polls, false);
        batch.positions = process.queues.position_queries(&batch.checks, now);
        process.queues.skip_distant_checks(&mut batch, now, self.deadline);
        self.checks += batch.checks.len();

        let reply = self.server.reply(process.session, &batch);
        process.queues.on_reply(now, &batch, reply, |_, granted, ()| {
            self.grants += 1;
            process.held = Some((granted.entry, now + process.hold));
            Some(())
        });
    }

    fn remove_all_but_last(&mut self) {
        let others = self.processes.len() - 1;
        self.processes.drain(..others);
        self.server.queue.drain(..others);
    }
}

struct Process {
    session: Uuid,
    queues: QueueState<(), (), ()>,
    limits: Limits,
    /// How long the process keeps each grant.
    hold: Duration,
    /// The entry that holds the lock, and the time of its release.
    held: Option<(i64, Tick)>,
    last_poll: Tick,
}

impl Process {
    fn new(id: u128, hold: Duration) -> Self {
        let mut process = Self {
            session: Uuid::from_u128(id),
            queues: QueueState::new(),
            limits: Limits::new(),
            hold,
            held: None,
            last_poll: Tick::from_nanos(0),
        };
        process.call();
        process
    }

    fn call(&mut self) {
        self.queues.wait(&LockPath::new("/a").unwrap(), Kind::Fair, false, "test", ());
    }

    fn must_poll(&self, now: Tick, deadline: Tick) -> bool {
        let activity = Activity {
            wakeups: Wakeups::Unsupported,
            waiting_paths: self.queues.waiting_paths(),
            since_change: now.since(self.queues.last_change),
            last_poll: self.last_poll,
            deadline,
        };
        self.queues.waits(now).any(|wait| self.last_poll + activity.interval(&wait) <= now)
    }
}

/// The queue of one path, with at most one entry for each session.
#[derive(Default)]
struct Server {
    queue: Vec<EntryAhead>,
    last_ticket: i64,
}

impl Server {
    fn reply(&mut self, session: Uuid, batch: &Batch) -> Reply {
        if !batch.leaves.is_empty() {
            self.queue.retain(|entry| entry.session != session);
        }
        for join in &batch.joins {
            self.last_ticket += 1;
            self.queue.push(EntryAhead { ticket: self.last_ticket, session, kind: join.kind });
        }

        let mut reply = Reply::default();
        let Some(index) = self.queue.iter().position(|entry| entry.session == session) else { return reply };
        for query in &batch.positions {
            reply.ahead.insert(query.entry, self.queue[..index.min(MAX_AHEAD)].to_vec());
        }

        let joined = batch.joins.iter().map(|join| join.entry);
        for entry in joined.chain(batch.checks.iter().map(|check| check.entry)) {
            let turn = match self.queue[..index].last() {
                Some(last) => {
                    GrantState::Behind { ahead: last.ticket, holder: self.queue[0].session.to_string() }
                }
                None => GrantState::Granted(Token { run: 1, number: 1 }),
            };
            reply.statuses.push(Status { entry, ticket: self.queue[index].ticket, turn });
        }
        reply
    }
}
