//! Finds, creates and calls the function that `begin.sql` defines.
//!
//! The call is one message of the simple query protocol, so that the guard savepoint, whose release
//! before COMMIT proves that the transaction is still open, can follow without another round trip.
//! PostgreSQL undoes everything after that savepoint when a statement of the body fails. The locks
//! and time limits of the function precede the savepoint, and so stay in force.
//!
//! The arguments of the call are literals, so they appear in logs and in `pg_stat_activity`. The key
//! and the parameters of `once` may be confidential, so a statement with bound parameters claims the
//! key afterwards. If the call shares its message with BEGIN, that statement also returns the call's result.

use std::{
    fmt::{self, Write},
    num::ParseIntError,
    str::FromStr,
};

use sqlx::{
    AssertSqlSafe, PgConnection, Postgres, Row as _,
    postgres::{PgRow, types::Oid},
    raw_sql,
};

use super::{
    Identity, ServerInfo, begin::FirstStep, budget, fence::Text, guard, limits::PendingLimits, once,
    row_wait, start_time,
};
use crate::{
    background::clock::Tick,
    error::code::{code, pg},
    observe::log,
    store::{
        postgres::{Keys, label, token},
        sql::numbers,
    },
    token::FencingToken,
    transaction::{
        driver::{
            entry::Entered,
            records::{Claimed, Claims, Scope},
        },
        fence_row::Row,
        once_key::Once,
        own::transaction_lock::{Attempt, TakeOutcome, Target},
        pool::tables::TABLE,
    },
};

/// The SQL that creates the function. Processes of different releases share the function, so a
/// released definition must never change. A new definition needs a new version in [`NAME`].
pub(crate) const DEFINITION: &str = include_str!("begin.sql").trim_ascii_end();

const NAME: &str = "zklock_begin_v3";

/// How long an attempt to take transaction locks waits for a fence row that an earlier holder has locked.
const ROW_WAIT_MILLIS: u32 = 50;

/// The setting that keeps the function's result until the transaction ends, if sqlx discards the rows of the call.
const KEPT_RESULT: &str = "zklock.begun";

/// The start of the year 2000, from which the wire format of a timestamp counts, in microseconds of
/// Unix time.
const WIRE_EPOCH: i64 = 946_684_800_000_000;

/// Returns the name of the function that belongs to `fence_table`. Both are in the same schema.
fn name(fence_table: &str) -> String {
    format!("{}{NAME}", fence_table.strip_suffix(TABLE).unwrap_or_default())
}

/// Returns whether this role may call the function of `fence_table`. With `migrate`, the function
/// is created if it is missing and the role may do so.
pub(super) async fn find(
    connection: &mut PgConnection,
    fence_table: &str,
    migrate: bool,
) -> sqlx::Result<bool> {
    let found = probe(connection, fence_table).await?;
    if !(migrate && found.may_create) {
        return Ok(found.may_call);
    }

    // The statements of one message form one transaction. The advisory lock makes concurrent
    // processes take turns, because they would otherwise conflict in the system catalog.
    let create = format!(
        "SET LOCAL lock_timeout = 500; SELECT pg_advisory_xact_lock(7811041735130238); {}",
        DEFINITION.replacen(NAME, &name(fence_table), 1)
    );
    match raw_sql(AssertSqlSafe(create)).execute(&mut *connection).await {
        Ok(_) => Ok(true),
        // Another role may have created the function meanwhile, and only its owner may replace it.
        Err(error @ sqlx::Error::Database(_)) => {
            log!(debug: %error, "could not create the function `{NAME}`");
            Ok(probe(connection, fence_table).await?.may_call)
        }
        Err(error) => Err(error),
    }
}

/// What this role may do with the function.
#[derive(Default)]
struct Access {
    may_call: bool,
    /// This is `false` if the function already exists.
    may_create: bool,
}

async fn probe(connection: &mut PgConnection, fence_table: &str) -> sqlx::Result<Access> {
    let text = format!(
        "SELECT (SELECT bool_or(has_function_privilege(p.oid, 'EXECUTE')) FROM pg_proc p \
         WHERE proname = '{NAME}' AND pronamespace = c.relnamespace), \
         has_schema_privilege(c.relnamespace, 'CREATE') FROM pg_class c WHERE c.oid = to_regclass({})",
        Text(fence_table)
    );

    let found = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    let Some(found) = found.first() else { return Ok(Access::default()) };

    let may_call: Option<bool> = found.try_get(0)?;
    Ok(Access { may_call: may_call == Some(true), may_create: may_call.is_none() && found.try_get(1)? })
}

/// The fence row that the function writes, and the `once` record that is inserted after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arguments<'a> {
    pub(super) row: &'a Row,
    pub(super) once: Option<(&'a str, &'a Once)>,
}

/// What the function returned.
pub(super) struct Reply {
    pub(super) entered: Entered,
    /// The outcome of taking transaction locks, or `None` if the call did not ask for any or the
    /// function reported no such outcome.
    pub(super) lock: Option<TakeOutcome>,
}

/// Calls the function, sets the guard savepoint, and claims the `once` key if there is one. With
/// `lock`, the function first takes the locks.
pub(super) async fn call(
    connection: &mut PgConnection,
    identity: &Identity,
    arguments: Arguments<'_>,
    lock: Option<&Attempt<'_, Postgres>>,
) -> sqlx::Result<Reply> {
    let reply = |entered| Reply { entered, lock: None };
    let refused = |lock| Reply { entered: Entered::Ran(Claimed::Refused), lock };

    let first_step = std::mem::take(&mut *identity.first_step.lock());
    let is_instructive = matches!(first_step, FirstStep::Instructive);
    let sent = match first_step {
        FirstStep::Done(Ok(())) => {
            *identity.limits.lock() = PendingLimits::default();
            return Ok(reply(Entered::Ran(claim(connection, arguments).await?)));
        }
        FirstStep::Done(Err(error)) => Err(error),
        FirstStep::Unread => send(connection, identity, arguments.row, lock, arguments.once).await,
        FirstStep::Separate | FirstStep::Instructive => {
            send(connection, identity, arguments.row, lock, None).await
        }
    };
    let Called { values, token, claimed } = match sent {
        Err(error) if is_missing(&error) => return Ok(reply(Entered::Missing)),
        sent => sent?,
    };

    let values: Vec<_> = values.iter().map(String::as_str).collect();
    let ["ready", _, _, isolation, started, database, xid, table, role, is_split, ..] = values[..] else {
        return Ok(match values[..] {
            ["refused"] => refused(None),
            ["busy"] => refused(Some(TakeOutcome::Busy)),
            ["early", ..] => refused(Some(TakeOutcome::GaveWay)),
            ["unsupported"] => refused(Some(TakeOutcome::Unsupported)),
            ["snapshot"] => reply(Entered::HasSnapshot),
            _ => reply(Entered::Elsewhere),
        });
    };

    identity.record_isolation(isolation);
    identity.lock_order.lock().record(isolation, is_split == "true");
    let origin = ServerInfo {
        server: parse::<i64>(started)? - WIRE_EPOCH,
        database: database.to_owned(),
        xid: Some(parse(xid)?),
        table: Some(Oid(parse(table)?)),
        role: (role != "none").then(|| role.to_owned()),
    };
    if is_instructive {
        identity.pool_state.postgres.shortcut.learn(&values, &origin);
    }
    *identity.origin.lock() = Some(origin);

    let claimed = match claimed {
        Some(claimed) => claimed,
        None => claim(connection, arguments).await?,
    };
    if claimed == Claimed::Repeat && isolation == "serializable" {
        // The call reads its record next, and a sequential scan would conflict with every other
        // write to the table.
        raw_sql("SET LOCAL enable_seqscan = off").execute(connection).await?;
    }

    let is_claimed = arguments.once.is_some() && claimed == Claimed::First;
    Ok(Reply {
        entered: Entered::Ran(claimed),
        lock: token.map(|token| TakeOutcome::Taken { token, is_claimed }),
    })
}

/// Inserts the record of the `once` key, if there is one.
async fn claim(connection: &mut PgConnection, arguments: Arguments<'_>) -> sqlx::Result<Claimed> {
    let Some((table, once)) = arguments.once else { return Ok(Claimed::First) };
    Postgres::insert_record(connection, Scope::Own, table, once).await
}

/// The outcome of [`send`].
struct Called {
    /// The function's result.
    values: Vec<String>,
    /// The token of the locks, if the function has taken any and the call keeps them.
    token: Option<FencingToken>,
    /// The outcome of the claim, if the statement that has read `values` has also made it.
    claimed: Option<Claimed>,
}

/// Calls the function. If BEGIN has already done so, `unread` has the key whose claim reads the result.
async fn send(
    connection: &mut PgConnection,
    identity: &Identity,
    row: &Row,
    lock: Option<&Attempt<'_, Postgres>>,
    unread: Option<(&str, &Once)>,
) -> sqlx::Result<Called> {
    let limits = std::mem::take(&mut *identity.limits.lock());
    let (mut values, claimed) = if let Some((table, once)) = unread {
        read_and_claim(connection, table, once).await?
    } else {
        let text = message(identity, &limits, row, lock, None, false);
        (result(&raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?)?, None)
    };

    let (Some(lock), [outcome, run, number, ..]) = (lock, &values[..]) else {
        return Ok(Called { values, token: None, claimed });
    };
    let token = token(parse(run)?, parse(number)?)?.fencing(lock.expected.ensemble, 0);

    let is_early = outcome == "early";
    if is_early && lock.gives_way_until.is_some_and(|until| Tick::now() < until) {
        return Ok(Called { values, token: None, claimed });
    }

    // An early transaction began before that of the previous holder. `start_time` explains why it begins again.
    if is_early {
        let text = message(identity, &limits, row, Some(lock), Some(token), false);
        values = result(&start_time::begin_again(connection, lock, &holder_label(lock), &text).await?)?;
    }
    Ok(Called { values, token: Some(token), claimed })
}

/// Reads the result that the function has left in [`KEPT_RESULT`], and claims the key only if that result is `ready`.
/// A transaction that lacks its locks must not wait for the key, and an early one would roll its claim back.
async fn read_and_claim(
    connection: &mut PgConnection,
    table: &str,
    once: &Once,
) -> sqlx::Result<(Vec<String>, Option<Claimed>)> {
    let is_ready = format!("current_setting('{KEPT_RESULT}') LIKE '{{ready,%'");
    let column = format!("current_setting('{KEPT_RESULT}')::text[] AS result");
    let rows = once::claim_if(connection, &is_ready, &column, table, once).await?;

    let outcome = rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get("value")?;
    let values = result(&rows)?;
    let has_tried = values.first().is_some_and(|value| value == "ready");
    let claimed = has_tried.then(|| once::record_outcome(once, outcome)).transpose()?;
    Ok((values, claimed))
}

fn result(rows: &[PgRow]) -> sqlx::Result<Vec<String>> {
    let values: Vec<Option<String>> = rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get("result")?;
    Ok(values.into_iter().map(Option::unwrap_or_default).collect())
}

fn parse<T: FromStr<Err = ParseIntError>>(number: &str) -> sqlx::Result<T> {
    number.parse().map_err(|error: ParseIntError| sqlx::Error::Decode(error.into()))
}

/// Returns the statements that call the function. If the locks of `lock` have already been `granted`, the
/// function only writes that token to their fence rows. With `keeps_result`, the result goes to [`KEPT_RESULT`].
pub(super) fn message(
    identity: &Identity,
    limits: &PendingLimits,
    row: &Row,
    lock: Option<&Attempt<'_, Postgres>>,
    granted: Option<FencingToken>,
    keeps_result: bool,
) -> String {
    let mut call = call_text(identity, limits, row, lock, granted);
    // A list that gets no shares is refused, and so goes to the queue. A transaction that begins again has returned
    // its shares, and must take them again.
    if let Some(shares @ 1..) = lock.map(|lock| budget::shares_for(lock.targets.len())) {
        let has_shares = budget::try_shares(&shares.to_string());
        call = format!("CASE WHEN {has_shares} THEN {call} ELSE '{{refused}}' END");
    }
    if keeps_result {
        call = format!("set_config('{KEPT_RESULT}', ({call})::text, true)");
    }

    let statement = or_null(&limits.values[0]);
    if lock.is_none() || granted.is_some() {
        return format!("SELECT {call} AS result; {}", guard::SET);
    }

    // With `lock_keys`, the function has no limit of its own for a locked fence row, and its advisory lock
    // stops all grants while it waits there. So lower `lock_timeout` before the call. The function keeps that
    // lower value, so the last column sets the value that the function would have chosen.
    format!(
        "SELECT set_config('zklock.lock_timeout', current_setting('lock_timeout'), true), \
         set_config('lock_timeout', '{ROW_WAIT_MILLIS}', true), {call} AS result, set_config('lock_timeout', \
         CASE WHEN nullif(current_setting('zklock.lock_timeout'), '0')::interval <= {statement}::interval \
         THEN current_setting('zklock.lock_timeout') \
         ELSE coalesce({statement}, current_setting('zklock.lock_timeout')) END, true); {}",
        guard::SET
    )
}

/// Returns the call of the function.
pub(super) fn call_text(
    identity: &Identity,
    limits: &PendingLimits,
    row: &Row,
    lock: Option<&Attempt<'_, Postgres>>,
    granted: Option<FencingToken>,
) -> String {
    let [statement, idle] = limits.values.each_ref().map(|limit| or_null(limit));

    let array = |items: String| format!("ARRAY[{items}]");
    let each = |lock: &Attempt<'_, Postgres>, item: fn(&Target<'_>) -> String| {
        array(lock.targets.iter().map(item).collect::<Vec<_>>().join(", "))
    };
    let fence_keys = match lock {
        Some(lock) => each(lock, |target| Literal(&target.row.key).to_string()),
        None => array(Literal(&row.key).to_string()),
    };

    let has_lock_tables =
        lock.is_some() || identity.pool_state.lock_tables.server_table(row.ensemble).is_some();
    let mut text = String::with_capacity(768);
    // Writing to a `String` cannot fail.
    let _ = write!(
        text,
        "{}('{}', {statement}, {idle}, {}, {fence_keys}, {}, {}, {}, {}, {}, ",
        name(&row.table),
        identity.key,
        Literal(&row.table),
        Hex(&row.ensemble),
        Hex(&granted.map_or(row.token, FencingToken::to_bytes)),
        Hex(&row.attempt),
        Hex(&row.writer),
        has_lock_tables,
    );

    // The next five arguments are `lock_keys` to `holder_label` in `begin.sql`. They are NULL unless the
    // function must take the locks itself.
    let lock = if granted.is_some() { None } else { lock };
    let _ = match lock {
        Some(lock @ &Attempt { expected, .. }) => write!(
            text,
            "{}, {}, '{}', '{{{}}}', {}",
            each(lock, |target| format!("'{}'::int8", Keys::of(target.path).held)),
            each(lock, |target| Literal(target.path.as_str()).to_string()),
            expected.session,
            numbers(&expected.leaving),
            Literal(&holder_label(lock)),
        ),
        None => text.write_str("NULL, NULL, NULL, NULL, NULL"),
    };

    let _ = match lock {
        Some(lock) => write!(text, ", '{}')", lock.wait.as_millis()),
        None => write!(text, ", '{}')", limits.row_wait.map_or(0, row_wait::millis)),
    };
    text
}

fn or_null(limit: &str) -> String {
    if limit.is_empty() { "NULL".to_owned() } else { Literal(limit).to_string() }
}

fn holder_label(lock: &Attempt<'_, Postgres>) -> String {
    label(lock.expected.session, Keys::of(lock.targets[0].path).held, lock.process, lock.function)
}

/// Returns whether the function or its schema is gone, or this role may no longer call it.
fn is_missing(error: &sqlx::Error) -> bool {
    let mentions = |text| error.as_database_error().is_some_and(|error| error.message().contains(text));
    code(error).is_some_and(|code| match &*code {
        pg::UNKNOWN_FUNCTION | pg::UNKNOWN_SCHEMA => true,
        pg::INSUFFICIENT_PRIVILEGE => mentions(NAME),
        // The function was dropped after the server had resolved its name.
        pg::INTERNAL_ERROR => mentions("cache lookup failed for function"),
        _ => false,
    })
}

/// Formats text as an SQL expression whose meaning no setting of the session can change. Most texts
/// need no escaping, and the server parses a plain literal faster than the hex form of [`Text`].
pub(super) struct Literal<'a>(pub(super) &'a str);

impl fmt::Display for Literal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'\'' | b'\\')) {
            write!(f, "'{}'", self.0)
        } else {
            Text(self.0).fmt(f)
        }
    }
}

/// Formats bytes as a literal for a `bytea` parameter.
struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, r"E'\\x{}'", hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::{DEFINITION, NAME};

    /// A database keeps the function that it already has, so a changed definition would never reach
    /// it under the same name.
    #[test]
    fn a_changed_definition_needs_a_new_name() {
        let hash = hex::encode(Sha256::digest(DEFINITION.replace("\r\n", "\n")));
        assert_eq!((NAME, &hash[..16]), ("zklock_begin_v3", "1807ac980aca1f6c"));
    }
}
