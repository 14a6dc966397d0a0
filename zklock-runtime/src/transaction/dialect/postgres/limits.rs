//! Lowers PostgreSQL's timeouts to the lock's `timeout`, but keeps any lower value that an
//! operator, role or database has set.
//!
//! The timeouts are set by extra columns of the first statement. Setting them in BEGIN would cost
//! one statement each, and is not necessary: until the transaction locks its fence row, no other
//! transaction waits for it.

use std::{
    fmt::Write,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
};

use sqlx::{AssertSqlSafe, PgConnection, Row as _, postgres::PgRow, query};

use crate::transaction::database::Limits;

/// The timeout settings, each with the index of its value in `PendingLimits::values`.
/// `transaction_timeout` exists from PostgreSQL 17.
const NAMES: [(&str, usize); 4] = [
    ("idle_in_transaction_session_timeout", 1),
    ("statement_timeout", 0),
    ("lock_timeout", 0),
    ("transaction_timeout", 1),
];

/// Set once this process has seen a connection on which one of the timeouts was already configured.
/// Until then, a transaction only checks that no timeout is set, which is cheaper than comparing
/// each timeout with zklock's value.
static HAS_SEEN_ONE: AtomicBool = AtomicBool::new(false);

/// The timeouts that a transaction has not set yet.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingLimits {
    /// The statement timeout and the idle timeout, as PostgreSQL setting values such as `5000ms`.
    pub(super) values: [String; 2],
    /// The entries of [`NAMES`] that remain to be set.
    names: Range<usize>,
    compares: bool,
}

impl PendingLimits {
    pub(super) fn new(limits: Limits, connection: &PgConnection) -> Self {
        let (Some(statement), Some(last)) = (limits.millis(), limits.last_millis()) else {
            return Self::default();
        };
        // Add 500 ms, so that zklock's own abort at the end of the grace period comes before the
        // server's timeout. Only our abort can confirm the rollback.
        let values = [statement, last.saturating_add(500)];
        Self {
            // The settings accept at most `i32::MAX` milliseconds.
            values: values.map(|millis| format!("{}ms", millis.min(i32::MAX.unsigned_abs().into()))),
            names: 0..if connection.server_version_num() >= Some(17_00_00) { 4 } else { 3 },
            compares: HAS_SEEN_ONE.load(Ordering::Relaxed),
        }
    }

    /// Returns an SQL result column that sets `idle_in_transaction_session_timeout`. That timeout
    /// is then no longer pending, so `columns` does not set it again.
    pub(super) fn take_idle(&mut self) -> String {
        let Some(first) = self.names.next() else { return String::new() };
        let (name, value) = NAMES[first];
        lower(name, &format!("'{}'", self.values[value]))
    }

    /// Returns the columns that set the pending timeouts. `values` are SQL expressions of type
    /// text. The caller must pass the resulting row to [`confirm`](Self::confirm).
    pub(super) fn columns(&self, values: [&str; 2]) -> String {
        let blind = self.blind();
        let compared = NAMES[self.names.start..blind.start].iter();
        let mut text: String = compared.map(|&(name, value)| lower(name, values[value])).collect();
        if !self.names.is_empty() {
            // Also set `tcp_user_timeout`. While the server is blocked sending a result to a paused
            // client, none of the other timeouts applies. Do this only on Linux, because other
            // systems would log that they lack the socket option.
            let _ = write!(
                text,
                ", CASE WHEN strpos(version(), 'linux') > 0 AND current_setting('tcp_user_timeout', true) = '0' \
                 THEN set_config('tcp_user_timeout', {}, true) END",
                values[1]
            );
        }
        if blind.is_empty() {
            return text;
        }
        let (own, set): (Vec<_>, Vec<_>) = NAMES[blind]
            .iter()
            .map(|&(name, value)| {
                (
                    format!("current_setting('{name}')"),
                    format!("set_config('{name}', {}, true)", values[value]),
                )
            })
            .unzip();
        let (none, own, set) = ("0".repeat(own.len()), own.join(" || "), set.join(" || "));
        // Return the results of `set_config`, because the planner may drop a call whose value is
        // unused. Writing to a `String` cannot fail.
        let _ = write!(text, ", CASE WHEN {own} = '{none}' THEN {set} END AS limits");
        text
    }

    /// Returns the range of `NAMES` whose timeouts can be set by a shortcut. The shortcut sets them
    /// all at once if none is configured yet. Otherwise `confirm` sets them in a second statement.
    ///
    /// The idle timeout never uses the shortcut. It must be set as soon as the fence row is locked,
    /// because the process could be paused before the second statement.
    fn blind(&self) -> Range<usize> {
        let Range { start, end } = self.names;
        if self.compares { end..end } else { start.max(1).min(end)..end }
    }

    /// Makes sure that the timeouts are set. `first` is the row that the transaction's first
    /// statement returned. That statement may have skipped the timeouts because one of them was
    /// already configured. In that case, this method lowers each timeout individually.
    pub(super) async fn confirm(self, connection: &mut PgConnection, first: &PgRow) -> sqlx::Result<()> {
        if self.blind().is_empty() || first.try_get::<Option<&str>, _>("limits")?.is_some() {
            return Ok(());
        }
        HAS_SEEN_ONE.store(true, Ordering::Relaxed);
        let careful = Self { compares: true, ..self };
        let text = format!("SELECT true{}", careful.columns(["$1", "$2"]));
        let [statement, idle] = careful.values;
        query(AssertSqlSafe(text)).bind(statement).bind(idle).execute(connection).await.map(drop)
    }
}

/// Returns a column that sets `name` to `limit`, unless the setting already has a lower non-zero
/// value.
fn lower(name: &str, limit: &str) -> String {
    // PostgreSQL does not move the timer of a running `transaction_timeout`. Setting it to zero
    // stops the timer, so that the new value starts it again.
    let stop =
        if name == "transaction_timeout" { "set_config('transaction_timeout', '0', true) || " } else { "" };
    format!(
        ", CASE WHEN (nullif(current_setting('{name}'), '0')::interval <= {limit}::interval) IS NOT TRUE \
         THEN {stop}set_config('{name}', {limit}, true) END"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sqlx::{Connection as _, query_scalar, raw_sql};

    use super::*;

    #[tokio::test]
    async fn the_lower_limit_counts_whether_or_not_one_was_expected() {
        let server = zklock_testkit::Postgres::shared().await.unwrap();
        let url = server.create_database("unset").await.unwrap();
        let mut connection = PgConnection::connect(&url).await.unwrap();
        let (remaining, grace) = (Some(Duration::from_millis(59_999)), Duration::from_millis(59_500));
        let limits = Limits { remaining, grace, isolation: None, fenced: false };
        let cases = [
            ("lock_timeout = 0", "2min 1min 1min"),
            ("lock_timeout = '7s'", "2min 1min 7s"),
            ("statement_timeout = '1h'", "2min 1min 1min"),
            ("idle_in_transaction_session_timeout = '90s'", "90s 1min 1min"),
        ];
        for (own, expected) in cases {
            for compares in [false, true] {
                raw_sql(AssertSqlSafe(format!("BEGIN; SET LOCAL {own}")))
                    .execute(&mut connection)
                    .await
                    .unwrap();
                let unset = PendingLimits { compares, ..PendingLimits::new(limits, &connection) };
                let first = query(AssertSqlSafe(format!("SELECT true{}", unset.columns(["$1", "$2"]))));
                let first = first.bind(&unset.values[0]).bind(&unset.values[1]).fetch_one(&mut connection);
                let first = first.await.unwrap();
                let idle = query_scalar("SHOW idle_in_transaction_session_timeout");
                let idle: String = idle.fetch_one(&mut connection).await.unwrap();
                assert!(
                    expected.starts_with(&idle),
                    "{own}: the first statement leaves the idle limit at {idle}"
                );
                unset.confirm(&mut connection, &first).await.unwrap();
                let set = "SELECT concat_ws(' ', current_setting('idle_in_transaction_session_timeout'), \
                           current_setting('statement_timeout'), current_setting('lock_timeout'))";
                let set: String = query_scalar(set).fetch_one(&mut connection).await.unwrap();
                assert_eq!(set, expected, "{own}, compared at once: {compares}");
                raw_sql("ROLLBACK").execute(&mut connection).await.unwrap();
            }
        }
    }
}
