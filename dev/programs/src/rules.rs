//! Predicts whether zklock accepts a call inside a transaction. The prediction follows the manual's two rules:
//!
//! 1. A lock lasts until its transaction ends, so zklock refuses a transaction whose end would not free the lock.
//! 2. A lock that is granted after its transaction began needs READ COMMITTED.
//!
//! The interpreter records each prediction beside the call's result, and `checks::refusals` compares the two.

use crate::language::{Account, Call, Form, Isolation};
use crate::setups::{Dialect, Setup};

/// The locks and transactions around a step.
#[derive(Clone, Debug, Default)]
pub(crate) struct Nesting {
    /// The paths of the enclosing calls, and of the guards whose `run` encloses the step.
    held: Vec<Account>,
    /// The open transactions, outermost first.
    transactions: Vec<Transaction>,
}

#[derive(Clone, Debug)]
struct Transaction {
    is_of_application: bool,
    /// Whether an enclosing call has begun this transaction or was given it. A plain lock cannot find it otherwise.
    is_visible: bool,
    /// The isolation level, or `None` on SQLite, where the level makes no difference.
    level: Option<Isolation>,
    held_at_begin: Vec<Account>,
    /// The paths for which only zklock knows whether they were held at BEGIN.
    doubtful: Vec<Account>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Prediction {
    Accepted,
    /// The call gets this refusal without a request to any server, so no other error can precede it.
    RefusedAtOnce(Refusal),
    /// The call gets this refusal unless it fails earlier.
    RefusedLater(Refusal),
    /// The call may or may not get [`Refusal::Snapshot`], because of a doubtful path.
    Open,
}

/// The reason of an `Error::Config` that enforces a rule.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Refusal {
    /// The application's transaction cannot hold the locks of the call that was given it.
    ForeignTransaction,
    /// A plain lock cannot last until the application's transaction ends.
    PlainLockInApplication,
    /// The transaction's snapshot may be older than the lock.
    Snapshot,
    /// A function with `isolation` was given a transaction of another level.
    OtherLevel,
}

impl Nesting {
    pub(crate) fn predict(&self, setup: &Setup, call: &Call) -> Prediction {
        let Some(innermost) = self.transactions.last().filter(|_| call.form.keeps_lock()) else {
            return Prediction::Accepted;
        };

        match (call.form, innermost.is_of_application) {
            (Form::Unnamed, true) if call.paths.iter().all(|account| self.held.contains(account)) => {
                Prediction::Accepted
            }
            (Form::Unnamed, true) => Prediction::RefusedAtOnce(Refusal::PlainLockInApplication),
            // zklock cannot tell in which transaction the holder of a plain lock writes, so all of them count.
            (Form::Unnamed, false) => {
                predict_snapshot(self.transactions.iter().rev().filter(|open| !open.is_of_application), call)
            }

            (_, true) if !setup.has_takeover() || !call.kind.is_exclusive() => {
                Prediction::RefusedAtOnce(Refusal::ForeignTransaction)
            }
            // zklock has not seen this transaction begin, so an enclosing lock makes no difference.
            (_, true) if innermost.has_snapshot() && call.takes_lock() => {
                Prediction::RefusedLater(Refusal::Snapshot)
            }
            (_, true) => innermost.predict_level(call),

            (_, false) => match predict_snapshot([innermost], call) {
                Prediction::Accepted => innermost.predict_level(call),
                prediction => prediction,
            },
        }
    }

    /// Adds the transaction and the locks of `call`, whose body starts.
    pub(crate) fn enter(&mut self, setup: &Setup, call: &Call) {
        if call.encloses_body() {
            self.held.extend(&call.paths);
            if let Some(joined) = self.transactions.last_mut() {
                joined.is_visible |= matches!(call.form, Form::Joined | Form::UntilCommit);
            }
        }

        if call.form.begins_transaction() {
            let level = call.isolation.unwrap_or(setup.default_level());
            self.transactions.push(Transaction {
                is_of_application: call.form == Form::Begin,
                is_visible: call.form != Form::Begin,
                level: (setup.dialect() != Dialect::Sqlite).then_some(level),
                held_at_begin: self.held.clone(),
                doubtful: Vec::new(),
            });
        }
    }

    /// Adds the lock of a guard whose `run` starts.
    pub(crate) fn enter_guard(&mut self, account: Account) {
        self.held.push(account);

        // Inner calls now re-enter this guard, which may be a second grant of a shared lock.
        for transaction in self.transactions.iter_mut().filter(|open| open.held_at_begin.contains(&account)) {
            transaction.held_at_begin.retain(|other| *other != account);
            transaction.doubtful.push(account);
        }
    }

    /// Records that outer transactions may have kept `accounts` when the innermost transaction began.
    pub(crate) fn doubt(&mut self, accounts: &[Account]) {
        if let Some(innermost) = self.transactions.last_mut() {
            innermost.doubtful.extend(accounts);
        }
    }

    pub(crate) fn has_locks(&self) -> bool {
        !self.held.is_empty()
    }

    pub(crate) fn has_visible_transaction(&self) -> bool {
        self.transactions.last().is_some_and(|innermost| innermost.is_visible)
    }

    /// Returns the level of the innermost transaction, unless the database is SQLite.
    pub(crate) fn level(&self) -> Option<Isolation> {
        self.transactions.last()?.level
    }
}

/// Applies the second rule to `transactions`, innermost first. The first one that began under the locks ends the search.
fn predict_snapshot<'a>(transactions: impl IntoIterator<Item = &'a Transaction>, call: &Call) -> Prediction {
    let mut is_certain = true;
    for transaction in transactions {
        let late: Vec<_> =
            call.paths.iter().filter(|account| !transaction.held_at_begin.contains(account)).collect();
        if late.is_empty() {
            break;
        }

        is_certain &= late.iter().any(|account| !transaction.doubtful.contains(account));
        if transaction.has_snapshot() {
            return if is_certain { Prediction::RefusedAtOnce(Refusal::Snapshot) } else { Prediction::Open };
        }
    }
    Prediction::Accepted
}

impl Transaction {
    fn has_snapshot(&self) -> bool {
        self.level.is_some_and(Isolation::has_snapshot)
    }

    fn predict_level(&self, call: &Call) -> Prediction {
        match self.level.zip(call.isolation) {
            Some((level, wanted)) if level != wanted => Prediction::RefusedLater(Refusal::OtherLevel),
            _ => Prediction::Accepted,
        }
    }
}

impl Prediction {
    pub(crate) fn is_refusal(self) -> bool {
        matches!(self, Self::RefusedAtOnce(_) | Self::RefusedLater(_))
    }
}

impl Refusal {
    /// Recognizes a refusal by the kind and the message of an error.
    pub(crate) fn of(kind: &str, message: &str) -> Option<Self> {
        let phrases = [
            (Self::ForeignTransaction, "cannot run in a transaction that the application began"),
            (Self::PlainLockInApplication, "runs in a transaction that zklock did not begin"),
            (Self::Snapshot, "inside a transaction above READ COMMITTED"),
            (Self::OtherLevel, "give both the same level"),
        ];
        let found = phrases.into_iter().find(|(_, phrase)| kind == "config" && message.contains(phrase));
        found.map(|(refusal, _)| refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::Prediction::{Accepted, Open, RefusedAtOnce, RefusedLater};
    use super::*;
    use crate::language::Kind;

    fn call(form: Form, paths: &[Account]) -> Call {
        Call::new(form, paths.to_vec(), Vec::new())
    }

    fn at(level: Isolation, form: Form, paths: &[Account]) -> Call {
        Call { isolation: Some(level), ..call(form, paths) }
    }

    /// Returns the prediction for the last of `calls`, each of which encloses the next.
    fn predict(setup: &str, calls: &[Call]) -> Prediction {
        let setup = Setup::named(setup).unwrap();
        let (last, enclosing) = calls.split_last().unwrap();
        let mut nesting = Nesting::default();
        for call in enclosing {
            nesting.enter(setup, call);
        }
        nesting.predict(setup, last)
    }

    #[test]
    fn only_the_database_of_the_locks_takes_over_and_only_exclusive_locks() {
        let refused = RefusedAtOnce(Refusal::ForeignTransaction);
        let calls = [call(Form::Standalone, &[0]), call(Form::Begin, &[]), call(Form::Joined, &[0])];
        assert_eq!(predict("postgres", &calls), Accepted);
        for setup in ["postgres-zookeeper", "mariadb-cuts", "sqlite"] {
            assert_eq!(predict(setup, &calls), refused, "{setup}");
        }

        let reader = Call { kind: Kind::Read, ..call(Form::UntilCommit, &[4]) };
        assert_eq!(predict("postgres", &[call(Form::Begin, &[]), reader]), refused);
    }

    #[test]
    fn a_plain_lock_in_the_transaction_of_the_application_may_only_reenter() {
        let inner = |path| [call(Form::Begin, &[]), call(Form::Joined, &[0]), call(Form::Unnamed, &[path])];
        assert_eq!(predict("postgres", &inner(0)), Accepted);
        assert_eq!(predict("postgres", &inner(1)), RefusedAtOnce(Refusal::PlainLockInApplication));
    }

    #[test]
    fn a_snapshot_admits_only_the_paths_that_were_held_at_begin() {
        let inner = |paths| {
            [call(Form::Standalone, &[0]), call(Form::Transactional, &[1]), call(Form::Joined, paths)]
        };
        assert_eq!(predict("mariadb", &inner(&[0, 1])), Accepted);
        assert_eq!(predict("mariadb", &inner(&[0, 2])), RefusedAtOnce(Refusal::Snapshot));
        for setup in ["mariadb-cuts", "postgres", "sqlite"] {
            assert_eq!(predict(setup, &inner(&[0, 2])), Accepted, "{setup}");
        }
    }

    #[test]
    fn a_plain_lock_needs_read_committed_in_every_enclosing_transaction() {
        let separate = at(Isolation::ReadCommitted, Form::RequiresNew, &[1]);
        let inner = |form| [call(Form::Transactional, &[]), separate.clone(), call(form, &[2])];
        assert_eq!(predict("mariadb", &inner(Form::Joined)), Accepted);
        assert_eq!(predict("mariadb", &inner(Form::Unnamed)), RefusedAtOnce(Refusal::Snapshot));
    }

    #[test]
    fn a_function_with_a_level_joins_only_that_level() {
        let inner = |level| [call(Form::Transactional, &[0]), at(level, Form::Joined, &[0])];
        assert_eq!(predict("mariadb", &inner(Isolation::RepeatableRead)), Accepted);
        assert_eq!(predict("mariadb", &inner(Isolation::ReadCommitted)), RefusedLater(Refusal::OtherLevel));
    }

    #[test]
    fn a_doubtful_path_leaves_the_prediction_open() {
        let setup = Setup::named("mariadb").unwrap();
        let mut nesting = Nesting::default();
        nesting.enter(setup, &call(Form::RequiresNew, &[0]));
        nesting.doubt(&[1]);

        assert_eq!(nesting.predict(setup, &call(Form::Joined, &[1])), Open);
        assert_eq!(nesting.predict(setup, &call(Form::Joined, &[1, 2])), RefusedAtOnce(Refusal::Snapshot));
    }
}
