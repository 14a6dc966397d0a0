//! Lowers the server's limits to those of the lock, and leaves those alone that an operator, a role or a database has set lower.
//!
//! They are columns of the first statement. In BEGIN each would be a statement of its own, and nobody waits yet for a transaction that
//! has no row.

use std::{
    fmt::Write,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
};

use sqlx::{AssertSqlSafe, PgConnection, Row as _, postgres::PgRow, query};

use crate::transaction::database::Limits;

/// Each with the index of its value. The last is known since version 17.
const NAMES: [(&str, usize); 4] = [
    ("idle_in_transaction_session_timeout", 1),
    ("statement_timeout", 0),
    ("lock_timeout", 0),
    ("transaction_timeout", 1),
];

/// A connection of this process had a limit of its own. Until then it is only asked whether there is one, which costs the server less
/// than to compare each.
static HAS_SEEN_ONE: AtomicBool = AtomicBool::new(false);

/// The limits that a transaction has yet to set.
#[derive(Clone, Debug, Default)]
pub(super) struct Unset {
    /// How long a statement may take, and how long the transaction may be idle, as the server writes them.
    pub(super) values: [String; 2],
    /// Of [`NAMES`].
    names: Range<usize>,
    compares: bool,
}

impl Unset {
    pub(super) fn new(limits: Limits, connection: &PgConnection) -> Self {
        let (Some(statement), Some(last)) = (limits.millis(), limits.last_millis()) else {
            return Self::default();
        };
        // Whoever ends it from outside at the end of the grace time comes first: he can say what became of it.
        let values = [statement, last.saturating_add(500)];
        Self {
            // The longest that the settings take.
            values: values.map(|millis| format!("{}ms", millis.min(i32::MAX.unsigned_abs().into()))),
            names: 0..if connection.server_version_num() >= Some(17_00_00) { 4 } else { 3 },
            compares: HAS_SEEN_ONE.load(Ordering::Relaxed),
        }
    }

    /// A column that sets the idle limit ahead of the others.
    pub(super) fn take_idle(&mut self) -> String {
        let Some(first) = self.names.next() else { return String::new() };
        let (name, value) = NAMES[first];
        lower(name, &format!("'{}'", self.values[value]))
    }

    /// Columns that set them. `values`: expressions of type text. [`confirm`](Self::confirm) must see their row.
    pub(super) fn columns(&self, values: [&str; 2]) -> String {
        let blind = self.blind();
        let compared = NAMES[self.names.start..blind.start].iter();
        let mut text: String = compared.map(|&(name, value)| lower(name, values[value])).collect();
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
        // The values are returned, since a planner may drop a call whose value it does not need. Writing to a string does not fail.
        let _ = write!(text, ", CASE WHEN {own} = '{none}' THEN {set} END AS limits");
        text
    }

    /// Those that are set only if the connection has none of them. Never the idle limit, which must come with the row: it ends the
    /// transaction of a process that is paused right after.
    fn blind(&self) -> Range<usize> {
        let Range { start, end } = self.names;
        if self.compares { end..end } else { start.max(1).min(end)..end }
    }

    /// Sets them with a comparison, if the first statement has found one of the connection's own.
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

/// A column that lowers a setting to `limit`.
fn lower(name: &str, limit: &str) -> String {
    format!(
        ", CASE WHEN (nullif(current_setting('{name}'), '0')::interval <= {limit}::interval) IS NOT TRUE \
         THEN set_config('{name}', {limit}, true) END"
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
                let unset = Unset { compares, ..Unset::new(limits, &connection) };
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
