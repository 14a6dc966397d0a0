//! Which payments the tasks make.

use std::{
    fmt,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    ops::Range,
    str::FromStr,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// The number of rows in the table of accounts.
pub(super) const ACCOUNTS: u32 = 1000;

/// The number of accounts in a long list, unless the workload names another.
const LONG_LIST: u32 = 100;

/// The time for which both contestants of [`Style::Idempotent`] keep a key.
pub(super) const KEY_LIFETIME: Duration = Duration::from_hours(30 * 24);

/// The period of the jobs of [`Style::Job`].
pub(super) const JOB_PERIOD: Duration = Duration::from_hours(366 * 24);

/// The pools of more instances would exceed the servers' connection limit.
const MAX_INSTANCES: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// All tasks make the same kind of payment.
    Uniform(Load),
    /// Many tasks wait for one slow key, and only the calls on other keys are measured.
    Crowd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    pub(super) instances: u32,
    /// The number of tasks in each instance.
    pub(super) tasks: u32,
    /// The number of keys that the tasks choose from. With 0, each call has a new key.
    pub(super) keys: u32,
    pub(super) style: Style,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Plain,
    Transfer,
    /// The function has `once`, and the baseline stores no key.
    Once,
    /// The function has `once`, and the baseline also stores a key, a fingerprint, a result and an expiry. Under
    /// Curator, the baseline checks a fencing token too.
    Idempotent,
    /// The call is a plain one, and Curator's transaction checks a fencing token.
    Fenced,
    Unfair,
    /// The function has `retry`, and the baseline is the same function without that option.
    Retry,
    /// The caller begins the transaction, and locks the account with `until_commit`. This needs PostgreSQL, with the
    /// locks in the same database.
    UntilCommit,
    /// The caller begins the transaction, and passes it to a `#[tx(join)]` function. This needs the same setup.
    Joined,
    /// The function has `#[transactional]`, and its body locks the row as the baseline does.
    Unlocked,
    /// The function is a `transactional` job, and the baseline inserts a row for the period. A job runs once per
    /// period, so each call is the first run of a new job.
    Job,
    /// A locked function begins and commits a bare transaction, as Java code does under Curator.
    Guard,
    /// A `transactional` call makes a second one, which joins its transaction and locks another path.
    Nested,
    /// A call with `retry` locks a new order, and its inner call locks one of the keys.
    Checkout,
    /// The call locks this many accounts, and pays to one of them.
    LongList(u32),
    /// The body waits for this many milliseconds between its read and its write.
    Slow(u64),
}

impl Style {
    pub(super) fn pause(self) -> Duration {
        if let Self::Slow(millis) = self { Duration::from_millis(millis) } else { Duration::ZERO }
    }

    pub(super) fn key_lifetime(self) -> Option<Duration> {
        (self == Self::Idempotent).then_some(KEY_LIFETIME)
    }

    pub(super) fn needs_takeover(self) -> bool {
        matches!(self, Self::UntilCommit | Self::Joined)
    }
}

/// One call. It adds a cent to `account`. A transfer takes that cent from `payer`.
#[derive(Clone, Copy)]
pub(super) struct Payment {
    pub(super) style: Style,
    /// The number in the lock path. This is the account, unless each call has a new key.
    pub(super) key: u32,
    pub(super) account: u32,
    pub(super) payer: u32,
    /// The idempotency key.
    pub(super) request: u32,
    /// The time for which the body waits between its read and its write.
    pub(super) pause: Duration,
}

impl Payment {
    pub(super) fn to(account: u32, style: Style) -> Self {
        Self { style, key: account, account, payer: account, request: unused_number(), pause: style.pause() }
    }

    /// Returns `length` consecutive accounts, which include that of the payment.
    pub(super) fn listed_accounts(self, length: u32) -> Range<u32> {
        let first = (self.account / length * length).min(ACCOUNTS - length);
        first..first + length
    }
}

impl Load {
    pub(super) fn callers(self) -> u32 {
        self.instances * self.tasks
    }

    /// Returns the payment that task number `caller` makes after `count` others.
    pub(super) fn payment(self, caller: u32, count: u32) -> Payment {
        let Self { keys, style, .. } = self;
        if keys == 0 {
            // A new key keeps no other task away from the account, so each task has its own account.
            return Payment { key: unused_number(), ..Payment::to(caller, style) };
        }
        let account = choose(keys, (caller, count, 0));
        let distance = if style == Style::Transfer { 1 + choose(keys - 1, (caller, count, 1)) } else { 0 };
        Payment { payer: (account + distance) % keys, ..Payment::to(account, style) }
    }
}

/// Returns a number below `limit` that depends only on `seed`, so that both contestants get the same
/// sequence of accounts.
pub(super) fn choose(limit: u32, seed: (u32, u32, u8)) -> u32 {
    let [a, b, c, d, ..] = BuildHasherDefault::<DefaultHasher>::new().hash_one(seed).to_le_bytes();
    u32::from_le_bytes([a, b, c, d]) % limit
}

/// Returns a number that is no account, and that this function has not returned before.
pub(super) fn unused_number() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(ACCOUNTS);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "crowd" {
            return Ok(Self::Crowd);
        }
        let suffixes = [
            ('t', Style::Transfer),
            ('o', Style::Once),
            ('u', Style::Unfair),
            ('r', Style::Retry),
            ('c', Style::UntilCommit),
            ('g', Style::Guard),
            ('n', Style::Nested),
            ('k', Style::Checkout),
            ('l', Style::LongList(LONG_LIST)),
            ('i', Style::Idempotent),
            ('f', Style::Fenced),
            ('j', Style::Joined),
            ('w', Style::Unlocked),
            ('p', Style::Job),
            ('s', Style::Slow(10)),
        ];
        let (numbers, style) = suffixes
            .into_iter()
            .find_map(|(suffix, style)| Some((text.strip_suffix(suffix)?, style)))
            .or_else(|| {
                let (numbers, length) = text.split_once('l')?;
                Some((numbers, Style::LongList(length.parse().ok()?)))
            })
            .unwrap_or((text, Style::Plain));
        let numbers: Vec<_> = numbers.split('x').map(str::parse::<u32>).collect();
        let [Ok(instances), Ok(tasks), Ok(keys)] = numbers[..] else {
            return Err("expected `crowd`, or instances, tasks and keys as in `2x4x1`".into());
        };
        if !(1..=MAX_INSTANCES).contains(&instances) || !(1..=100).contains(&tasks) || keys > ACCOUNTS {
            return Err(format!(
                "expected 1 to {MAX_INSTANCES} instances, 1 to 100 tasks and at most {ACCOUNTS} keys"
            ));
        }
        if style == Style::Transfer && keys < 2 {
            return Err("a transfer needs at least 2 keys".into());
        }
        if style == Style::Nested && keys != 0 {
            return Err("nested calls need new keys, as in `1x4x0n`".into());
        }
        if style == Style::Checkout && keys == 0 {
            return Err("a checkout needs existing keys, as in `2x8x1k`".into());
        }
        if style == Style::Job && keys != 0 {
            return Err("jobs need new keys, as in `1x1x0p`".into());
        }
        if let Style::LongList(length) = style
            && (keys != ACCOUNTS || !(1..=ACCOUNTS).contains(&length))
        {
            return Err(format!(
                "a long list locks 1 to {ACCOUNTS} of all accounts, as in `1x1x{ACCOUNTS}l250`"
            ));
        }
        Ok(Self::Uniform(Load { instances, tasks, keys, style }))
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.instances, self.tasks) {
            (1, 1) => write!(f, "1 task")?,
            (1, tasks) => write!(f, "{tasks} tasks")?,
            (instances, 1) => write!(f, "{instances} instances × 1 task")?,
            (instances, tasks) => write!(f, "{instances} instances × {tasks} tasks")?,
        }
        match self.keys {
            0 => write!(f, ", new keys")?,
            1 => write!(f, ", one key")?,
            keys => write!(f, ", {keys} keys")?,
        }
        f.write_str(match self.style {
            Style::Plain => "",
            Style::Slow(millis) => return write!(f, ", a body of {millis} ms"),
            Style::UntilCommit => ", `until_commit`",
            Style::Guard => ", a bare transaction",
            Style::Nested => ", nested calls",
            Style::Checkout => ", checkouts",
            Style::LongList(length) => return write!(f, ", lists of {length}"),
            Style::Joined => ", `#[tx(join)]`",
            Style::Unlocked => ", `#[transactional]`",
            Style::Job => ", a transactional job",
            Style::Idempotent => ", `once` against a record",
            Style::Fenced => ", against a fencing token",
            Style::Transfer => ", transfers",
            Style::Retry => ", `retry` against zklock without it",
            Style::Once => ", `once`",
            Style::Unfair => ", `fair = false`",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_has_two_different_accounts() {
        let Ok(Workload::Uniform(load)) = "3x4x2t".parse() else { panic!("the workload is valid") };
        assert_eq!(load.to_string(), "3 instances × 4 tasks, 2 keys, transfers");
        let pairs: Vec<_> =
            (0..100).map(|count| load.payment(0, count)).map(|p| (p.payer, p.account)).collect();
        assert!(pairs.iter().all(|pair| matches!(pair, (0, 1) | (1, 0))));
        assert!(pairs.contains(&(0, 1)) && pairs.contains(&(1, 0)));
    }

    #[test]
    fn a_list_has_the_requested_length_and_the_paid_account() {
        for (text, length) in [("1x1x1000l", 100), ("1x1x1000l17", 17), ("1x1x1000l250", 250)] {
            let Ok(Workload::Uniform(load)) = text.parse() else { panic!("{text} is valid") };
            assert_eq!(load.style, Style::LongList(length));

            for account in 0..ACCOUNTS {
                let list = Payment::to(account, load.style).listed_accounts(length);
                assert!(list.contains(&account) && list.end <= ACCOUNTS && list.end - list.start == length);
            }
        }
    }

    #[test]
    fn an_impossible_workload_is_refused() {
        for text in [
            "",
            "t",
            "2x4",
            "2x4x1x1",
            "0x1x1",
            "9x1x1",
            "1x0x1",
            "1x1x1001",
            "1x1x1t",
            "1x1x2to",
            "1x1x1n",
            "1x1x0k",
            "1x1x5l",
            "1x1x1000l0",
            "1x1x1000l1001",
            "1x1x1000lx",
            "1x1x1p",
        ] {
            assert!(text.parse::<Workload>().is_err(), "{text}");
        }
    }
}
