use std::time::{Duration, Instant};

use super::*;
use crate::torture::random::Random;
use crate::torture::unwell::plan::{Form, Inner, Plan};

/// Returns the records of calls that all use account 0 and one key.
fn records(calls: &[(Form, Outcome, &[u64])]) -> (Journal, Stored) {
    let mut journal = Journal::default();
    let mut stored = Stored::default();
    for (call, (form, outcome, rows)) in calls.iter().enumerate() {
        let plan = Plan { account: 0, ..Plan::calm(*form, &mut Random::new(0, &[])) };
        journal.calls.push((plan, outcome.clone()));
        stored.ledger.insert(call, rows.to_vec());
    }
    (journal, stored)
}

fn violations((mut journal, stored): (Journal, Stored)) -> String {
    check(&mut journal, &stored);
    journal.violations.keys().filter_map(|kind| kind.split(':').next()).collect()
}

fn result_of(call: CallId) -> Outcome {
    Outcome::Ok(Success::ResultOf(call))
}

#[test]
fn an_outcome_must_match_the_stored_rows() {
    for (outcome, rows, expected) in [
        (result_of(0), &[0, ORDER][..], ""),
        (result_of(0), &[ORDER], "false success"),
        (result_of(0), &[0, 0, ORDER], "false success"),
        (Outcome::Ok(Success::AfterBusy), &[ORDER], ""),
        (Outcome::Ok(Success::AfterBusy), &[], "wrong commit after Busy"),
        (Outcome::Ok(Success::AfterDecline), &[0, ORDER], "wrong commit after the body's error"),
        (Outcome::Declined, &[], ""),
        (Outcome::Failed("lost", String::new()), &[0, ORDER], "false failure"),
        (Outcome::Unknown(String::new()), &[0, ORDER], ""),
        (Outcome::Unknown(String::new()), &[0], "partial commit"),
        (Outcome::Running("COMMIT".to_owned()), &[], "hang"),
    ] {
        let calls = [(Form::InApplication(Inner::Joined), outcome, rows)];
        assert_eq!(violations(records(&calls)), expected, "{calls:?}");
    }
}

#[test]
fn a_repeat_must_return_the_committed_result() {
    for (first, author, second, expected) in [
        (&[0][..], 0, &[][..], ""),
        (&[], 1, &[0], ""),
        (&[0], 1, &[0], "a key has committed twice"),
        (&[], 0, &[], "a key has a result without a commit"),
    ] {
        let calls =
            [(Form::Once, Outcome::Unknown(String::new()), first), (Form::Once, result_of(author), second)];
        assert_eq!(violations(records(&calls)), expected, "{calls:?}");
    }
}

#[test]
fn only_readers_may_overlap() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    for (form, from, expected) in
        [(Form::Reader, 1, ""), (Form::Plain, 2, ""), (Form::Plain, 1, "two holders")]
    {
        let (mut journal, stored) = records(&[(Form::Reader, result_of(0), &[]), (form, result_of(1), &[])]);
        journal.holds.push(Hold { call: 1, account: 0, period: at(from)..at(3) });
        journal.holds.push(Hold { call: 0, account: 0, period: at(0)..at(2) });
        assert_eq!(violations((journal, stored)), expected);
    }
}

#[test]
fn a_balance_must_count_every_increment() {
    for (balance, expected) in [(1, ""), (0, "lost update")] {
        let (journal, mut stored) = records(&[(Form::Retry, result_of(0), &[0])]);
        stored.balances.push((0, balance));
        assert_eq!(violations((journal, stored)), expected);
    }
}
