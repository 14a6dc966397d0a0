use std::time::Duration;

use super::state::{ASKING_TIME, Id, Priority, State, Turn};
use crate::{background::clock::Tick, path::LockPath};

const START: Tick = Tick::from_nanos(0);

struct Call {
    id: Id,
    path: LockPath,
    turn: Option<Turn>,
}

impl Call {
    fn enter(state: &mut State, priority: Priority, path: usize) -> Self {
        let path = LockPath::new(&format!("/{path}")).unwrap();
        let (id, turn) = state.enter(priority, Some((path.clone(), 1)), START);
        Self { id, path, turn }
    }

    fn may_ask(&self) -> bool {
        self.turn.as_ref().is_none_or(|turn| !turn.is_empty())
    }

    fn grant(&self, state: &mut State) {
        state.on_grant(self.id, Some(&self.path), true);
        state.add_holder(self.id);
        state.advance(START);
    }
}

fn enter(state: &mut State, paths: impl IntoIterator<Item = usize>) -> Vec<Call> {
    paths.into_iter().map(|path| Call::enter(state, Priority::New, path)).collect()
}

fn admitted(calls: &[Call]) -> usize {
    let count = calls.iter().take_while(|call| call.may_ask()).count();
    assert!(!calls[count..].iter().any(Call::may_ask), "a call has overtaken a parked one");
    count
}

fn end_holder(state: &mut State) {
    state.remove_holder((Priority::New, 0));
    state.advance(START);
}

#[test]
fn a_burst_passes_as_its_holders_end() {
    let mut state = State::new(3);
    let calls = enter(&mut state, 0..10);
    calls[..3].iter().for_each(|call| call.grant(&mut state));
    state.advance(START + Duration::from_mins(1));
    assert_eq!(admitted(&calls), 3);

    end_holder(&mut state);
    assert_eq!(admitted(&calls), 4);
}

#[test]
fn the_waiters_of_one_path_occupy_one_slot() {
    let mut state = State::new(3);
    let calls = enter(&mut state, [0; 1000].into_iter().chain(1..10));
    assert_eq!(admitted(&calls), 1002);
}

#[test]
fn a_grant_frees_the_slots_of_the_calls_that_it_has_overtaken() {
    let mut state = State::new(3);
    let calls = enter(&mut state, 0..10);
    calls[2].grant(&mut state);
    assert_eq!(admitted(&calls), 5);
}

#[test]
fn a_transaction_without_a_lock_frees_no_other_slot() {
    let mut state = State::new(3);
    let mut calls = enter(&mut state, 0..2);
    let (id, _) = state.enter(Priority::New, None, START);
    calls.extend(enter(&mut state, 2..10));

    state.on_grant(id, None, false);
    state.add_holder(id);
    state.advance(START);
    assert_eq!(admitted(&calls), 2);
}

#[test]
fn thousands_of_waiters_for_different_paths_pass_within_seconds() {
    let mut state = State::new(3);
    let calls = enter(&mut state, 0..10_000);
    for step in 1..=50 {
        state.advance(START + step * ASKING_TIME);
    }
    assert_eq!(admitted(&calls), 10_000);
}

#[test]
fn g09_a_call_gets_its_turn_only_when_the_earlier_call_of_its_path_has_asked() {
    let mut state = State::new(1);
    let calls = enter(&mut state, [0, 1, 1, 1]);
    calls[0].grant(&mut state);
    end_holder(&mut state);
    assert_eq!(admitted(&calls), 2);

    state.on_asked(calls[1].id, Some(&calls[1].path));
    state.advance(START);
    assert_eq!(admitted(&calls), 3);

    // The application does not poll the third call.
    state.advance(START + ASKING_TIME);
    assert_eq!(admitted(&calls), 4);
}

#[test]
fn the_waiters_of_a_semaphore_occupy_one_slot_for_each_permit() {
    let mut state = State::new(3);
    let semaphore = (LockPath::new("/imports").unwrap(), 2);
    assert!((0..1000).all(|_| state.enter(Priority::New, Some(semaphore.clone()), START).1.is_none()));
    assert_eq!(admitted(&enter(&mut state, 0..10)), 1);
}

#[test]
fn work_that_has_begun_waits_only_for_other_such_work() {
    let mut state = State::new(1);
    let calls = enter(&mut state, 0..3);
    calls[0].grant(&mut state);
    let inner = [3, 4].map(|path| Call::enter(&mut state, Priority::Begun, path));
    inner[0].grant(&mut state);
    assert_eq!(admitted(&inner), 1);

    end_holder(&mut state);
    state.remove_holder(inner[0].id);
    state.advance(START);
    assert_eq!((admitted(&inner), admitted(&calls)), (2, 1));
}

#[test]
fn withdrawn_calls_leave_nothing_behind() {
    let mut state = State::new(2);
    let calls = enter(&mut state, [0, 0, 1, 2, 2, 3]);
    state.advance(START + ASKING_TIME);
    for call in &calls {
        state.withdraw(call.id, Some(&call.path));
    }

    assert!(state.backlog.is_empty());
    assert_eq!(admitted(&enter(&mut state, 0..10)), 2);
}
