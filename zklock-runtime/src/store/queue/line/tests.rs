//! Tests of the queue state against a simulated server.

use std::collections::HashSet;

use super::{
    super::server::{Answer, Beat, Exchange, Join, Standing, Turn},
    exchange::MOST_LOOKS,
    handover::{RESERVE, STAY},
    *,
};

/// An in-memory server with the behaviour that [`Server`](crate::store::queue::server::Server)
/// requires.
#[derive(Default)]
struct World {
    /// Each row has a path, a ticket, a session and an entry id.
    rows: Vec<(LockPath, i64, usize, i64)>,
    last_ticket: i64,
}

/// A simulated process. Its waiters are numbers, and a waiter in `gone` has left without giving up
/// its entry.
struct Process {
    session: usize,
    lines: Lines<u32, u32, &'static str>,
    /// Each waiter that got the lock, with its grant, in the order of the grants.
    holds: Vec<(u32, Granted)>,
    gone: HashSet<u32>,
}

impl Process {
    fn new(session: usize) -> Self {
        Self { session, lines: Lines::new(), holds: Vec::new(), gone: HashSet::new() }
    }

    fn wait(&mut self, waiter: u32, fair: bool) -> u64 {
        self.lines.wait(&path(), Kind::mutex(fair), false, "test", waiter)
    }

    fn exchange(&mut self, world: &mut World) -> Outcome<u32, u32, &'static str> {
        let mut exchange = self.lines.exchange(100, true, true);
        exchange.beat = Some(1);
        let answer = world.answer(self.session, &exchange);
        self.answered(&exchange, answer)
    }

    fn answered(&mut self, exchange: &Exchange, answer: Answer) -> Outcome<u32, u32, &'static str> {
        let Self { lines, holds, gone, .. } = self;
        lines.answered(now(), exchange, answer, |_, granted, waiter| give(holds, gone, granted, waiter))
    }

    fn release(&mut self) -> Option<&'static str> {
        let Self { lines, holds, gone, .. } = self;
        let (_, last) = holds[holds.len() - 1];
        lines.released(now(), last.place, "done", true, |_, granted, waiter| {
            give(holds, gone, granted, waiter)
        })
    }

    fn holders(&self) -> Vec<u32> {
        self.holds.iter().map(|(waiter, _)| *waiter).collect()
    }
}

fn give(holds: &mut Vec<(u32, Granted)>, gone: &HashSet<u32>, granted: Granted, waiter: u32) -> Option<u32> {
    (!gone.contains(&waiter)).then(|| {
        holds.push((waiter, granted));
        waiter
    })
}

impl World {
    fn answer(&mut self, session: usize, exchange: &Exchange) -> Answer {
        self.rows.retain(|row| row.2 != session || !exchange.leaves.contains(&row.3));
        for Join { path, place, .. } in &exchange.joins {
            self.last_ticket += 1;
            self.rows.push((path.clone(), self.last_ticket, session, *place));
        }
        let joined = exchange.joins.iter().map(|join| (join.place, join.once));
        let asked: Vec<_> = joined.chain(exchange.looks.iter().map(|look| (look.place, false))).collect();
        let mut answer = Answer::default();
        for (place, once) in asked {
            let Some((path, ticket, ..)) =
                self.rows.iter().find(|row| (row.2, row.3) == (session, place)).cloned()
            else {
                continue;
            };
            let ahead = self.rows.iter().filter(|row| row.0 == path && row.1 < ticket).map(|row| row.1).max();
            let turn = if let Some(ahead) = ahead {
                Turn::Behind { ahead, holder: "somebody".to_owned() }
            } else {
                self.last_ticket += 1;
                Turn::Granted(Token { run: 1, number: self.last_ticket.unsigned_abs() })
            };
            if once && ahead.is_some() {
                self.rows.retain(|row| row.1 != ticket);
            }
            answer.standings.push(Standing { place, ticket, turn });
        }
        let there =
            self.rows.iter().filter(|row| row.2 == session && row.3 >= exchange.census.unwrap_or(i64::MAX));
        answer.places = there.map(|row| row.3).collect();
        answer.beats = Vec::<Beat>::new();
        answer
    }
}

fn path() -> LockPath {
    LockPath::new("/a").unwrap()
}

fn now() -> Tick {
    Tick::from_nanos(1)
}

#[test]
fn g09_a_lock_is_passed_on_in_memory_to_who_is_right_behind() {
    let (mut world, mut one, mut other) = (World::default(), Process::new(1), Process::new(2));
    for waiter in 1..=3 {
        one.wait(waiter, true);
    }
    one.exchange(&mut world);
    other.wait(4, true);
    other.exchange(&mut world);
    one.wait(5, true);
    one.exchange(&mut world);
    assert_eq!(one.holders(), [1]);
    assert_eq!(one.release(), Some("done"), "the next one has it already");
    one.release();
    assert_eq!(one.holders(), [1, 2, 3]);
    let [first, second, third] = [0, 1, 2].map(|at| one.holds[at].1);
    assert_eq!((first.handover, second.handover, third.handover), (0, 1, 2));
    assert_eq!(third.token, first.token);
    // The next entry in the queue belongs to another process.
    assert_eq!(one.release(), None, "not free before the server knows it");
    assert_eq!(one.exchange(&mut world).left, ["done"]);
    assert_eq!(one.holders(), [1, 2, 3]);
    other.exchange(&mut world);
    assert_eq!(other.holders(), [4]);
    assert!(other.holds[0].1.token.number > first.token.number);
    other.release();
    other.exchange(&mut world);
    one.exchange(&mut world);
    assert_eq!(one.holders(), [1, 2, 3, 5]);
}

#[test]
fn g09_who_has_gone_away_is_passed_over() {
    let (mut world, mut one) = (World::default(), Process::new(1));
    let waiters: Vec<u64> = (1..=5).map(|waiter| one.wait(waiter, true)).collect();
    one.exchange(&mut world);
    // Waiter 2 gives up its entry, while waiter 3 disappears without doing so.
    one.lines.give_up(waiters[1]);
    one.gone.insert(3);
    one.release();
    assert_eq!(one.holders(), [1, 4]);
    one.release();
    one.release();
    assert_eq!(one.holders(), [1, 4, 5]);
    one.exchange(&mut world);
    assert!(world.rows.is_empty() && one.lines.is_empty(), "{:?}", world.rows);
}

#[test]
fn g09_a_place_that_is_asked_for_while_the_lock_is_released_gets_its_turn() {
    let (mut world, mut one) = (World::default(), Process::new(1));
    one.wait(1, true);
    one.exchange(&mut world);
    one.wait(2, true);
    let exchange = one.lines.exchange(100, false, false);
    let answer = world.answer(1, &exchange);
    one.release();
    one.answered(&exchange, answer);
    assert_eq!(one.holders(), [1]);
    // This batch removes the first entry and checks the second, although no check was requested.
    let exchange = one.lines.exchange(100, false, false);
    let answer = world.answer(1, &exchange);
    one.answered(&exchange, answer);
    assert_eq!(one.holders(), [1, 2]);
}

#[test]
fn unfair_waiters_share_a_place_for_a_while() {
    let (mut world, mut one, mut other) = (World::default(), Process::new(1), Process::new(2));
    for waiter in 1..=3 {
        one.wait(waiter, false);
    }
    one.exchange(&mut world);
    other.wait(9, true);
    other.exchange(&mut world);
    one.wait(4, false);
    assert_eq!(world.rows.len(), 2);
    one.release();
    assert_eq!(one.holders(), [1, 2]);
    // The time slice is over, so the other process gets its turn and the remaining local waiters
    // queue again.
    let Process { lines, holds, gone, .. } = &mut one;
    let later = now() + STAY;
    let place = holds[1].1.place;
    let done =
        lines.released(later, place, "done", true, |_, granted, waiter| give(holds, gone, granted, waiter));
    assert_eq!(done, None);
    one.exchange(&mut world);
    other.exchange(&mut world);
    assert_eq!(other.holders(), [9]);
    other.release();
    other.exchange(&mut world);
    one.exchange(&mut world);
    one.release();
    assert_eq!(one.holders(), [1, 2, 3, 4]);
}

#[test]
fn g08_an_exchange_without_an_answer_leaves_nothing_behind() {
    for has_arrived in [true, false] {
        let (mut world, mut one) = (World::default(), Process::new(1));
        one.wait(1, true);
        let given_up = one.wait(2, true);
        let exchange = one.lines.exchange(100, false, false);
        if has_arrived {
            world.answer(1, &exchange);
        }
        one.lines.give_up(given_up);
        one.lines.unanswered();
        one.wait(3, true);
        one.exchange(&mut world);
        one.exchange(&mut world);
        assert_eq!(one.holders(), [1], "{has_arrived}");
        one.release();
        assert_eq!(one.holders(), [1, 3], "{has_arrived}");
        one.release();
        one.exchange(&mut world);
        assert!(world.rows.is_empty() && one.lines.is_empty(), "{has_arrived}: {:?}", world.rows);
    }
}

#[test]
fn g07_a_place_that_somebody_deletes_ends_its_hold_and_waiters_queue_anew() {
    let (mut world, mut one) = (World::default(), Process::new(1));
    one.wait(1, true);
    one.wait(2, true);
    one.exchange(&mut world);
    world.rows.clear();
    assert_eq!(one.exchange(&mut world).lost, [1]);
    one.exchange(&mut world);
    assert_eq!(one.holders(), [1, 2]);
}

#[test]
fn whoever_waits_queues_anew_in_a_new_session() {
    let (mut world, mut one) = (World::default(), Process::new(1));
    for waiter in 1..=3 {
        one.wait(waiter, true);
    }
    one.exchange(&mut world);
    world.rows.clear();
    assert_eq!(one.lines.start_anew(), (vec![1], Vec::new()));
    one.session = 2;
    one.exchange(&mut world);
    assert_eq!(one.holders(), [1, 2]);
    one.release();
    assert_eq!(one.holders(), [1, 2, 3]);
}

#[test]
fn g03_one_try_does_not_stay_in_line() {
    let (mut world, mut one, mut other) = (World::default(), Process::new(1), Process::new(2));
    one.wait(1, true);
    one.exchange(&mut world);
    other.lines.wait(&path(), Kind::Fair, true, "test", 2);
    let refused = other.exchange(&mut world).refused;
    assert_eq!(refused, [(2, Refusal::Busy("somebody".to_owned()))]);
    assert_eq!(world.rows.len(), 1);
}

/// Grants are spread over several batches, because a server has no room to lock all these paths in
/// one transaction.
#[test]
fn g08_locks_that_become_free_at_once_are_given_out_little_by_little() {
    const PATHS: usize = 2 * MOST_LOOKS + 7;
    let (mut world, mut one, mut other) = (World::default(), Process::new(1), Process::new(2));
    for process in [&mut one, &mut other] {
        for number in 0..PATHS {
            process.lines.wait(&LockPath::new(&format!("/{number}")).unwrap(), Kind::Fair, false, "test", 1);
        }
        for _ in 0..=PATHS / 100 {
            process.exchange(&mut world);
        }
    }
    assert_eq!((one.holds.len(), other.holds.len()), (PATHS, 0));
    world.rows.retain(|row| row.2 == 2);
    let mut looks = true;
    for given in [MOST_LOOKS, 2 * MOST_LOOKS, PATHS] {
        let exchange = other.lines.exchange(100, looks, false);
        assert!(exchange.looks.len() <= MOST_LOOKS);
        let answer = world.answer(2, &exchange);
        other.answered(&exchange, answer);
        assert_eq!(other.holds.len(), given);
        assert_eq!(other.lines.has_news(), given < PATHS, "it goes on at once");
        looks = false;
    }
}

#[test]
fn g08_a_place_that_comes_back_with_an_older_copy_of_the_server_is_removed() {
    let (mut world, mut one) = (World::default(), Process::new(1));
    one.wait(1, true);
    one.exchange(&mut world);
    let copy = world.rows.clone();
    one.release();
    one.wait(2, true);
    one.exchange(&mut world);
    one.release();
    one.exchange(&mut world);
    world.rows = copy;
    one.lines.unanswered();
    one.exchange(&mut world);
    one.exchange(&mut world);
    assert_eq!(world.rows, []);
}

#[test]
fn g02_at_the_end_of_the_count_of_handovers_the_server_is_asked() {
    let (mut world, mut process) = (World::default(), Process::new(0));
    for waiter in [1, 2] {
        process.wait(waiter, true);
    }
    process.exchange(&mut world);
    let first = process.holds[0].1;
    let Stage::Held { grant, .. } = &mut process.lines.places.get_mut(&first.place).unwrap().stage else {
        panic!()
    };
    grant.handover = u32::MAX;
    process.release();
    assert_eq!(process.holders(), [1]);
    process.exchange(&mut world);
    assert!(process.holds[1].1.token.number > first.token.number);
}

#[test]
fn g09_news_wait_only_while_enough_of_ours_are_next() {
    let (mut world, mut process) = (World::default(), Process::new(0));
    for waiter in (0..).take(RESERVE + 2) {
        process.wait(waiter, true);
    }
    assert!(!process.lines.may_gather(), "nobody holds yet");
    process.exchange(&mut world);
    process.release();
    process.wait(100, true);
    assert!(process.lines.has_news() && process.lines.may_gather());
    process.release();
    assert!(!process.lines.may_gather(), "the reserve runs out");
    process.exchange(&mut world);
    process.lines.wait(&LockPath::new("/other").unwrap(), Kind::Fair, false, "test", 101);
    assert!(!process.lines.may_gather(), "another path");
}

#[test]
fn g09_no_news_wait_where_another_process_is_among_the_next() {
    let (mut world, mut process, mut other) = (World::default(), Process::new(0), Process::new(1));
    process.wait(0, true);
    process.wait(1, true);
    process.exchange(&mut world);
    other.wait(2, true);
    other.exchange(&mut world);
    for waiter in (3..).take(RESERVE) {
        process.wait(waiter, true);
    }
    process.exchange(&mut world);
    process.wait(100, true);
    assert!(!process.lines.may_gather());
}
