//! The language in which the generator writes its programs, and the text that a failure prints.

use std::fmt::{self, Display, Formatter};
use std::ops::Range;
use std::time::Duration;

use zklock::{Lock, Locks};

/// Programs that run at the same time. Even and odd programs belong to two instances of a service.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Round {
    pub(crate) programs: Vec<Vec<Step>>,
}

/// The program that may have [`Step::Invite`].
pub(crate) const HOST: usize = 0;
/// The program that may have [`Step::AwaitInvitation`].
pub(crate) const GUEST: usize = 1;

/// The number of a row in `accounts`, and of the path that guards that row.
pub(crate) type Account = u16;

/// The accounts whose paths are read-write locks. The paths that no constant here names are fair mutexes.
pub(crate) const READ_WRITE: [Account; 2] = [4, 5];
/// The accounts whose paths are semaphores with [`PERMITS`] permits each.
pub(crate) const SEMAPHORES: [Account; 2] = [6, 7];
pub(crate) const PERMITS: u32 = 2;
/// The accounts whose paths only unfair locks use.
pub(crate) const UNFAIR: [Account; 2] = [8, 9];
/// The first of the accounts that belong to one program. Each program has three.
pub(crate) const FIRST_PRIVATE: Account = 10;
/// The first of the accounts that have no path, and that [`Step::Count`] increments.
pub(crate) const FIRST_COUNTER: Account = 22;
/// The accounts from which the long lists are drawn.
pub(crate) const LISTED: Range<Account> = 32..ACCOUNTS;
pub(crate) const ACCOUNTS: Account = 32 + MOST_PATHS;
/// How many paths the application's transaction, or a list with transaction locks, can have.
pub(crate) const MOST_PATHS: Account = 250;

/// How many paths a long list has at least.
pub(crate) const LONG_LIST: usize = 10;
/// How many paths a list has at least if its transaction locks need a share of PostgreSQL's budget.
pub(crate) const VERY_LONG_LIST: usize = 17;
/// The value of `retry` in the annotated functions.
pub(crate) const RETRIES: usize = 2;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// Reads a balance, adds a row to the ledger, and writes the balance plus one. Only the lock protects that.
    Pay(Account),
    /// Reads a balance, which takes a snapshot at REPEATABLE READ.
    Read(Account),
    /// Adds a row to the ledger.
    Write,
    /// Increments counter 0 or 1 in SQL. Programs that do so in opposite orders deadlock in the database.
    Count(u8),
    /// Does the same as `Count`, but goes on if the increment fails.
    TryCount(u8),
    /// Adds a row to a non-transactional table.
    WriteMyIsam,
    /// Registers work with `after_commit`.
    AfterCommit,
    /// Sends COMMIT from the body.
    Commit,
    /// Sends ROLLBACK from the body.
    Rollback,
    /// Runs DDL in the body, which commits on MariaDB and MySQL.
    Ddl,
    /// Alters the ledger from another connection, which rolls open transactions back on Galera.
    Migrate,

    Pause(Duration),
    /// Waits briefly for another program to reach this step, which makes a conflict likely.
    Meet,
    /// Lets the [`GUEST`] start, and waits for up to this long until it has ended.
    Invite(Duration),
    /// Waits until the [`HOST`] has reached `Invite` or has ended. Unlike a pause, this fixes the order on any machine.
    AwaitInvitation,
    /// Returns an error of the application.
    Fail,
    /// Returns an error that `retry` accepts, but only in the first attempt.
    FailOnce,
    /// Returns an error that `commit_if` commits.
    Decline,
    Panic,

    /// Makes the proxy cut the connection of the instance's `nth` request from now.
    CutRequest {
        nth: u64,
        loss: Loss,
    },
    /// Makes the proxy cut the connection of the instance's next COMMIT.
    CutCommit(Loss),
    /// Adds a row to the ledger. In the first attempt, the connection breaks under that statement.
    CutStatement(Loss),

    /// Acquires a plain `Guard`. The program keeps it beyond the calls around this step. Inside a transaction, the
    /// guard has `ignore_transactions`.
    Acquire(Kind, Account),
    /// Acquires a `Guard` as an inner lock. The program and the transaction both keep it.
    AcquireKept(Kind, Account),
    /// Runs steps inside `Guard::run` of the program's newest guard.
    UnderGuard(Vec<Step>),
    /// Drops the program's newest guard.
    Release,

    /// Runs two lists in `join!`. Only the first gets the connection.
    Join(Vec<Step>, Vec<Step>),
    Call(Call),
}

/// What gets lost when the proxy cuts a connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Loss {
    Request,
    Reply,
}

/// A call of zklock, or a transaction or savepoint of the application.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Call {
    pub(crate) form: Form,
    pub(crate) kind: Kind,
    /// A transactional form without paths stands for `#[zklock::transactional]`.
    pub(crate) paths: Vec<Account>,
    pub(crate) spelling: Spelling,
    /// Whether the call has `transactional(unfenced)`.
    pub(crate) is_unfenced: bool,
    /// Whether the call has `retry`.
    pub(crate) has_retry: bool,
    pub(crate) isolation: Option<Isolation>,
    /// Whether a `requires_new` call uses the keys, counters and paths of its caller, and may thus wait for it.
    pub(crate) shares_with_caller: bool,
    /// The key of `once`.
    pub(crate) key: Option<u8>,
    pub(crate) commit_if: Option<CommitIf>,
    pub(crate) wait: Option<Duration>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) cancel: Option<Cancel>,
    pub(crate) on_error: OnError,
    pub(crate) body: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Form {
    /// `transactional`
    Transactional,
    /// `transactional(requires_new)`
    RequiresNew,
    /// `transactional`, whose `#[tx(join)]` parameter gets the caller's connection
    Joined,
    /// `until_commit = tx`. The body of the method `Lock::until_commit` runs after that method has returned.
    UntilCommit,
    /// A lock without options, whose body gets a connection that zklock cannot see.
    Unnamed,
    /// `ignore_transactions`. The body gets no connection.
    Plain,
    /// A lock without options outside any transaction. The body gets no connection, but can begin a transaction.
    /// The method is `Lock::acquire` with `Guard::run`.
    Standalone,
    /// Like `Standalone`, in another `Locks` that has no pool. The body takes no further locks.
    Outsider,
    /// Like `Outsider`, in a [process](crate::victim) that is killed when the body has ended.
    Killed,
    /// `pool.begin()`, without a lock.
    Begin,
    /// `connection.begin()`, without a lock.
    Savepoint,
}

/// How the program writes a call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Spelling {
    /// The attribute with a `wait` and a `timeout`.
    Attribute,
    /// The attribute without those limits.
    Bare,
    /// Like `Bare`, with a `#[tx(join)]` parameter that gets the pool.
    TxJoin,
    /// A method of `Lock`, or `Locks::transaction`.
    Method,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Mutex,
    /// A mutex with `fair = false`.
    Unfair,
    Write,
    Read,
    Permit,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

/// What `commit_if` decides after a body that succeeds. It always commits [`Step::Decline`], except with `once`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum CommitIf {
    CommitsOk,
    RollsBackOk,
}

/// When the caller drops a call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cancel {
    AfterPolls(u64),
    After(Duration),
}

/// What the caller does with the error of a call, as far as the [exclusions](crate::exclusions) allow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum OnError {
    Return,
    /// Runs its remaining steps, and then returns the error.
    ReturnLater,
    Ignore,
}

impl Form {
    pub(crate) fn begins_transaction(self) -> bool {
        matches!(self, Self::Transactional | Self::RequiresNew | Self::Begin)
    }

    /// Returns `true` if the attribute of this form has `transactional`.
    pub(crate) fn is_transactional(self) -> bool {
        matches!(self, Self::Transactional | Self::RequiresNew | Self::Joined)
    }

    pub(crate) fn calls_zklock(self) -> bool {
        !matches!(self, Self::Begin | Self::Savepoint)
    }

    /// Returns `true` if the lock belongs to another `Locks` than those of the service.
    pub(crate) fn is_outside_service(self) -> bool {
        matches!(self, Self::Outsider | Self::Killed)
    }

    /// Returns `true` if the lock takes no part in any transaction, and ends with its body.
    pub(crate) fn is_plain(self) -> bool {
        matches!(self, Self::Plain | Self::Standalone) || self.is_outside_service()
    }

    /// Returns `true` if the lock must last until the caller's transaction ends.
    pub(crate) fn keeps_lock(self) -> bool {
        matches!(self, Self::Joined | Self::UntilCommit | Self::Unnamed)
    }
}

impl Isolation {
    pub(crate) fn has_snapshot(self) -> bool {
        matches!(self, Self::RepeatableRead | Self::Serializable)
    }

    pub(crate) fn sql(self) -> &'static str {
        match self {
            Self::ReadUncommitted => "READ UNCOMMITTED",
            Self::ReadCommitted => "READ COMMITTED",
            Self::RepeatableRead => "REPEATABLE READ",
            Self::Serializable => "SERIALIZABLE",
        }
    }
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [Self::Mutex, Self::Unfair, Self::Write, Self::Read, Self::Permit];

    /// Returns the lock of `paths`, of which only a mutex can have several.
    pub(crate) fn lock(self, locks: &Locks, paths: &[String]) -> Lock {
        match self {
            Self::Mutex => locks.all(paths.iter().cloned()),
            Self::Unfair => locks.all(paths.iter().cloned()).fair(false),
            Self::Write => locks.write(paths[0].clone()),
            Self::Read => locks.read(paths[0].clone()),
            Self::Permit => locks.semaphore(paths[0].clone(), PERMITS),
        }
    }

    pub(crate) fn is_exclusive(self) -> bool {
        matches!(self, Self::Mutex | Self::Unfair | Self::Write)
    }
}

impl Call {
    /// Returns the call that follows the same rules as [`Step::AcquireKept`].
    pub(crate) fn like_kept_guard(kind: Kind, account: Account) -> Self {
        Self { kind, ..Self::new(Form::Unnamed, vec![account], Vec::new()) }
    }

    /// Returns a call with a mutex and no options.
    pub(crate) fn new(form: Form, paths: Vec<Account>, body: Vec<Step>) -> Self {
        Self {
            form,
            kind: Kind::Mutex,
            paths,
            spelling: Spelling::Attribute,
            is_unfenced: false,
            has_retry: false,
            isolation: None,
            shares_with_caller: false,
            key: None,
            commit_if: None,
            wait: None,
            timeout: None,
            cancel: None,
            on_error: OnError::Return,
            body,
        }
    }

    pub(crate) fn is_method(&self) -> bool {
        self.spelling == Spelling::Method
    }

    pub(crate) fn takes_lock(&self) -> bool {
        !self.paths.is_empty()
    }

    /// Returns `false` for `Lock::until_commit`, which has returned before its "body" runs.
    pub(crate) fn encloses_body(&self) -> bool {
        !(self.is_method() && self.form == Form::UntilCommit)
    }

    /// Returns `true` if the call can have a `wait` and a `timeout`.
    pub(crate) fn can_set_limits(&self) -> bool {
        match self.spelling {
            Spelling::Attribute => self.form.calls_zklock(),
            Spelling::Method => self.takes_lock(),
            Spelling::Bare | Spelling::TxJoin => false,
        }
    }

    /// Returns `true` if a failure of this call undoes the writes of its body.
    pub(crate) fn has_scope(&self) -> bool {
        self.form.begins_transaction()
            || matches!(self.form, Form::Joined | Form::Savepoint)
            || self.key.is_some()
    }

    /// Returns `true` if the call advances its fence rows on the connection of its transaction.
    pub(crate) fn is_fenced(&self) -> bool {
        (self.form.is_transactional() && self.takes_lock() && !self.is_unfenced)
            || (self.form == Form::UntilCommit && self.kind.is_exclusive())
    }
}

/// Returns `true` if `is_wanted` accepts one of `steps`, or a step inside them.
pub(crate) fn contains(steps: &[Step], is_wanted: fn(&Step) -> bool) -> bool {
    steps.iter().any(|step| {
        is_wanted(step)
            || match step {
                Step::Call(Call { body, .. }) | Step::UnderGuard(body) => contains(body, is_wanted),
                Step::Join(first, second) => contains(first, is_wanted) || contains(second, is_wanted),
                _ => false,
            }
    })
}

impl Display for Round {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (number, steps) in self.programs.iter().enumerate().filter(|(_, steps)| !steps.is_empty()) {
            write_block(f, 0, &format!("program {number}, on instance {}", number % 2), steps)?;
        }
        Ok(())
    }
}

fn write_block(f: &mut Formatter<'_>, depth: usize, heading: &str, steps: &[Step]) -> fmt::Result {
    let indent = "    ".repeat(depth);
    writeln!(f, "{indent}{heading}:")?;
    for step in steps {
        match step {
            Step::Call(call) => write_block(f, depth + 1, &call.to_string(), &call.body)?,
            Step::UnderGuard(body) => write_block(f, depth + 1, "Guard::run", body)?,
            Step::Join(first, second) => {
                write_block(f, depth + 1, "join!", first)?;
                write_block(f, depth + 1, "and meanwhile", second)?;
            }
            step => writeln!(f, "{indent}    {step:?}")?,
        }
    }
    Ok(())
}

/// Writes the call without its body.
impl Display for Call {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.form)?;
        if self.takes_lock() {
            write!(f, " {:?}{:?}", self.kind, self.paths)?;
        } else if self.form.calls_zklock() {
            write!(f, " without a lock")?;
        }

        let options = [
            (self.spelling != Spelling::Attribute).then(|| format!("spelling = {:?}", self.spelling)),
            self.is_unfenced.then(|| "unfenced".to_owned()),
            self.has_retry.then(|| "retry".to_owned()),
            self.isolation.map(|level| format!("isolation = {level:?}")),
            self.shares_with_caller.then(|| "sharing with its caller".to_owned()),
            self.key.map(|key| format!("once = {key}")),
            self.commit_if.map(|decision| format!("commit_if = {decision:?}")),
            self.wait.map(|wait| format!("wait = {wait:?}")),
            self.timeout.map(|timeout| format!("timeout = {timeout:?}")),
            self.cancel.map(|cancel| format!("cancel = {cancel:?}")),
            (self.on_error != OnError::Return).then(|| format!("on_error = {:?}", self.on_error)),
        ];
        options.iter().flatten().try_for_each(|option| write!(f, ", {option}"))
    }
}
