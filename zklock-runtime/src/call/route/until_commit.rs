//! Chooses how an `until_commit` call gives its lock to the caller's transaction.

use crate::{
    call::chain,
    transaction::{Backend, Database, DynTransaction, connection_id},
};
#[cfg(feature = "postgres")]
use crate::{
    call::{acquire::LockRequest, admission::room},
    kind::Kind,
    path::list::Paths,
    transaction::until_commit::held::MOST_HELD,
};

/// The way in which an `until_commit` call gives its lock to a transaction.
pub(crate) enum UntilCommitRoute<'a> {
    /// The transaction takes the lock over through a PostgreSQL function, which any library can call.
    #[cfg(feature = "postgres")]
    TakeOver,
    /// The call joins the transaction of an enclosing call. That call has set the time limits, and can
    /// keep the lock until it commits.
    #[cfg(feature = "postgres")]
    JoinPostgres(&'a mut sqlx::PgConnection),
    #[cfg(feature = "mysql")]
    JoinMySql(&'a mut sqlx::MySqlConnection),
    #[cfg(feature = "sqlite")]
    JoinSqlite(&'a mut sqlx::SqliteConnection),
    /// The transaction belongs to a library other than sqlx 0.9, on the named database.
    Unsupported(&'a str),
}

impl<'a> UntilCommitRoute<'a> {
    pub(crate) fn choose(tx: &'a mut dyn DynTransaction) -> Self {
        match tx.connection() {
            #[cfg(feature = "postgres")]
            Backend::Postgres(connection) if is_enclosing::<sqlx::Postgres>(connection) => {
                Self::JoinPostgres(connection)
            }
            #[cfg(feature = "postgres")]
            Backend::Postgres(_) | Backend::OtherLibrary => Self::TakeOver,
            #[cfg(not(feature = "postgres"))]
            Backend::OtherLibrary => Self::Unsupported("an unknown database"),
            #[cfg(feature = "mysql")]
            Backend::MySql(connection) => Self::JoinMySql(connection),
            #[cfg(feature = "sqlite")]
            Backend::Sqlite(connection) => Self::JoinSqlite(connection),
            Backend::Unsupported(database) => Self::Unsupported(database),
        }
    }
}

/// Returns whether an enclosing call has begun `tx`.
pub(crate) fn has_enclosing_owner(tx: &mut dyn DynTransaction) -> bool {
    match tx.connection() {
        #[cfg(feature = "postgres")]
        Backend::Postgres(connection) => is_enclosing::<sqlx::Postgres>(connection),
        #[cfg(feature = "mysql")]
        Backend::MySql(connection) => is_enclosing::<sqlx::MySql>(connection),
        #[cfg(feature = "sqlite")]
        Backend::Sqlite(connection) => is_enclosing::<sqlx::Sqlite>(connection),
        Backend::OtherLibrary | Backend::Unsupported(_) => false,
    }
}

/// Returns whether an enclosing call has begun the transaction on `connection`.
pub(super) fn is_enclosing<DB: Database>(connection: &DB::Connection) -> bool {
    let id = connection_id::<DB>(connection);
    chain::current().is_some_and(|frame| frame.with_transaction_on(id, |_, _| ()).is_some())
}

/// Returns whether a takeover may try to take transaction locks on `paths`, without a queue entry. `paths`
/// are those of `request` that the transaction does not have yet.
#[cfg(feature = "postgres")]
pub(crate) fn may_lock_directly(request: &LockRequest, paths: &Paths) -> bool {
    let LockRequest { locks, options, .. } = request;
    locks.databases().until_commit().has_home()
        && paths.iter().count() <= MOST_HELD
        && options.kind != Kind::Write
        && chain::current()
            .is_none_or(|frame| paths.iter().all(|path| frame.hold_of(locks.id(), path).is_none()))
        && !room::has_waiters(request)
}
