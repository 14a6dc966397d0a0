//! BEGIN, the check before COMMIT, COMMIT, ROLLBACK, each where dropping the caller cannot cut it short; the fence;
//! and the way to end a transaction that its owner cannot end.
//!
//! The driver's own `Transaction` is not used for the outermost level. It gives a connection back to the pool
//! whatever state it is in, while here it must be closed whenever that state is not known for certain.

use std::{borrow::Cow, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use sqlx::Transaction;

use crate::{background::thread::Background, error::Error, hold::Hold};

mod adopt;
mod begin;
mod commit;
mod database;
mod databases;
mod dialect;
mod fence;
mod joined;
mod lent;
mod once;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod own_lock;
mod param;
mod resolve;
mod session;
mod source;
mod standing;
mod stop;
mod tables;
#[cfg(test)]
mod tests;
mod unbroken;
mod writers;

#[cfg(feature = "sqlite")]
pub(crate) use self::dialect::sqlite::last_fence;
#[cfg(feature = "mysql")]
pub(crate) use self::joined::watch_snapshot;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) use self::own_lock::take_first;
pub(crate) use self::{
    adopt::adopt,
    commit::{after_rollback, reconnected},
    databases::Databases,
    fence::{Fence, clean_up},
    joined::Whose,
    lent::{Lent, Outer},
    once::{Claim, NOTHING, Record, State, Unkept, clean_up_soon, keep, replay},
    param::{close, open, param},
    source::Origin,
    stop::Running,
};
pub use self::{
    database::Database,
    lent::TestTransaction,
    once::{Once, OnceSpec, Replay},
    param::TxParam,
    source::Source,
};

use self::{joined::Joined, session::Session};

/// The SQL that creates the table which fences transactions on `DB`, for those who keep their schema themselves and
/// have turned off that zklock creates it. `DB` is `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`.
pub const fn fence_table_sql<DB: Database>() -> &'static str {
    DB::FENCE_TABLE
}

/// The SQL that creates the table in which calls with `once` are remembered, as [`fence_table_sql`] for that one.
pub const fn once_table_sql<DB: Database>() -> &'static str {
    DB::ONCE_TABLE
}

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What an annotation says of its transaction, in a constant.
#[derive(Clone, Copy, Debug)]
pub struct TxSpec {
    /// `isolation`; else the session's own.
    pub isolation: Option<Isolation>,
    /// `unfenced`.
    pub unfenced: bool,
    /// `requires_new`.
    pub requires_new: bool,
}

/// How much a transaction sees of those beside it. SQLite knows only the strictest and always uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// `READ UNCOMMITTED`
    ReadUncommitted,
    /// `READ COMMITTED`
    ReadCommitted,
    /// `REPEATABLE READ`
    RepeatableRead,
    /// `SERIALIZABLE`
    Serializable,
}

/// A begun transaction. Dropping it rolls back, in the background.
pub struct Tx<'a, DB: Database>(Inner<'a, DB>);

enum Inner<'a, DB: Database> {
    /// One of its own, on a connection from a pool.
    Own(Option<Box<Session<DB>>>),
    /// A savepoint in a transaction of the caller.
    /// In a box, so that it takes no room in the future of a call that has one of its own.
    Joined(Box<Joined<'a, DB>>),
}

impl<'a, DB: Database> Tx<'a, DB> {
    /// Takes a connection, begins, and raises the fence row. `grace`: how far beyond the deadline an answer to COMMIT is
    /// waited for.
    ///
    /// `once`: what to claim in it, of a call that happens once.
    ///
    /// Dropping the future leaves no trace: what was begun is rolled back in the background, and the lock waits for
    /// that.
    pub(crate) fn begin_once<'f>(
        origin: Origin<'a, DB>,
        hold: &'f Arc<Hold>,
        spec: TxSpec,
        background: &'f Arc<Background>,
        fence: &'f Arc<Fence>,
        grace: Duration,
        once: Option<Arc<Once>>,
    ) -> BoxFuture<'f, Result<Self, Error>>
    where
        'a: 'f,
    {
        match origin {
            Origin::Pool(pool) => Box::pin(begin::begin(pool, hold, spec, background, fence, grace, once)),
            Origin::Installed => {
                Box::pin(std::future::ready(Err(begin::failed(hold, "no pool was looked up"))))
            }
            Origin::Outer(connection) => {
                Self::join(Outer::Given(connection), hold, spec, fence, Whose::ByHand(None), once)
            }
        }
    }

    /// The same for a call that may happen again.
    #[cfg(test)]
    pub(crate) fn begin<'f>(
        origin: Origin<'a, DB>,
        hold: &'f Arc<Hold>,
        spec: TxSpec,
        background: &'f Arc<Background>,
        fence: &'f Arc<Fence>,
        grace: Duration,
    ) -> BoxFuture<'f, Result<Self, Error>>
    where
        'a: 'f,
    {
        Self::begin_once(origin, hold, spec, background, fence, grace, None)
    }

    /// Begins within a transaction of the caller.
    pub(crate) fn join<'f>(
        connection: Outer<'a, DB>,
        hold: &'f Arc<Hold>,
        spec: TxSpec,
        fence: &'f Arc<Fence>,
        whose: Whose<DB>,
        once: Option<Arc<Once>>,
    ) -> BoxFuture<'f, Result<Self, Error>>
    where
        'a: 'f,
    {
        Box::pin(async move {
            let joined = Joined::begin(connection, hold, spec, fence, whose, once).await;
            joined.map(|joined| Tx(Inner::Joined(Box::new(joined))))
        })
    }

    /// Commits. `Ok` only if the commit is known to have happened. Dropping the future does not stop it.
    pub(crate) fn commit(mut self) -> BoxFuture<'a, Result<(), Error>> {
        match &mut self.0 {
            Inner::Own(session) => match session.take() {
                Some(session) => Box::pin(commit::commit(session)),
                // `session` is taken by `commit`, `rollback` and `drop` only, each of which consumes the value.
                None => Box::pin(std::future::ready(Ok(()))),
            },
            Inner::Joined(_) => Box::pin(async move {
                match &mut self.0 {
                    Inner::Joined(joined) => joined.commit().await,
                    Inner::Own(_) => Ok(()),
                }
            }),
        }
    }

    /// Rolls back and resolves when the end is certain, or as far as it can be made so: whether all that was done in it
    /// is known to be undone. Dropping the future does not stop it.
    pub(crate) fn rollback(mut self) -> BoxFuture<'a, bool> {
        match &mut self.0 {
            Inner::Own(session) => match session.take() {
                Some(session) => Box::pin(session::roll_back(session)),
                None => Box::pin(std::future::ready(false)),
            },
            Inner::Joined(_) => Box::pin(async move {
                match &mut self.0 {
                    Inner::Joined(joined) => joined.undo().await,
                    Inner::Own(_) => false,
                }
            }),
        }
    }

    /// What to tell instead of what the body says, when that was read behind the back of its lock. The commit of one
    /// that has joined asks by itself.
    pub(crate) async fn misled(&mut self) -> Option<Error> {
        match &mut self.0 {
            Inner::Own(session) => {
                let session = session.as_mut()?;
                let (since, hold) = (*session.running().behind.get()?, session.hold().clone());
                Box::pin(joined::misled::<DB>(session.connection().ok()?, &hold, since)).await
            }
            Inner::Joined(joined) => joined.misled().await,
        }
    }

    /// What became of its key, where it is to happen once.
    pub(crate) fn claim(&mut self) -> Option<&mut Claim> {
        match &mut self.0 {
            Inner::Own(session) => session.as_mut()?.claim.as_mut(),
            Inner::Joined(joined) => joined.claim.as_mut(),
        }
    }

    /// Writes the answer of a call that happens once to its record.
    pub(crate) async fn note(
        &mut self,
        table: &str,
        once: &Once,
        answer: &str,
    ) -> Result<sqlx::Result<()>, Error> {
        Ok(DB::note(self.connection()?, table, once, answer).await)
    }

    /// Whether it is a part of a transaction of the caller's, which decides whether it takes effect. A savepoint in a
    /// test's transaction counts as the call's own.
    pub(crate) fn is_joined(&self) -> bool {
        matches!(&self.0, Inner::Joined(joined) if !joined.is_lent())
    }

    /// What is known of it from outside, when it is one of its own.
    pub(crate) fn running(&self) -> Option<&Arc<Running<DB>>> {
        match &self.0 {
            Inner::Own(session) => session.as_ref().map(|session| session.running()),
            Inner::Joined(_) => None,
        }
    }

    /// Tells connections apart, for as long as they are in use.
    pub(crate) fn connection_id(&mut self) -> Option<usize> {
        self.connection().ok().map(|connection| connection_id::<DB>(connection))
    }

    fn own(session: Box<Session<DB>>) -> Self {
        Self(Inner::Own(Some(session)))
    }

    pub(crate) fn connection(&mut self) -> Result<&mut DB::Connection, Error> {
        match &mut self.0 {
            Inner::Own(Some(session)) => session.connection(),
            Inner::Own(None) => Err(Error::Closed),
            Inner::Joined(joined) => Ok(joined.connection()),
        }
    }

    /// The driver's own kind of transaction, nested in this one.
    async fn nested(&mut self) -> Result<sqlx::Result<Transaction<'_, DB>>, Error> {
        Ok(match &mut self.0 {
            Inner::Own(Some(session)) => DB::nested(session.connection()?).await,
            Inner::Own(None) => return Err(Error::Closed),
            Inner::Joined(joined) => joined.nested().await,
        })
    }

    /// The savepoint that all of the body's work comes after.
    fn savepoint(&self) -> Cow<'static, str> {
        match &self.0 {
            Inner::Own(_) => Cow::Borrowed(database::GUARD),
            Inner::Joined(joined) => Cow::Owned(joined.savepoint()),
        }
    }

    fn hold(&self) -> Option<&Arc<Hold>> {
        match &self.0 {
            Inner::Own(session) => session.as_ref().map(|session| session.hold()),
            Inner::Joined(joined) => Some(joined.hold()),
        }
    }
}

/// Tells connections apart, for as long as they are in use.
pub(crate) fn connection_id<DB: Database>(connection: &DB::Connection) -> usize {
    std::ptr::from_ref(connection).addr()
}

impl<DB: Database> Drop for Tx<'_, DB> {
    fn drop(&mut self) {
        if let Inner::Own(session) = &mut self.0
            && let Some(session) = session.take()
        {
            session::roll_back_in_background(session);
        }
    }
}

impl<DB: Database> fmt::Debug for Tx<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("hold", &self.hold()).finish_non_exhaustive()
    }
}
