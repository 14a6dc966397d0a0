//! What a program may not do, with the sentence of the manual that forbids it.
//!
//! The generator consults these rules to choose useful steps. The interpreter consults them again and skips
//! a forbidden step, so the shrinker may remove any part of a program. The quotations are from release 0.1.11.

use crate::language::{Account, Call, Form, Round, Step, contains};
use crate::setups::{Dialect, Setup};

/// What encloses a step.
#[derive(Clone, Debug)]
pub(crate) struct Position {
    setup: &'static Setup,
    /// Whether any program of the round begins a transaction without zklock.
    has_application_transactions: bool,
    pub(crate) owner: Option<Owner>,
    pub(crate) has_connection: bool,
    /// The number of enclosing `requires_new` calls.
    pub(crate) independence: u8,
    /// The accounts whose locks last until the transaction ends, and whether each lock is fenced.
    pub(crate) payable: Vec<(Account, bool)>,
    /// The keys of the enclosing calls in this transaction.
    keys: Vec<u8>,
}

/// The owner of the transaction around a step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Owner {
    FencedCall,
    UnfencedCall,
    Application,
}

impl Position {
    /// Returns the position of a program's outermost steps.
    pub(crate) fn outermost(setup: &'static Setup, has_application_transactions: bool) -> Self {
        Self {
            setup,
            has_application_transactions,
            owner: None,
            has_connection: false,
            independence: 0,
            payable: Vec::new(),
            keys: Vec::new(),
        }
    }

    pub(crate) fn outermost_in(setup: &'static Setup, round: &Round) -> Self {
        let is_begin = |step: &Step| matches!(step, Step::Call(Call { form: Form::Begin, .. }));
        Self::outermost(setup, round.programs.iter().any(|steps| contains(steps, is_begin)))
    }

    /// Returns the position of the steps in the body of `call`.
    pub(crate) fn inside(&self, call: &Call) -> Self {
        let mut inner = self.clone();
        if call.form.begins_transaction() {
            inner.owner = Some(match call.form {
                Form::Begin => Owner::Application,
                _ if call.is_fenced() => Owner::FencedCall,
                _ => Owner::UnfencedCall,
            });
            inner.has_connection = true;
            inner.independence += u8::from(call.form == Form::RequiresNew);
            inner.payable.clear();
            inner.keys.clear();
        }

        // guides/nested-locks.md: with `until_commit = false`, a lock is released "when the function returns".
        // Such a body therefore gets no connection.
        inner.has_connection &= call.form != Form::Plain;
        inner.keys.extend(call.key);
        inner.add_locks_of(call);
        inner
    }

    /// Lets the following steps pay into the accounts of `call`, if its locks protect a read and a later write.
    pub(crate) fn add_locks_of(&mut self, call: &Call) {
        // guides/other-libraries.md: "A bare `until_commit`, which has no `= tx`, waits only inside a fenced
        // `transactional` call, and not in every case". It has to wait only for the application's transactions.
        let is_safe_without_fence = call.form == Form::BareUntilCommit
            && call.kind.is_exclusive()
            && self.owner == Some(Owner::FencedCall)
            && !self.has_application_transactions;

        if call.is_fenced() || is_safe_without_fence {
            self.payable.extend(call.paths.iter().map(|account| (*account, call.is_fenced())));
        }
    }

    pub(crate) fn allows(&self, step: &Step) -> bool {
        match step {
            // reference/limits.md: under a plain `Guard`, "The lock is released before the commit".
            Step::Pay(account) => {
                self.has_connection && self.payable.iter().any(|(other, _)| other == account)
            }
            Step::Read(_) | Step::Write | Step::Count(_) | Step::AfterCommit => self.has_connection,
            // stores/mysql.md, on Galera: "Write only to InnoDB tables." No such setup has this table.
            Step::WriteMyIsam => self.has_connection && self.setup.has_myisam_table(),
            // reference/nested-failures.md: an inner error can hide a commit if "You began the transaction".
            Step::Commit | Step::Ddl => self.has_connection && self.owner != Some(Owner::Application),
            // stores/mysql.md: in a transaction that you begin, "In rare cases, the server drops a conflict that
            // falls between two statements of one message, and the later writes commit."
            Step::Migrate => self.setup.is_galera() && !self.has_application_transactions,
            Step::CutRequest { .. } | Step::CutCommit(_) => self.setup.has_proxy,
            Step::CutStatement(_) => self.setup.has_proxy && self.has_connection,
            Step::Call(call) => self.allows_call(call),
            _ => true,
        }
    }

    fn allows_call(&self, call: &Call) -> bool {
        // reference/limits.md: if "A body calls itself with the same key in one transaction", "The inner call fails."
        if !call.form.begins_transaction() && call.key.is_some_and(|key| self.keys.contains(&key)) {
            return false;
        }

        let is_in_locked_call = self.has_connection && self.owner != Some(Owner::Application);
        match call.form {
            // guides/nested-locks.md: "An inner `transactional` call that does not join fails".
            Form::Transactional | Form::Retry | Form::Begin => self.owner.is_none(),
            // reference/attribute.md: `requires_new` "fails on SQLite".
            Form::RequiresNew => self.owner.is_some() && self.setup.dialect() != Dialect::Sqlite,
            // guides/nested-locks.md: an unfenced call "can join only a transaction that zklock began".
            Form::Joined if !call.is_fenced() => is_in_locked_call,
            // guides/nested-locks.md: "If you begin the outer transaction yourself, use `until_commit = tx`."
            Form::BareUntilCommit => is_in_locked_call,
            Form::Joined | Form::UntilCommit | Form::Savepoint => self.has_connection,
            Form::Plain => true,
        }
    }

    /// Returns `true` if the caller of `call` may run further steps after this failure.
    pub(crate) fn allows_going_on(&self, call: &Call, failure: &Setback) -> bool {
        let is_application = self.owner == Some(Owner::Application);
        let is_mysql = self.setup.dialect() == Dialect::MySql;

        if !uses_callers_connection(call) {
            return true;
        }
        // reference/nested-failures.md: "A joined call's conflict fails only one statement. If you ignore the error
        // of a query and then commit, COMMIT reports success although your writes are gone."
        if failure.follows_ignored_error && (is_application || failure.severity != Severity::Harmless) {
            return false;
        }

        match (failure.severity, call.form) {
            (Severity::Harmless, _) => true,
            // stores/mysql.md: "a body that cancels its own query [..] must return an error without using the
            // connection again."
            (Severity::Cancelled, Form::Joined) => !is_mysql,
            // stores/mysql.md: in a transaction that you have begun, "Drop the transaction after such a failure".
            (Severity::Stopped, Form::Joined) if is_mysql && is_application => false,
            // reference/nested-failures.md: "after a write to a non-transactional table, they can commit one by one."
            (_, Form::Joined) => !failure.follows_myisam_write,
            // CHANGELOG.md promises that a later write fails after a conflict at the key of this form.
            (Severity::Other, Form::UntilCommit) => call.key.is_some() && !failure.has_body_started,
            // guides/other-libraries.md: after `Busy`, the transaction stays usable. "Roll back after any other error."
            // guides/transactions.md: "Always propagate the error of a failed statement".
            _ => false,
        }
    }
}

/// Returns `true` if a call inside `requires_new` may not lock `account`.
///
/// reference/attribute.md: `requires_new` fails "if both calls fence the same path".
pub(crate) fn is_taken_by_outer_transaction(account: Account, outer_paths: &[Account]) -> bool {
    outer_paths.contains(&account)
}

pub(crate) fn uses_callers_connection(call: &Call) -> bool {
    !call.form.begins_transaction() && call.form != Form::Plain
}

/// The facts about a failed call that decide whether its caller may go on.
pub(crate) struct Setback {
    pub(crate) severity: Severity,
    pub(crate) has_body_started: bool,
    /// Whether the transaction has already gone on after an error that was not harmless.
    pub(crate) follows_ignored_error: bool,
    pub(crate) follows_myisam_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Severity {
    /// The error is `Busy`, or an error of the application.
    Harmless,
    /// The caller has dropped the call.
    Cancelled,
    /// zklock has stopped a body, perhaps inside a query.
    Stopped,
    Other,
}
