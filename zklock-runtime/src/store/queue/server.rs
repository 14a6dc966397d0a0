use std::{fmt, future::Future, time::Duration};

use uuid::Uuid;

use crate::{
    error::Error,
    kind::Kind,
    path::LockPath,
    store::QueueEntry,
    token::{Ensemble, FencingToken},
};

/// What a server must do to keep locks. Everything else (who waits in this process, what is handed over
/// in memory, how long a session counts, who is dead) is decided above, for all servers alike.
///
/// There are two tables. One has a row for each **session**, which is one process. The other has a row for each **place**
/// in the line of a path: the session, its number there, and a **ticket**, which gives the order. Who holds the lock follows
/// from those ahead by [`Kind::may_hold`], unless a transaction has it.
///
/// # What must be true
///
/// - Each function is one transaction. It has taken effect for good when the answer is there, or not at all, and it says its
///   isolation, since a role may have another default.
/// - Tickets of a path become visible in their order: a place with a lower ticket is never committed after one with a higher
///   ticket. Otherwise both would believe to be the first. Let those who join one path wait for each other.
/// - No clock of the server or of another machine decides anything.
/// - It relies on no state of the connection between two calls: the link may lead through a pooler.
pub(crate) trait Server: fmt::Debug + Send + Sync + 'static {
    /// A connection of our own. The service's pool may be used up by those who wait for us.
    type Link: Send;
    type Error: Failure;

    /// Whether an exchange is sent within one short poll, so that whoever releases a lock can [do that](super::relay) on its own
    /// thread.
    const IS_RELAYED: bool = false;

    /// The type of database whose transactions can take these locks by themselves, if there is one.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    fn takes() -> Option<std::any::TypeId> {
        None
    }

    /// Names the server in errors, without a password.
    fn address(&self) -> String;

    /// Connects, creates the tables where they are missing and allowed to be created, and tells whose tokens are given out.
    /// The first process ever makes the ensemble's id, at random.
    ///
    /// Errors: [`Error::Config`] for a server that cannot keep locks, [`Error::Refused`] for a missing right,
    /// [`Error::Unavailable`].
    fn connect(&self) -> impl Future<Output = Result<(Self::Link, Ensemble), Error>> + Send;

    /// Adds the row of a session, which starts at beat zero.
    fn open(
        &self,
        link: &mut Self::Link,
        session: &Session,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Does all that an [`Exchange`] asks for, in the order of its fields.
    fn exchange(
        &self,
        link: &mut Self::Link,
        session: Uuid,
        exchange: &Exchange,
    ) -> impl Future<Output = Result<Answer, Self::Error>> + Send;

    /// Removes sessions, and all their places, whose beats are still as they were seen. One that is beating at this very
    /// moment is left alone, and not waited for.
    fn bury(
        &self,
        link: &mut Self::Link,
        dead: &[Beat],
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Removes the session and all its places, whatever its beat.
    fn close(
        &self,
        link: &mut Self::Link,
        session: Uuid,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Changes who may hold a path.
    fn amend(
        &self,
        link: &mut Self::Link,
        session: Uuid,
        amendment: &Amendment,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// All paths that have a line; `None` after an error. Every later token, of whatever path, must be above those given out before.
    #[cfg(feature = "sqlx")]
    fn paths(&self, link: &mut Self::Link) -> impl Future<Output = Option<Vec<String>>> + Send;

    /// The first 1000 of the line of a path, each with the number of permits that counts. Who holds is worked out by the caller.
    fn inspect(
        &self,
        link: &mut Self::Link,
        path: &LockPath,
    ) -> impl Future<Output = Result<Vec<(Kind, QueueEntry)>, Self::Error>> + Send;

    /// Resolves when the server says that a place of this session may have become the first, and when the link breaks. Where it
    /// cannot say so, it never does: then places are looked at more often. `is_waiting`: there is such a place. Cancel-safe.
    ///
    /// A server that names the place and its grant saves the look.
    fn woken(
        &self,
        link: &mut Self::Link,
        is_waiting: bool,
    ) -> impl Future<Output = Result<Option<Standing>, Self::Error>> + Send {
        let _ = (link, is_waiting);
        std::future::pending()
    }

    /// The server failed as it may do at any time (a deadlock, a lock that was waited for too long): the same may be asked
    /// again on the same link.
    fn is_passing(error: &Self::Error) -> bool;

    /// The server refuses for lack of a right.
    fn is_refusal(error: &Self::Error) -> bool;
}

/// An error of a server's driver.
pub(crate) trait Failure: std::error::Error + Send + Sync + 'static {
    /// The server has said no, and the link can be used further. All else closes it.
    fn is_answer(&self) -> bool;
}

/// A change of who may hold a path.
#[derive(Debug)]
pub(crate) enum Amendment {
    /// The writer at this place becomes a reader.
    Downgrade { place: i64 },
    /// Stores the number of permits, or removes it.
    Permits { path: LockPath, permits: Option<u32> },
}

/// A process, as the others see it.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) id: Uuid,
    /// For how long its beats may stand still before others remove it.
    pub(crate) lease: Duration,
    pub(crate) identity: String,
}

/// A process counts on its session for three quarters of the lease, from the sending of its last answered beat. The others
/// remove it a whole lease after they have seen that beat.
pub(crate) fn valid_for(lease: Duration) -> Duration {
    lease * 3 / 4
}

/// What a process asks for in one transaction. Most of it is empty most of the time.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    /// Sets the beat of the session to this number, if it is lower. If not, or if there is no such session, nothing else may
    /// be done: the session is over, or this exchange was overtaken by a later one while its link broke. `None` for an exchange
    /// that only looks.
    pub(crate) beat: Option<i64>,
    /// Places to be removed. Some may be gone already. One whose row somebody has locked is passed over: it shows among the places of
    /// the next census. Who is next behind one of them is to be woken, where there is a way.
    pub(crate) leaves: Vec<i64>,
    /// New places, each with a ticket above all that its path has had, in this order.
    pub(crate) joins: Vec<Join>,
    /// Places to be looked at, beside those that have just joined.
    pub(crate) looks: Vec<Look>,
    /// Asks for the beats of all sessions, and for the places of this one, which has none below this number. Only with a beat.
    pub(crate) census: Option<i64>,
}

/// A new place in the line of a path.
#[derive(Clone, Debug)]
pub(crate) struct Join {
    pub(crate) path: LockPath,
    /// Its number within the session, which is never used again.
    pub(crate) place: i64,
    pub(crate) kind: Kind,
    pub(crate) function: &'static str,
    /// Only if it gets the lock at once: behind others it is not left in the line.
    pub(crate) once: bool,
}

/// A place that has joined before.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(dead_code, reason = "others go by the place")
)]
pub(crate) struct Look {
    pub(crate) path: LockPath,
    pub(crate) kind: Kind,
    pub(crate) place: i64,
}

/// What came of an [`Exchange`].
#[derive(Debug, Default)]
pub(crate) struct Answer {
    /// Nothing was done: the session is over.
    pub(crate) is_over: bool,
    /// How those stand that have joined or were looked at. One that is missing here is not in the line.
    pub(crate) standings: Vec<Standing>,
    /// All places of this session after the exchange, where it had a census.
    pub(crate) places: Vec<i64>,
    /// The beats of all sessions, where it had a census.
    pub(crate) beats: Vec<Beat>,
}

/// How a place stands in its line.
#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) place: i64,
    pub(crate) ticket: i64,
    pub(crate) turn: Turn,
}

/// Whether it is a place's turn.
#[derive(Debug)]
pub(crate) enum Turn {
    /// Those ahead let it in, and no transaction has the path: it holds the lock.
    Granted(Token),
    /// Those ahead let it in, and a transaction has the path, or has just looked at it.
    Blocked,
    /// It has just joined, and others in the line declare this number of permits. It is not left there.
    Disagrees(u32),
    /// Others are before it.
    Behind {
        /// The ticket right before it.
        ahead: i64,
        /// Who is the first, to be shown.
        holder: String,
    },
}

/// The beat of a session: it is alive as long as this grows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Beat {
    pub(crate) session: Uuid,
    pub(crate) number: i64,
    /// For how long it may stand still. Zero: the process is known to have ended.
    pub(crate) lease: Duration,
}

impl Kind {
    /// As servers store it: 0 for one who holds alone, -1 for a reader, else the number of permits.
    pub(crate) fn code(self) -> i64 {
        match self {
            Self::Read => -1,
            Self::Permit(permits) => permits.into(),
            Self::Fair | Self::Unfair | Self::Write | Self::Ttl(_) => 0,
        }
    }

    pub(crate) fn of_code(code: i64) -> Self {
        match u32::try_from(code) {
            Ok(0) => Self::Fair,
            Ok(permits) => Self::Permit(permits),
            Err(_) => Self::Read,
        }
    }
}

/// Tells the order of grants, whatever became of the server in between.
///
/// `number` is drawn while the lock is held, from something that no rollback brings back. `run` is raised, and committed, before
/// the first number is drawn on a server that was started or has taken over since: it may have lost the last numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) run: u32,
    /// Below 2^48.
    pub(crate) number: u64,
}

impl Token {
    pub(crate) fn fencing(self, ensemble: Ensemble, handover: u32) -> FencingToken {
        let [.., high, low] = self.number.to_be_bytes();
        FencingToken::new(
            ensemble,
            u64::from(self.run) << 32 | self.number >> 16,
            u16::from_be_bytes([high, low]),
            handover,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_sort_by_run_then_number_then_handover() {
        let token = |run, number, handover| Token { run, number }.fencing(Ensemble::MEMORY, handover);
        let sorted = [
            token(1, 1, 0),
            token(1, 1, 1),
            token(1, 2, 0),
            token(1, 0xffff, 7),
            token(1, 0x1_0000, 0),
            token(1, (1 << 48) - 1, 0),
            token(2, 1, 0),
            token(u32::MAX, 1, 0),
        ];
        assert!(sorted.is_sorted_by(|a, b| a < b && a.to_bytes() < b.to_bytes()), "{sorted:?}");
    }
}
