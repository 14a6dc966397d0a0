//! What a program may not do, with the sentence of the manual that forbids it.
//!
//! The generator consults these rules to choose useful steps. The interpreter consults them again and skips
//! a forbidden step, so the shrinker may remove any part of a program.

use crate::language::{Account, Call, Form, Isolation, Kind, Round, Step, UNFAIR, contains};
use crate::setups::{Dialect, Setup};

/// What encloses a step.
#[derive(Clone, Debug)]
pub(crate) struct Position {
    setup: &'static Setup,
    round: RoundFeatures,
    pub(crate) owner: Option<Owner>,
    pub(crate) has_connection: bool,
    /// Whether a `join!` encloses the step.
    pub(crate) is_concurrent: bool,
    /// The `isolation` of the call that has begun the transaction.
    isolation: Option<Isolation>,
    /// The number of enclosing `requires_new` calls that have keys and counters of their own.
    pub(crate) independence: u8,
    /// The accounts whose locks last until the transaction ends.
    pub(crate) payable: Vec<(Account, Protection)>,
    /// The accounts that an enclosing guard or call holds without checking their fence rows.
    pub(crate) held_unchecked: Vec<Account>,
    /// Those of `held_unchecked` under which the transaction has begun.
    unchecked_at_begin: Vec<Account>,
    /// The keys of the enclosing calls in this transaction.
    keys: Vec<u8>,
}

/// What any program of a round may do, as far as that restricts the other programs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundFeatures {
    /// Whether a program begins a transaction without zklock.
    pub(crate) has_application_transactions: bool,
    /// Whether a call sets `isolation`, so that the transactions can have different levels.
    pub(crate) has_mixed_isolation: bool,
}

/// The lock that protects a payment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Protection {
    Fence,
    /// An inner lock that advances its fence row only before COMMIT.
    KeptLock,
    UnfencedCall,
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
    pub(crate) fn outermost(setup: &'static Setup, round: RoundFeatures) -> Self {
        Self {
            setup,
            round,
            owner: None,
            has_connection: false,
            is_concurrent: false,
            isolation: None,
            independence: 0,
            payable: Vec::new(),
            held_unchecked: Vec::new(),
            unchecked_at_begin: Vec::new(),
            keys: Vec::new(),
        }
    }

    pub(crate) fn outermost_in(setup: &'static Setup, round: &Round) -> Self {
        let is_begin = |step: &Step| matches!(step, Step::Call(Call { form: Form::Begin, .. }));
        let sets_level = |step: &Step| matches!(step, Step::Call(Call { isolation: Some(_), .. }));
        let features = RoundFeatures {
            has_application_transactions: round.programs.iter().any(|steps| contains(steps, is_begin)),
            has_mixed_isolation: round.programs.iter().any(|steps| contains(steps, sets_level)),
        };
        Self::outermost(setup, features)
    }

    /// Returns the position of the steps in the body of `call`.
    pub(crate) fn inside(&self, call: &Call) -> Self {
        let mut inner = self.clone();
        if call.form == Form::Plain || (call.is_unfenced && call.form.begins_transaction()) {
            inner.held_unchecked.extend(&call.paths);
        }

        if call.form.begins_transaction() {
            inner.unchecked_at_begin.clone_from(&inner.held_unchecked);
            inner.owner = Some(match call.form {
                Form::Begin => Owner::Application,
                _ if call.is_fenced() => Owner::FencedCall,
                _ => Owner::UnfencedCall,
            });
            inner.has_connection = true;
            inner.isolation = call.isolation;
            inner.independence += u8::from(call.form == Form::RequiresNew && !call.shares_with_caller);
            inner.payable.clear();
            inner.keys.clear();
        }

        // guides/nested-locks.md: with `until_commit = false`, a lock ends "when the function returns".
        // Such a body therefore gets no connection.
        inner.has_connection &= call.form != Form::Plain;
        inner.keys.extend(call.key);
        inner.add_locks_of(call);
        inner
    }

    /// Lets the following steps pay into the accounts of `call`, if its locks protect a read and a later write.
    pub(crate) fn add_locks_of(&mut self, call: &Call) {
        for &account in &call.paths {
            if let Some(protection) = self.protection_by(call, account) {
                self.payable.push((account, protection));
            }
        }
    }

    fn protection_by(&self, call: &Call, account: Account) -> Option<Protection> {
        if call.is_fenced() {
            return Some(Protection::Fence);
        }
        if !call.kind.is_exclusive() || !(call.is_unfenced || call.form.keeps_lock()) {
            return None;
        }

        if self.unchecked_at_begin.contains(&account) {
            // guides/nested-locks.md: "The checks cannot see a holder that writes no fence row", and a call that
            // re-enters such a lock gets no check. "Reentrancy follows `.await` and `join!`", so two branches can share it.
            let is_safe = self.reads_latest_commits()
                && !self.round.has_application_transactions
                && !self.is_concurrent;
            return is_safe.then_some(Protection::UnfencedCall);
        }

        // Below READ COMMITTED, a body can read the writes of a holder whose connection has just broken.
        (self.isolation != Some(Isolation::ReadUncommitted)).then_some(Protection::KeptLock)
    }

    /// Returns `true` if no transaction of the round reads from an old snapshot.
    pub(crate) fn reads_latest_commits(&self) -> bool {
        self.setup.reads_latest_commits() && !self.round.has_mixed_isolation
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
            // guides/transactions.md: "never send COMMIT or ROLLBACK yourself." Programs do so all the same in
            // zklock's own transactions, where reference/bodies.md promises `Error::TransactionEnded`.
            Step::Commit | Step::Rollback | Step::Ddl => {
                self.has_connection && self.owner != Some(Owner::Application)
            }
            // stores/mysql.md: in a transaction that you begin, "In rare cases, the server drops a conflict that
            // falls between two statements of one message, and the later writes commit."
            Step::Migrate => self.setup.is_galera() && !self.round.has_application_transactions,
            Step::CutRequest { .. } | Step::CutCommit(_) => self.setup.has_proxy,
            Step::CutStatement(_) => self.setup.has_proxy && self.has_connection,
            Step::Acquire(kind, account) => self.allows_lock(*kind, *account),
            Step::Call(call) => self.allows_call(call),
            _ => true,
        }
    }

    fn allows_lock(&self, kind: Kind, account: Account) -> bool {
        // reference/limits.md: if "A path has an unfair lock, on ZooKeeper or in memory", "Other kinds of lock on
        // that path, and all locks below it, fail with `WrongKind`."
        kind != Kind::Unfair || UNFAIR.contains(&account) || self.setup.mixes_fair_and_unfair()
    }

    fn allows_call(&self, call: &Call) -> bool {
        if !compiles(call) || !call.paths.iter().all(|account| self.allows_lock(call.kind, *account)) {
            return false;
        }

        // reference/limits.md: if "A body calls itself with the same key in one transaction", "The inner call fails."
        if !call.form.begins_transaction() && call.key.is_some_and(|key| self.keys.contains(&key)) {
            return false;
        }

        let is_in_locked_call = self.has_connection && self.owner != Some(Owner::Application);
        match call.form {
            // guides/nested-locks.md: "An inner `transactional` call that does not join fails".
            Form::Transactional | Form::Begin => self.owner.is_none(),
            // reference/attribute.md: `requires_new` "fails on SQLite".
            Form::RequiresNew => self.owner.is_some() && self.setup.dialect() != Dialect::Sqlite,
            // In a transaction that the application has begun, only a fenced lock that names the connection can last
            // until the commit.
            Form::Unnamed => is_in_locked_call,
            Form::Joined | Form::UntilCommit if !call.is_fenced() => is_in_locked_call,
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

/// Returns `true` if zklock accepts the options of `call` together. The quotations without a page are the macro's
/// error messages. [`Kind`] has no unfair reader, writer or permit, because such a lock "is always fair".
fn compiles(call: &Call) -> bool {
    let is_transactional = call.form.is_transactional();
    let begins_transaction = is_transactional && call.form.begins_transaction();
    let has_option_of_transactional = call.is_unfenced || call.commit_if.is_some();

    let conflicts = [
        // reference/attribute.md lists these under "option of `transactional(..)`".
        has_option_of_transactional && !is_transactional,
        // "the isolation level of a joined transaction cannot be changed"
        call.isolation.is_some() && !begins_transaction,
        // reference/retry-rules.md, on a joined call: "The compiler refuses `retry` on such a function, and
        // together with `until_commit` or `commit_if`."
        call.has_retry && (!begins_transaction || call.commit_if.is_some()),
        // guides/once.md: "`once` requires `transactional` or `until_commit = tx`."
        call.key.is_some() && !is_transactional && call.form != Form::UntilCommit,
        // guides/shared-locks.md, on readers and permit holders: "They must use `transactional(unfenced)`, which
        // the compiler checks."
        call.is_fenced() && !call.kind.is_exclusive(),
        call.is_method && !has_method(call),
    ];
    !conflicts.contains(&true)
}

/// Returns `true` if `Lock` has a method for `call`.
///
/// guides/retries.md: "A closure has no `retry`". `Lock` also lacks the options inside `transactional(..)`, a key
/// for `until_commit`, and lists of other locks than mutexes.
fn has_method(call: &Call) -> bool {
    let has_form = match call.form {
        Form::Transactional | Form::Joined => true,
        Form::UntilCommit => call.key.is_none(),
        _ => false,
    };
    let needs_attribute = call.has_retry
        || call.is_unfenced
        || call.isolation.is_some()
        || call.commit_if.is_some()
        || (!matches!(call.kind, Kind::Mutex | Kind::Unfair) && call.paths.len() > 1);
    has_form && !needs_attribute
}

/// The paths that a program has asked for, and that its open transactions may therefore have locked.
#[derive(Clone, Default)]
pub(crate) struct RequestedPaths {
    pub(crate) all: Vec<Account>,
    pub(crate) fenced: Vec<Account>,
}

/// What the transactions around a `requires_new` call rule out for the steps inside that call.
#[derive(Clone, Default)]
pub(crate) struct OuterTransactions {
    pub(crate) paths: RequestedPaths,
    /// Whether the innermost `requires_new` call [may wait for its caller](Call::shares_with_caller).
    pub(crate) are_shared: bool,
}

impl OuterTransactions {
    pub(crate) fn allow_call(&self, call: &Call, position: &Position) -> bool {
        let uses_any = |paths: &[Account]| call.paths.iter().any(|account| paths.contains(account));

        match (self.are_shared, call.is_fenced()) {
            // Only a call that shares with its caller has the short `timeout` that a wait for that caller needs.
            (false, _) => !uses_any(&self.paths.all),
            (true, false) => true,
            // reference/attribute.md: `requires_new` fails "if both calls fence the same path". The other branch of
            // a `join!` may fence a path at any time.
            (true, true) => {
                !uses_any(if position.is_concurrent { &self.paths.all } else { &self.paths.fenced })
            }
        }
    }

    /// guides/nested-locks.md: "a second transaction would not see the writes of the first." A lock that both
    /// transactions hold does not protect their payments from each other.
    pub(crate) fn allow_payment(&self, account: Account) -> bool {
        !self.paths.all.contains(&account)
    }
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
