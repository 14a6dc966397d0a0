//! Transaction locks on PostgreSQL. The lock is an advisory lock on the path, and is valid only if
//! the path's queue is empty.
//!
//! The queue is read in a later statement than the one that takes the lock. A statement sees only
//! what was committed before it started, so a single statement could miss a waiter that was granted
//! the lock just before. For the same reason, this works only under READ COMMITTED.

use sqlx::{
    AssertSqlSafe, PgConnection, Postgres, Row as _, SqlSafeStr, postgres::PgTransactionManager, query_scalar,
};
use sqlx_core::transaction::TransactionManager;

use super::{advance, limits::PendingLimits, once};
use crate::{
    store::postgres::{Keys, current_run, label, token},
    transaction::{
        database::{GUARD, code},
        own_lock::{Attempt, OwnLock, Parked, TakeOutcome},
    },
};

pub(super) static PARKED: Parked<Postgres> = Parked::new();

impl OwnLock for Postgres {
    fn parked() -> &'static Parked<Self> {
        &PARKED
    }

    async fn take(connection: &mut PgConnection, attempt: &Attempt<'_, Self>) -> sqlx::Result<TakeOutcome> {
        let &Attempt { reservation, row, identity, limits, once, records, .. } = attempt;
        *identity.limits() = PendingLimits::new(limits, connection);
        PgTransactionManager::begin(connection, Some(AssertSqlSafe(begin(attempt)).into_sql_str())).await?;
        let session = reservation.expected.session.to_string();
        let mut text = advance::to(Some(identity), row, "drawn.next", &drawn()) + ", drawn.run, drawn.number";
        if once.is_some() {
            text = once::claim_after(&text, 11, records);
        }
        let mut take = advance::bound(text, Some(identity), row)
            .bind(&session)
            .bind(reservation.path.as_str())
            .bind(&reservation.expected.leaving);
        if let Some(once) = once {
            take = once::bind(take, once);
        }
        let Some(advanced) = take.fetch_optional(&mut *connection).await? else {
            let fits = query_scalar(AssertSqlSafe(format!("SELECT {}", fits("$1")))).bind(&session);
            return Ok(if fits.fetch_one(connection).await? {
                TakeOutcome::Busy
            } else {
                TakeOutcome::Unsupported
            });
        };
        advance::record(connection, identity, &advanced).await?;
        let token = token(advanced.try_get("run")?, advanced.try_get("number")?)?
            .fencing(reservation.expected.ensemble, 0);
        Ok(TakeOutcome::Taken { token, is_claimed: once.is_some() && advanced.try_get("is_first")? })
    }

    fn is_permanent(error: &sqlx::Error) -> bool {
        // Class 0A is an unsupported feature, 22023 is a setting that the server rejects, and class
        // 42 covers missing tables and privileges. The other codes of class 22 are about the data
        // of one call, such as a `once` key that the database's encoding cannot represent.
        code(error).is_some_and(|code| ["0A", "22023", "42"].iter().any(|class| code.starts_with(class)))
    }
}

/// Returns the SQL that begins the transaction and tries to take the path's advisory lock. sqlx
/// discards the rows that this SQL returns, so success is recorded in the setting `zklock.taken`
/// for the next statement to read.
///
/// If a later statement fails, PostgreSQL undoes everything after the guard savepoint, but the path
/// stays locked. Everything that is needed to find and end a hung holder is therefore set before
/// the savepoint: the advisory lock that identifies the transaction, the idle timeout, and the
/// `application_name`.
///
/// A server that does not support `client_connection_check_interval` rejects this SQL, and calls
/// then use the queue.
fn begin(attempt: &Attempt<'_, Postgres>) -> String {
    let limit = attempt.identity.limits().take_idle();
    let label = label(
        attempt.reservation.expected.session,
        Keys::of(&attempt.reservation.path).held,
        attempt.reservation.identity(),
        attempt.function,
    );
    format!(
        "BEGIN; SELECT set_config('zklock.taken', 'yes', true), pg_try_advisory_xact_lock({}), \
         set_config('application_name', '{label}', true), \
         set_config('client_connection_check_interval', '50', true){limit} \
         WHERE pg_try_advisory_xact_lock({}); SAVEPOINT {GUARD}",
        attempt.identity.key,
        Keys::of(&attempt.reservation.path).held,
    )
}

/// Returns a FROM clause that yields a new fencing token if this transaction has the path's
/// advisory lock and the path's queue is empty. Otherwise it yields no row. It also yields no row
/// after a server restart, until a process has started a new run of tokens.
///
/// `$9` is the session of this process, and `$10` is the path. `$11` lists this session's queue
/// entries that are being removed, and which therefore do not count. The column `next` is encoded
/// like `FencingToken::to_bytes`.
fn drawn() -> String {
    format!(
        "FROM (SELECT run, number, substr(int8send(run), 5) || substr(int8send(number), 3) || int4send(0) AS next \
         FROM (SELECT run, nextval('zklock_ticket') AS number FROM zklock_server \
         WHERE only_row AND uuid_send(ensemble) = $2 AND {} IS NOT NULL \
         AND current_setting('zklock.taken', true) = 'yes' AND {} \
         AND NOT EXISTS (SELECT FROM zklock_line WHERE path = $10 AND (session <> $9::uuid OR place <> ALL ($11)))\
         ) numbered OFFSET 0) drawn",
        current_run(),
        fits("$9")
    )
}

/// Returns the SQL condition under which a transaction can take a lock itself. The isolation level
/// must be READ COMMITTED, and this database must contain the session of this process. Comparing
/// the lock store's id (ensemble) would not be enough, because a copy of the database has the same
/// id.
fn fits(session: &str) -> String {
    format!(
        "current_setting('transaction_isolation') = 'read committed' \
         AND EXISTS (SELECT FROM zklock_session WHERE id = {session}::uuid)"
    )
}
