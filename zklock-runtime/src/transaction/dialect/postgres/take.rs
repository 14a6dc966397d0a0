//! A transaction takes its lock: an advisory lock of the path, which counts only while nobody stands in line.
//!
//! The line is read by a later statement than the one that takes the lock. A statement sees only what was committed before it
//! began, and would miss whoever got the lock just before. For the same reason only READ COMMITTED fits.

use sqlx::{
    AssertSqlSafe, PgConnection, Postgres, Row as _, SqlSafeStr, postgres::PgTransactionManager, query_scalar,
};
use sqlx_core::transaction::TransactionManager;

use super::{limits::Unset, once, raise};
use crate::{
    store::postgres::{Keys, STARTED, token},
    transaction::{
        database::{GUARD, code},
        own_lock::{Attempt, Takes, Tried},
    },
};

impl Takes for Postgres {
    async fn take(connection: &mut PgConnection, attempt: &Attempt<'_, Self>) -> sqlx::Result<Tried> {
        let &Attempt { reservation, row, mark, limits, once, records } = attempt;
        *mark.limits() = Unset::new(limits, connection);
        PgTransactionManager::begin(connection, Some(AssertSqlSafe(begin(attempt)).into_sql_str())).await?;
        let session = reservation.expected.session.to_string();
        let mut text = raise::to(Some(mark), row, "drawn.next", &drawn()) + ", drawn.run, drawn.number";
        if once.is_some() {
            text = once::claim_after(&text, 11, records);
        }
        let mut take = raise::bound(text, Some(mark), row)
            .bind(&session)
            .bind(reservation.path.as_str())
            .bind(&reservation.expected.leaving);
        if let Some(once) = once {
            take = once::bind(take, once);
        }
        let Some(raised) = take.fetch_optional(&mut *connection).await? else {
            let fits = query_scalar(AssertSqlSafe(format!("SELECT {}", fits("$1")))).bind(&session);
            return Ok(if fits.fetch_one(connection).await? { Tried::Busy } else { Tried::Unfit });
        };
        raise::note(connection, mark, &raised).await?;
        let token = token(raised.try_get("run")?, raised.try_get("number")?)?
            .fencing(reservation.expected.ensemble, 0);
        Ok(Tried::Taken { token, is_claimed: once.is_some() && raised.try_get("is_first")? })
    }

    fn is_lasting(error: &sqlx::Error) -> bool {
        // Not supported, a value that is not taken, a missing table or right.
        code(error).is_some_and(|code| ["0A", "22", "42"].iter().any(|class| code.starts_with(class)))
    }
}

/// The driver drops the rows of this message, so a setting tells the next statement that the lock was taken.
///
/// A statement that fails undoes all that came after the savepoint. The lock stays, so what ends the transaction of a holder that
/// hangs must come before the savepoint too: its mark, and its idle limit. Servers that cannot watch their clients refuse the
/// interval: there, calls stand in line.
fn begin(attempt: &Attempt<'_, Postgres>) -> String {
    let limit = attempt.mark.limits().take_idle();
    format!(
        "BEGIN; SELECT set_config('zklock.taken', 'yes', true), pg_try_advisory_xact_lock({}), \
         set_config('client_connection_check_interval', '50', true){limit} \
         WHERE pg_try_advisory_xact_lock({}); SAVEPOINT {GUARD}",
        attempt.mark.key,
        Keys::of(&attempt.reservation.path).held,
    )
}

/// A new token if the lock is ours, else no row. `$9` is the session, `$10` the path, `$11` our places that do not count any more.
/// A server that was started just now has no run. `next` is what `FencingToken::to_bytes` gives for run and number.
fn drawn() -> String {
    format!(
        "FROM (SELECT run, number, substr(int8send(run), 5) || substr(int8send(number), 3) || int4send(0) AS next \
         FROM (SELECT run, nextval('zklock_ticket') AS number FROM zklock_run WHERE started = {STARTED} \
         AND run = (SELECT run FROM zklock_server WHERE only_row AND uuid_send(ensemble) = $2) \
         AND current_setting('zklock.taken', true) = 'yes' AND {} \
         AND NOT EXISTS (SELECT FROM zklock_line WHERE path = $10 AND (session <> $9::uuid OR place <> ALL ($11)))\
         ) numbered OFFSET 0) drawn",
        fits("$9")
    )
}

/// A copy of the database has the same ensemble, and not our session.
fn fits(session: &str) -> String {
    format!(
        "current_setting('transaction_isolation') = 'read committed' \
         AND EXISTS (SELECT FROM zklock_session WHERE id = {session}::uuid)"
    )
}
