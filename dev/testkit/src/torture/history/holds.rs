use std::collections::{BTreeMap, BTreeSet};

use super::{Excuse, History, LockKind, Violation, Work, ensemble_of, is_below, process_of, same_ensemble};
use crate::torture::paths::ACCOUNTS;

/// Checks that no lock had more holders than its kind allows, that grants followed token order, and
/// that no waiter was overtaken.
pub(super) fn check(history: &History, works: &BTreeMap<&str, Work<'_>>, violations: &mut Vec<Violation>) {
    let mut paths: BTreeMap<&str, Vec<Hold<'_>>> = BTreeMap::new();
    for (op, work) in works {
        if let (Some((begin, end)), Some((_, token))) = (work.hold(), work.granted) {
            paths.entry(work.path).or_default().push(Hold {
                op,
                fair: work.fair,
                kind: work.kind,
                token,
                begin,
                end,
            });
        }
    }
    for (path, mut holds) in paths {
        holds.sort_by_key(|hold| hold.begin);
        // The accounts can have transaction locks on MariaDB and MySQL, too.
        let is_freed = history.freed_by_database || ACCOUNTS.contains(&path);
        let certain = |hold: &&Hold<'_>| !is_freed || !works[hold.op].is_undone();
        overlaps(path, holds.iter().filter(certain), history, violations);
        // Holders of a shared lock have no order among themselves, so only check exclusive holders.
        holds.retain(|hold| hold.kind.max_holders() == 1);
        order(path, &holds, history, violations);
    }
    overtaken(history, works, violations);
}

/// A period during which an operation certainly held its lock.
struct Hold<'h> {
    op: &'h str,
    fair: bool,
    kind: LockKind,
    token: &'h str,
    begin: u64,
    end: u64,
}

fn overlaps<'a, 'h: 'a>(
    path: &str,
    holds: impl Iterator<Item = &'a Hold<'h>>,
    history: &History,
    violations: &mut Vec<Violation>,
) {
    let mut holding: Vec<&Hold<'h>> = Vec::new();
    for hold in holds.filter(|hold| !expired(hold, history)) {
        holding.retain(|earlier| hold.begin < earlier.end);
        let is_counted = |earlier: &&&Hold<'h>| !forgotten(history, hold.begin, earlier.end.min(hold.end));
        let is_full = holding.iter().filter(is_counted).count() >= hold.kind.max_holders();
        if let Some(earlier) =
            holding.iter().filter(is_counted).find(|earlier| is_full || earlier.kind != hold.kind)
        {
            violations.push(Violation::Overlap {
                path: path.to_owned(),
                first: earlier.op.to_owned(),
                second: hold.op.to_owned(),
                nanos: earlier.end.min(hold.end) - hold.begin,
            });
        }
        holding.push(hold);
    }
}

/// Returns `true` if a fault expired the holder's session during `hold`.
fn expired(hold: &Hold<'_>, history: &History) -> bool {
    history.faults.iter().any(|fault| {
        matches!(&fault.excuse, Excuse::Expired(process) if process == process_of(hold.op))
            && fault.begin <= hold.end
            && fault.end >= hold.begin
    })
}

/// Returns `true` if the whole period from `begin` to `end` lies within the window of one fault that
/// made the store forget its holders.
fn forgotten(history: &History, begin: u64, end: u64) -> bool {
    history
        .faults
        .iter()
        .any(|fault| fault.excuse == Excuse::Forgotten && fault.begin <= begin && end <= fault.end)
}

fn order(path: &str, holds: &[Hold<'_>], history: &History, violations: &mut Vec<Violation>) {
    let mut highest: Option<&Hold<'_>> = None;
    let mut gone = BTreeSet::new();
    let mut issued = BTreeMap::new();
    for hold in holds {
        let repeated = issued.insert(hold.token, hold.op);
        if forgotten(history, hold.begin, hold.begin) {
            // The grant may come from a session that does not know yet that it has ended. Its token
            // may then be lower than an earlier one, or belong to the replaced ensemble.
            if let Some(earlier) = repeated {
                let (path, earlier, later) = (path.to_owned(), earlier.to_owned(), hold.op.to_owned());
                violations.push(Violation::TokenRegression { path, earlier, later });
                continue;
            }
            let is_lower = highest.is_some_and(|earlier| is_below(hold.token, earlier.token));
            if is_lower || gone.contains(ensemble_of(hold.token)) {
                continue;
            }
        }
        if let Some(earlier) = highest.filter(|earlier| !same_ensemble(earlier.token, hold.token)) {
            gone.insert(ensemble_of(earlier.token));
            if gone.contains(ensemble_of(hold.token)) {
                let (path, earlier, later) = (path.to_owned(), earlier.op.to_owned(), hold.op.to_owned());
                violations.push(Violation::OldEnsemble { path, earlier, later });
            }
            highest = Some(hold);
            continue;
        }
        if let Some(earlier) = highest.filter(|earlier| hold.token <= earlier.token) {
            let (path, earlier, later) = (path.to_owned(), earlier.op.to_owned(), hold.op.to_owned());
            // On a fair lock, the order of the tokens is the order of the queue.
            violations.push(if hold.fair {
                Violation::OutOfOrder { path, earlier, later }
            } else {
                Violation::TokenRegression { path, earlier, later }
            });
        } else {
            highest = Some(hold);
        }
    }
}

/// Reports every fair lock that was granted while an operation ahead in the queue was still
/// waiting.
fn overtaken(history: &History, works: &BTreeMap<&str, Work<'_>>, violations: &mut Vec<Violation>) {
    for (op, work) in works {
        let (Some((asked, ahead)), Some((_, held))) = (work.queue, work.hold()) else { continue };
        // A restored queue lists entries that the holder never had to wait for.
        if held < asked || forgotten(history, asked, asked) {
            continue;
        }
        for waiter in ahead {
            let Some(other) = works.get(waiter.as_str()) else { continue };
            let had_it = other.granted.is_some_and(|(granted, _)| granted < held);
            let left = other.over.is_some_and(|over| over < held);
            if !had_it && !left {
                violations.push(Violation::Overtaken {
                    path: work.path.to_owned(),
                    waiter: waiter.clone(),
                    by: (*op).to_owned(),
                });
            }
        }
    }
}
