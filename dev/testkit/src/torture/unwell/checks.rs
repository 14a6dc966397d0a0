//! Compares the journal of a round with the stored rows. These checks do no I/O.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::journal::{CallId, Hold, Journal, Outcome, Success};
use super::plan::ORDER;

/// The committed rows at the end of a round.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// Each account with its balance.
    pub(super) balances: Vec<(u64, usize)>,
    /// The accounts in the ledger rows of each call, in ascending order.
    pub(super) ledger: BTreeMap<CallId, Vec<u64>>,
}

impl Stored {
    fn rows_of(&self, call: CallId) -> &[u64] {
        self.ledger.get(&call).map_or(&[], Vec::as_slice)
    }
}

/// Adds the violations that it finds to `journal`.
pub(super) fn check(journal: &mut Journal, stored: &Stored) {
    check_holders(journal);
    check_sums(journal, stored);
    for call in 0..journal.calls.len() {
        check_outcome(journal, call, stored.rows_of(call));
    }
    check_keys(journal, stored);
}

/// G1: only readers hold an account together.
fn check_holders(journal: &mut Journal) {
    let mut holds = std::mem::take(&mut journal.holds);
    holds.sort_by_key(|hold| hold.period.start);

    let mut open: Vec<&Hold> = Vec::new();
    for hold in &holds {
        open.retain(|earlier| earlier.period.end > hold.period.start);
        for earlier in open.iter().filter(|earlier| earlier.account == hold.account) {
            let calls = [earlier.call, hold.call];
            let [first, second] = calls.map(|call| journal.calls[call].0.form);
            if !(first.is_reader() && second.is_reader()) {
                let details = calls.map(|call| journal.describe(call)).join(", and then ");
                journal.report(format!("two holders: {second:?} got a lock that was held"), details);
            }
        }
        open.push(hold);
    }
}

/// G1 and G2: each balance equals the number of committed increments.
fn check_sums(journal: &mut Journal, stored: &Stored) {
    for (account, balance) in &stored.balances {
        let increments = stored.ledger.values().flatten().filter(|row| *row == account).count();
        if increments != *balance {
            let details = format!("account {account} has {balance} after {increments} increments");
            journal.report("lost update", details);
        }
    }
}

/// G12 and G13: the call has ended, and has stored exactly what its outcome says.
fn check_outcome(journal: &mut Journal, call: CallId, rows: &[u64]) {
    let (plan, outcome) = &journal.calls[call];
    let outer_rows = Vec::from_iter(plan.form.inner().map(|_| ORDER));
    let all_rows = [plan.written_accounts(), outer_rows.clone()].concat();

    let (is_right, kind) = match outcome {
        Outcome::Running(_) => (false, "hang"),
        Outcome::Ok(Success::ResultOf(author)) if *author == call => (rows == all_rows, "false success"),
        Outcome::Ok(Success::ResultOf(_)) => (rows == outer_rows, "wrong commit after a stored result"),
        Outcome::Ok(Success::AfterBusy) => (rows == outer_rows, "wrong commit after Busy"),
        Outcome::Ok(Success::AfterDecline) => (rows == outer_rows, "wrong commit after the body's error"),
        Outcome::Declined | Outcome::Failed(..) => (rows.is_empty(), "false failure"),
        Outcome::Unknown(_) => (rows.is_empty() || rows == outer_rows || rows == all_rows, "partial commit"),
    };
    if !is_right {
        let details = format!("{}; its ledger rows are {rows:?}", journal.describe(call));
        journal.report(format!("{kind}: {:?}", plan.form), details);
    }
}

/// G14: at most one call commits for each key, and every repeat gets the result of that call.
fn check_keys(journal: &mut Journal, stored: &Stored) {
    let mut authors = BTreeMap::new();
    for call in 0..journal.calls.len() {
        let (plan, outcome) = journal.calls[call].clone();
        if !plan.form.has_once() {
            continue;
        }

        if stored.rows_of(call).contains(&plan.account) && authors.insert(plan.key, call).is_some() {
            journal.report("a key has committed twice", journal.describe(call));
        }
        if matches!(outcome, Outcome::Ok(Success::ResultOf(author)) if authors.get(&plan.key) != Some(&author))
        {
            journal.report("a key has a result without a commit", journal.describe(call));
        }
    }
}
