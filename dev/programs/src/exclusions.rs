//! What a program may not do, with the reason for each rule.
//!
//! The generator consults these rules to choose useful steps. The interpreter consults them again and skips
//! a forbidden step, so the shrinker may remove any part of a program.
//!
//! A call that zklock must refuse is not excluded. The [rules](crate::rules) predict its error instead.

use crate::language::{Account, Call, Form, Isolation, Kind, Round, Step, UNFAIR, contains};
use crate::rules::{Nesting, Prediction};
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
    /// Whether a holder outside the service encloses the step.
    is_outside_service: bool,
    pub(crate) nesting: Nesting,
    /// The number of enclosing `requires_new` calls that have keys and counters of their own.
    pub(crate) independence: u8,
    /// The accounts whose locks last until the transaction ends.
    pub(crate) payable: Vec<(Account, Protection)>,
    /// The accounts that an enclosing guard or call holds without checking their fence rows.
    pub(crate) held_unchecked: Vec<Account>,
    /// Those of `held_unchecked` under which the transaction has begun.
    unchecked_at_begin: Vec<Account>,
    /// The accounts that an enclosing plain lock holds exclusively.
    held_by_plain_locks: Vec<Account>,
    /// The keys of the enclosing calls in this transaction.
    keys: Vec<u8>,
}

/// What any program of a round may do, as far as that restricts the other programs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundFeatures {
    /// Whether a program begins a transaction without zklock.
    pub(crate) has_application_transactions: bool,
    /// Whether a transaction runs at READ UNCOMMITTED.
    pub(crate) has_dirty_reads: bool,
}

/// What protects a payment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Protection {
    Fence,
    /// A lock whose fence row the transaction does not advance.
    LockAlone,
}

/// The owner of the transaction around a step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Owner {
    Zklock,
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
            is_outside_service: false,
            nesting: Nesting::default(),
            independence: 0,
            payable: Vec::new(),
            held_unchecked: Vec::new(),
            unchecked_at_begin: Vec::new(),
            held_by_plain_locks: Vec::new(),
            keys: Vec::new(),
        }
    }

    pub(crate) fn outermost_in(setup: &'static Setup, round: &Round) -> Self {
        let is_begin = |step: &Step| matches!(step, Step::Call(Call { form: Form::Begin, .. }));
        let reads_dirty = |step: &Step| {
            matches!(step, Step::Call(Call { isolation: Some(Isolation::ReadUncommitted), .. }))
        };
        let features = RoundFeatures {
            has_application_transactions: round.programs.iter().any(|steps| contains(steps, is_begin)),
            has_dirty_reads: round.programs.iter().any(|steps| contains(steps, reads_dirty)),
        };
        Self::outermost(setup, features)
    }

    /// Returns the position of the steps in the body of `call`.
    pub(crate) fn inside(&self, call: &Call) -> Self {
        let mut inner = self.clone();
        inner.nesting.enter(self.setup, call);
        inner.is_outside_service |= call.form.is_outside_service();
        if call.form.is_plain() && call.kind.is_exclusive() {
            inner.held_by_plain_locks.extend(&call.paths);
        }
        if call.form.is_plain() || (call.is_unfenced && call.form.begins_transaction()) {
            inner.held_unchecked.extend(&call.paths);
        }

        if call.form.begins_transaction() {
            inner.unchecked_at_begin.clone_from(&inner.held_unchecked);
            inner.owner = Some(if call.form == Form::Begin { Owner::Application } else { Owner::Zklock });
            inner.has_connection = true;
            inner.independence += u8::from(call.form == Form::RequiresNew && !call.shares_with_caller);
            inner.payable.clear();
            inner.keys.clear();

            if self.can_rely_on_outer_lock() {
                inner
                    .payable
                    .extend(self.held_by_plain_locks.iter().map(|account| (*account, Protection::LockAlone)));
            }
        }

        // With `ignore_transactions`, a lock ends when its function returns. Such a body therefore gets no
        // connection.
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
        if !call.kind.is_exclusive() || !(call.form.is_transactional() || self.keeps_lock_of(call)) {
            return None;
        }

        let level = self.nesting.level();
        let is_older_than_transaction = self.unchecked_at_begin.contains(&account);
        // A snapshot can precede the joined call's wait at the fence row, which then protects no read.
        let may_read_early = call.form.keeps_lock() && level.is_some_and(Isolation::has_snapshot);
        if call.is_fenced() && !(is_older_than_transaction && may_read_early) {
            return Some(Protection::Fence);
        }
        if is_older_than_transaction {
            return self.can_rely_on_outer_lock().then_some(Protection::LockAlone);
        }

        // Below READ COMMITTED, a body can read the writes of a holder whose connection has just broken.
        let protection = if call.is_unfenced { Protection::LockAlone } else { Protection::Fence };
        (level != Some(Isolation::ReadUncommitted)).then_some(protection)
    }

    /// Returns `true` if an unfenced lock around a whole transaction protects its payments.
    ///
    /// Such a lock does not wait for the rollback of its body's transaction, whose writes the next holder could read
    /// below READ COMMITTED. Two branches of a `join!` can both run under that lock.
    fn can_rely_on_outer_lock(&self) -> bool {
        !self.round.has_dirty_reads && !self.is_concurrent
    }

    /// Returns `true` if the transaction keeps the lock of `call`, once zklock has accepted that call.
    pub(crate) fn keeps_lock_of(&self, call: &Call) -> bool {
        // In the application's transaction, a plain lock can only re-enter the lock of an enclosing holder.
        call.form.keeps_lock() && (call.form != Form::Unnamed || self.owner == Some(Owner::Zklock))
    }

    pub(crate) fn predict(&self, call: &Call) -> Prediction {
        self.nesting.predict(self.setup, call)
    }

    pub(crate) fn allows(&self, step: &Step) -> bool {
        match step {
            // The guard of `Acquire` can be released before the commit, so it protects no payment.
            Step::Pay(account) => {
                self.has_connection && self.payable.iter().any(|(other, _)| other == account)
            }
            Step::Read(_) | Step::Write | Step::Count(_) | Step::AfterCommit => self.has_connection,
            // zklock cannot protect the application's own transaction from an ignored deadlock.
            Step::TryCount(_) => self.has_connection && self.owner != Some(Owner::Application),
            // Galera supports only InnoDB tables, so its setups lack this table.
            Step::WriteMyIsam => self.has_connection && self.setup.has_myisam_table(),
            // A body must not end its transaction. Programs do so all the same in zklock's own transactions, which
            // must report it. In the application's transaction, an inner error can hide such a commit.
            Step::Commit | Step::Rollback | Step::Ddl => {
                self.has_connection && self.owner != Some(Owner::Application)
            }
            // Galera can drop a conflict that falls between two statements of one message. The later writes of the
            // application's own transaction then commit.
            Step::Migrate => self.setup.is_galera() && !self.round.has_application_transactions,
            Step::CutRequest { .. } | Step::CutCommit(_) => self.setup.has_proxy,
            Step::CutStatement(_) => self.setup.has_proxy && self.has_connection,
            Step::Acquire(kind, account) => self.allows_lock(*kind, *account),
            Step::AcquireKept(kind, account) => self.allows_call(&Call::like_kept_guard(*kind, *account)),
            Step::Call(call) => self.allows_call(call),
            _ => true,
        }
    }

    fn allows_lock(&self, kind: Kind, account: Account) -> bool {
        // On ZooKeeper and in memory, the path of an unfair lock refuses other kinds of lock with `WrongKind`.
        let is_right_kind =
            kind != Kind::Unfair || UNFAIR.contains(&account) || self.setup.mixes_fair_and_unfair();
        // A holder outside the service stands for a program that has only this one lock.
        is_right_kind && !self.is_outside_service
    }

    fn allows_call(&self, call: &Call) -> bool {
        if !compiles(call) || !call.paths.iter().all(|account| self.allows_lock(call.kind, *account)) {
            return false;
        }

        // A call fails if an enclosing call has claimed its key in the same transaction.
        if !call.form.begins_transaction() && call.key.is_some_and(|key| self.keys.contains(&key)) {
            return false;
        }

        match call.form {
            // Inside a transaction, a `transactional` call must join it or have `requires_new`, and a lock
            // without options is an inner lock.
            Form::Transactional | Form::Standalone => self.owner.is_none(),
            // Only PostgreSQL's BEGIN can name a level.
            Form::Begin => {
                self.owner.is_none()
                    && (call.isolation.is_none() || self.setup.dialect() == Dialect::Postgres)
            }
            // Locks in memory exclude only the calls of one `Locks`. Another `Locks` cannot re-enter a lock.
            Form::Outsider | Form::Killed => {
                !self.setup.has_locks_in_memory() && self.owner.is_none() && !self.nesting.has_locks()
            }
            // SQLite has one writer, so `requires_new` would wait for its own caller.
            Form::RequiresNew => self.owner.is_some() && self.setup.dialect() != Dialect::Sqlite,
            // zklock can neither keep nor refuse a plain lock in a transaction that it has never been given.
            Form::Unnamed => self.has_connection && self.nesting.has_visible_transaction(),
            Form::Joined | Form::UntilCommit | Form::Savepoint => self.has_connection,
            Form::Plain => true,
        }
    }

    /// Returns `true` if the caller of `call` may run further steps after this failure.
    pub(crate) fn allows_going_on(&self, call: &Call, failure: &Setback) -> bool {
        let is_mysql = self.setup.dialect() == Dialect::MySql;

        if !uses_callers_connection(call) {
            return true;
        }
        // A joined call's conflict fails only the next statement. If the program ignores that error too, its COMMIT
        // succeeds although the writes are gone.
        if failure.follows_ignored_error && failure.severity != Severity::Harmless {
            return false;
        }

        match (failure.severity, call.form) {
            (Severity::Harmless, _) => true,
            // On MySQL, a cancelled query can leave replies that sqlx takes for those of later statements.
            // `transaction/dialect/mysql/echo.rs` in the runtime explains this.
            (Severity::Cancelled, Form::Joined) => !is_mysql,
            // After a conflict that follows a write to a non-transactional table, later writes may commit one by
            // one.
            (_, Form::Joined) => !failure.follows_myisam_write,
            // Any other error may have ended the transaction, so the program must pass it on.
            _ => false,
        }
    }
}

/// Returns `true` if zklock accepts the options of `call` together. [`Kind`] has no unfair reader, writer or
/// permit, because those locks are always fair.
fn compiles(call: &Call) -> bool {
    let is_transactional = call.form.is_transactional();
    let has_option_of_transactional = call.is_unfenced || call.commit_if.is_some();

    let conflicts = [
        // These are options of `transactional(..)`.
        has_option_of_transactional && !is_transactional,
        call.isolation.is_some() && !is_transactional && call.form != Form::Begin,
        // `retry` needs a transaction of its own, which every error rolls back. `#[tx(join)]` may have one.
        call.has_retry && (!is_transactional || call.commit_if.is_some()),
        // The record of `once` needs a transaction.
        call.key.is_some() && !is_transactional && call.form != Form::UntilCommit,
        // Readers and permit holders share their path, so they cannot advance its fence row.
        call.is_fenced() && !call.kind.is_exclusive(),
        call.is_method() && !has_method(call),
        !call.can_set_limits() && (call.wait.is_some() || call.timeout.is_some()),
        // The process knows one path, and no other limit than `wait`.
        call.form == Form::Killed && (call.paths.len() > 1 || call.timeout.is_some()),
    ];
    !conflicts.contains(&true)
}

/// Returns `true` if `Lock` has a method for `call`.
///
/// `Lock` lacks `retry`, the options inside `transactional(..)`, a key for `until_commit`, and lists of other locks
/// than mutexes. `Locks::transaction` has no options at all.
fn has_method(call: &Call) -> bool {
    let has_form = match call.form {
        _ if !call.takes_lock() => call.form == Form::Transactional && call.key.is_none(),
        Form::Transactional | Form::Joined | Form::Standalone | Form::Outsider | Form::Killed => true,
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
            // `requires_new` is refused on a path that its caller has fenced. The other branch of a `join!` may
            // fence a path at any time.
            (true, true) => {
                !uses_any(if position.is_concurrent { &self.paths.all } else { &self.paths.fenced })
            }
        }
    }

    /// A second transaction does not see the first one's writes, so a lock that both hold does not protect their
    /// payments from each other.
    pub(crate) fn allow_payment(&self, account: Account) -> bool {
        !self.paths.all.contains(&account)
    }
}

pub(crate) fn uses_callers_connection(call: &Call) -> bool {
    !call.form.begins_transaction() && !call.form.is_plain()
}

/// The facts about a failed call that decide whether its caller may go on.
pub(crate) struct Setback {
    pub(crate) severity: Severity,
    /// Whether the transaction has already gone on after an error that was not harmless.
    pub(crate) follows_ignored_error: bool,
    pub(crate) follows_myisam_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Severity {
    /// The error is `Busy`, a refusal, or an error of the application.
    Harmless,
    /// The caller has dropped the call.
    Cancelled,
    Other,
}
