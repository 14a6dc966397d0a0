//! The random plan of an operation.

use std::time::Duration;

use zklock::{Error, LockPath};

use super::failure::Failure;
use crate::torture::event::LockKind;
use crate::torture::paths::{ACCOUNTS, CROWDED, KEPT, PATHS, SHARED, WITH_TTL};
use crate::torture::random::Random;

pub(super) const TTL: Duration = Duration::from_secs(6);
pub(super) const HOLD: Duration = Duration::from_secs(1);
pub(super) const WAIT: Duration = Duration::from_secs(3);

/// The plan of one operation, which is drawn at random before the operation starts.
#[derive(Debug, Clone)]
pub(crate) struct Work {
    pub(super) op: String,
    pub(super) path: &'static str,
    /// The other path of a transfer between two accounts.
    pub(super) second: Option<&'static str>,
    pub(super) fair: bool,
    pub(super) kind: LockKind,
    pub(super) increments: bool,
    pub(super) nesting: Option<Nesting>,
    /// The pause before COMMIT, if the transaction has no lock of its own.
    pub(super) commit_delay: Duration,
    /// The body sleeps `steps` times for `step`, and checks its guard between the sleeps.
    pub(super) steps: u64,
    pub(super) step: Duration,
    pub(super) ending: Ending,
    /// The delay after which the caller cancels the operation, if it does.
    pub(super) cancel_after: Option<Duration>,
    pub(super) inspects: bool,
}

/// How the body ends if it is not cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Success,
    Error,
    Panic,
    /// The body returns `Ok` after abandoning a COPY, which leaves its connection one reply out of
    /// step.
    AbandonedCopy,
}

impl Ending {
    /// Returns the result of the body, or panics.
    pub(super) fn result(self) -> Result<(), Failure> {
        match self {
            Self::Success | Self::AbandonedCopy => Ok(()),
            Self::Error => Err(Failure::OnPurpose),
            Self::Panic => panic!("on purpose"),
        }
    }
}

impl Work {
    /// Draws a random operation. Tasks with an even number always use the crowded path. One task
    /// in six always uses the shared path, and one or two use the accounts and the path [`KEPT`].
    pub(crate) fn draw(op: String, task: usize, has_ttl: bool, random: &mut Random) -> Self {
        let drawn = PATHS[random.index(PATHS.len())];
        let (path, fair) = match task % 6 {
            0 | 2 | 4 => CROWDED,
            5 => SHARED,
            3 if random.percent(60) => drawn,
            _ if random.percent(40) => KEPT,
            _ => (ACCOUNTS[random.index(ACCOUNTS.len())], true),
        };
        let is_account = ACCOUNTS.contains(&path);
        let kind = match ((path, fair), random.between(0, 10)) {
            (WITH_TTL, _) if has_ttl => LockKind::Ttl,
            (SHARED, 0..3) => LockKind::Read,
            (SHARED, 3..7) => LockKind::Permit(2),
            (SHARED, 7..9) => LockKind::Write,
            _ => LockKind::Mutex,
        };
        let is_alone = kind.max_holders() == 1;
        // A few operations hold an account or `KEPT` without a transaction, so that both forms of lock meet.
        let increments = is_alone && random.percent(if is_account || path == KEPT.0 { 90 } else { 60 });
        let may_nest = increments && fair && kind == LockKind::Mutex && !is_account;
        let nesting = Nesting::draw(path, random).filter(|_| may_nest);
        let op = op + nesting.map_or("", Nesting::suffix);
        let inspects = is_alone && random.percent(50);
        let second = ACCOUNTS[random.index(ACCOUNTS.len())];
        let second = (is_account && increments && second != path).then_some(second);
        let steps = random.between(1, 4);
        let millis = match random.between(0, 100) {
            0..70 => random.between(0, 10),
            70..92 => random.between(10, 100),
            92..97 => random.between(300, 800),
            // These bodies run for longer than the hold limit of one second.
            _ => random.between(1_000, 1_600),
        };
        let ending = match random.between(0, 100) {
            0..5 => Ending::Error,
            5 => Ending::Panic,
            6..9 if !is_account && nesting.is_none() => Ending::AbandonedCopy,
            _ => Ending::Success,
        };
        // On the crowded path, waiting takes longer than this delay, so waiters get cancelled too.
        let cancel_after = random.percent(15).then(|| Duration::from_millis(random.between(0, 400)));
        let step = Duration::from_millis(millis) / u32::try_from(steps).unwrap_or(1);
        Self {
            op,
            path,
            second,
            fair,
            kind,
            increments,
            nesting,
            commit_delay: Nesting::draw_commit_delay(random),
            steps,
            step,
            ending,
            cancel_after,
            inspects,
        }
    }

    /// Returns an operation id and a path for each path that the operation locks. The history treats
    /// each of them as an operation of its own.
    pub(super) fn parts(&self) -> Vec<(String, &'static str)> {
        let second = self.second.map(|path| (format!("{}b", self.op), path));
        [(self.op.clone(), self.path)].into_iter().chain(second).collect()
    }

    /// Returns a short increment that must succeed when no fault is active.
    pub(crate) fn plain(op: String, (path, fair): (&'static str, bool), has_ttl: bool) -> Self {
        let kind = if has_ttl && path == WITH_TTL.0 { LockKind::Ttl } else { LockKind::Mutex };
        let (steps, step, ending) = (1, Duration::ZERO, Ending::Success);
        Self {
            op,
            path,
            second: None,
            fair,
            kind,
            increments: true,
            nesting: None,
            commit_delay: Duration::ZERO,
            steps,
            step,
            ending,
            cancel_after: None,
            inspects: false,
        }
    }
}

pub(super) fn path(work: &Work) -> Result<LockPath, Error> {
    LockPath::try_from(work.path)
}

/// How an operation takes its lock inside a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nesting {
    /// A call joins the transaction of an outer call.
    Joined,
    /// A call with the bare `until_commit` takes the lock and returns. A joined call then re-enters
    /// the kept lock.
    Reentered,
    /// `Lock::until_commit` locks the path in a transaction that has no lock of its own. The application
    /// begins it if PostgreSQL stores the locks, and `#[zklock::transactional]` does otherwise.
    UntilCommit,
    /// A call joins such a transaction.
    JoinedAlone,
}

impl Nesting {
    /// Draws the nesting for an increment of `path`, or `None` for a call with its own transaction.
    pub(super) fn draw(path: &str, random: &mut Random) -> Option<Self> {
        match random.between(0, 8) {
            0 => Some(Self::Joined),
            1 => Some(Self::Reentered),
            2..5 if path == KEPT.0 => Some(Self::UntilCommit),
            5..7 if path == KEPT.0 => Some(Self::JoinedAlone),
            _ => None,
        }
    }

    /// Returns the end of the operation's id, by which the logs and the summary recognize it.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Joined | Self::Reentered => "n",
            Self::UntilCommit => "u",
            Self::JoinedAlone => "j",
        }
    }

    /// Draws how long an operation keeps its transaction open after the increment, while the lock must
    /// stay taken. The longest delay stays below the limit for an idle transaction.
    pub(super) fn draw_commit_delay(random: &mut Random) -> Duration {
        Duration::from_millis(if random.percent(50) { random.between(150, 600) } else { 0 })
    }
}
