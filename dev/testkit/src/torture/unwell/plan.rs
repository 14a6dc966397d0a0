//! The forms of a locked call, and the random plan of one call.

use std::ops::Range;
use std::time::Duration;

use crate::torture::random::Random;

/// There are two accounts for each form, so that all forms can run at once without waiting.
pub(super) const ALL_ACCOUNTS: Range<u64> = 0..2 * Form::ALL.len() as u64;

/// The accounts for which the calls contend during a fault.
pub(super) const ACCOUNTS: Range<u64> = 0..5;

/// The account that a plain lock holds nearly all the time. Each attempt on this account tests whether
/// an interrupted statement can make a lock look free, which random calls do too rarely.
const OCCUPIED: u64 = 4;

/// Stands for an account in the ledger row that a transaction writes before it makes an inner call.
pub(super) const ORDER: u64 = 99;

/// The number of rows in the table that a [`LongRead`] reads.
pub(super) const MOVES: i32 = 600;

/// The usual `wait` and `timeout`.
const LIMIT: Duration = Duration::from_secs(3);

/// A limit that no healthy call reaches, even on a slow link or machine.
pub(super) const LONG_LIMIT: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) form: Form,
    pub(super) account: u64,
    /// The idempotency key, if the form has `once`.
    pub(super) key: u64,
    pub(super) wait: Duration,
    pub(super) timeout: Duration,
    /// How long the body pauses under its lock, and an outer transaction before its commit.
    pub(super) pause: Duration,
    /// Whether the first run of the body fails after its writes.
    pub(super) is_declined: bool,
    /// Whether the body reads many rows after its writes, and how that read ends.
    pub(super) long_read: Option<LongRead>,
}

/// How the read of many rows ends. The times count from the start of the query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LongRead {
    Complete,
    /// The body leaves all other rows unread.
    FirstRow,
    /// The caller drops the call.
    HangUp(Duration),
    /// The lock times out.
    Overrun(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// A mutex without a transaction.
    Plain,
    /// A read lock with an unfenced transaction.
    Reader,
    Transactional,
    /// A transaction that locks and increments two accounts.
    List,
    Once,
    Retry,
    /// A call inside a `transactional` call.
    Nested(Inner),
    /// A call inside a transaction that the application begins and commits.
    InApplication(Inner),
    /// A call inside `#[zklock::transactional]`. It replaces `InApplication` wherever zklock refuses that form.
    WithoutOuterLock(Inner),
}

/// How a call takes its lock inside an open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inner {
    Joined,
    JoinedOnce,
    UntilCommit,
    UntilCommitOnce,
    /// A lock that names no connection, although its body uses one.
    Unnamed,
    Reader,
}

impl Plan {
    /// Draws a call of any form.
    pub(super) fn draw(random: &mut Random) -> Self {
        let form = Form::ALL[random.index(Form::ALL.len())];
        let wait = match random.index(10) {
            0..3 => Duration::ZERO,
            3 => Duration::from_millis(random.between(1, 100)),
            _ => LIMIT,
        };
        let longest_pause = if random.percent(10) { 200 } else { 10 };
        let pause = Duration::from_millis(random.between(1, longest_pause));
        let overruns = form.inner().is_none() && random.percent(3);

        Self {
            wait,
            timeout: if overruns { pause } else { LIMIT },
            pause,
            is_declined: random.percent(30),
            ..Self::calm(form, random)
        }
    }

    /// Draws a call that has enough time to finish on a slow link.
    pub(super) fn draw_patient(random: &mut Random) -> Self {
        Self { wait: LONG_LIMIT, timeout: LONG_LIMIT, ..Self::draw(random) }
    }

    /// Draws a call that reads many rows, and may abandon them.
    pub(super) fn draw_long_read(random: &mut Random) -> Self {
        let plan = Self::draw(random);
        // The earliest moments fall into the PREPARE.
        let moment = Duration::from_millis(random.between(1, 40) >> random.index(4));
        let long_read = match random.index(6) {
            0 | 1 => LongRead::HangUp(moment),
            2 => LongRead::Overrun(moment),
            // The application must not go on after a body that has failed with unread rows.
            3 if !matches!(plan.form, Form::InApplication(_)) => LongRead::FirstRow,
            _ => LongRead::Complete,
        };

        let timeout =
            if matches!(long_read, LongRead::Overrun(_)) { Duration::from_millis(200) } else { LIMIT };

        // With five copies of the usual accounts, the calls spend their time reading instead of waiting.
        let account = plan.account + OCCUPIED * random.between(0, 5);
        Self { account, timeout, long_read: Some(long_read), ..plan }
    }

    pub(super) fn hold_occupied(random: &mut Random) -> Self {
        Self { account: OCCUPIED, pause: Duration::from_secs(1), ..Self::calm(Form::Plain, random) }
    }

    pub(super) fn try_occupied(random: &mut Random) -> Self {
        Self {
            account: OCCUPIED,
            wait: Duration::ZERO,
            timeout: LIMIT,
            ..Self::calm(Form::Transactional, random)
        }
    }

    /// Returns a plan that succeeds on a healthy server if its account is free.
    pub(super) fn calm(form: Form, random: &mut Random) -> Self {
        Self {
            form,
            account: random.between(0, OCCUPIED),
            key: random.between(0, u64::MAX),
            wait: LONG_LIMIT,
            timeout: LONG_LIMIT,
            pause: Duration::ZERO,
            is_declined: false,
            long_read: None,
        }
    }

    /// Lets zklock begin the transaction that the application would have begun.
    pub(super) fn without_application_transaction(self) -> Self {
        match self.form {
            Form::InApplication(inner) => Self { form: Form::WithoutOuterLock(inner), ..self },
            _ => self,
        }
    }

    /// Returns the accounts that the body increments, in ascending order.
    pub(super) fn written_accounts(&self) -> Vec<u64> {
        match self.form {
            Form::Plain | Form::Reader | Form::Nested(Inner::Reader) => Vec::new(),
            Form::List => vec![self.account & !1, self.account | 1],
            _ => vec![self.account],
        }
    }
}

impl Form {
    pub(super) const ALL: [Self; 14] = [
        Self::Transactional,
        Self::Plain,
        Self::Reader,
        Self::List,
        Self::Once,
        Self::Retry,
        Self::Nested(Inner::Joined),
        Self::Nested(Inner::JoinedOnce),
        Self::Nested(Inner::Unnamed),
        Self::Nested(Inner::Reader),
        Self::InApplication(Inner::Joined),
        Self::InApplication(Inner::JoinedOnce),
        Self::InApplication(Inner::UntilCommit),
        Self::InApplication(Inner::UntilCommitOnce),
    ];

    pub(super) fn inner(self) -> Option<Inner> {
        match self {
            Self::Nested(inner) | Self::InApplication(inner) | Self::WithoutOuterLock(inner) => Some(inner),
            _ => None,
        }
    }

    pub(super) fn has_once(self) -> bool {
        self == Self::Once || matches!(self.inner(), Some(Inner::JoinedOnce | Inner::UntilCommitOnce))
    }

    pub(super) fn is_reader(self) -> bool {
        matches!(self, Self::Reader | Self::Nested(Inner::Reader))
    }
}
