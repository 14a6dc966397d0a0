//! Interrupts the lock connection's statements just before their subqueries, which MariaDB then skips
//! without an error.
//!
//! Each test adds a `BENCHMARK` to a statement. That function keeps the server busy until the statement's time
//! limit, and unlike `SLEEP`, it raises no error. Its expression sets `@stalled`, which proves that the time limit
//! has hit the intended place.

use std::future::poll_fn;

use sqlx::{AssertSqlSafe, Connection as _};
use zklock_testkit::MariaDb;

use super::super::{
    statements::{ALIVE, STATUS, begin, begin_with_timeout},
    *,
};
use crate::store::queue::{
    server::{Check, MAX_AHEAD, PositionQuery},
    tests::batch::{path, request},
};

/// A number of iterations that `BENCHMARK` never finishes.
const ENDLESS: u64 = 1 << 50;

/// The expression that `BENCHMARK` repeats.
const MARK: &str = "@stalled := 1";

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_the_removal_of_orphans_keeps_the_entry_of_a_live_holder() {
    let mut store = HeldLock::new().await;
    let stalled = format!("zklock_line l WHERE BENCHMARK(l.ticket * {ENDLESS}, {MARK}) = 0 AND");
    store.interrupt(&statements::remove_orphans(&path()), "zklock_line l WHERE", &stalled).await;
    assert_eq!(store.queue().await, [HOLDER]);
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_no_request_gets_ahead_of_the_holder_after_its_counter_was_lost() {
    let mut store = HeldLock::new().await;
    store.run("UPDATE zklock_line SET ticket = 100; DELETE FROM zklock_ticket; ").await;
    let (text, stalled) = (store.text(&request(2)), format!("GREATEST(BENCHMARK({ENDLESS}, {MARK}),"));
    store.interrupt(&text, "GREATEST(0,", &stalled).await;
    assert_eq!(store.queue().await[0], HOLDER);
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_an_incomplete_status_is_an_error() {
    // Only a semaphore has a subquery for the column `theirs`.
    let mut batch = request(2);
    batch.joins[0].kind = Kind::Permit(2);
    for column in ["ticket, ahead", "ahead, holder", "END, theirs"] {
        let mut store = HeldLock::new().await;
        let (before, name) = column.split_once(", ").unwrap();
        let stalled = format!("{before}, IF(BENCHMARK({ENDLESS}, {MARK}) = 0, {name}, NULL)");
        let reply = store.interrupt(&store.text(&batch), column, &stalled).await;
        store.assert_last_status_is_refused(&reply, &batch, &[2]).await;
    }
}

/// MariaDB 10.11 reports an error after these rows, but the decision must not depend on that error.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_complete_status_does_not_vouch_for_the_next_one() {
    let mut store = HeldLock::new().await;
    store.run(&store.text(&request(2))).await;
    // Entry 0 holds another path, and has the same ticket as the waiting entry 2.
    let insert = "INSERT INTO zklock_line (path, ticket, session, place, caller) \
                  SELECT '/free', ticket, session, 0, caller FROM zklock_line WHERE place = 2; ";
    store.run(insert).await;
    let checks = [(0, LockPath::new("/free").unwrap()), (2, path())];
    let checks = checks.map(|(entry, path)| Check { path, kind: Kind::Fair, entry });
    let batch = Batch { checks: checks.into(), ..Batch::default() };
    let stalled = format!("+ BENCHMARK(place * {ENDLESS}, {MARK}), place, ticket");
    let reply = store.interrupt(&store.text(&batch), ", place, ticket", &stalled).await;
    store.assert_last_status_is_refused(&reply, &batch, &[0, 2]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_live_session_is_not_reported_as_expired() {
    let mut store = HeldLock::new().await;
    let text = store.text(&Batch { heartbeat: Some(2), ..Batch::default() });
    let stalled = format!("AND beat = 2 AND BENCHMARK(beat * {ENDLESS}, {MARK}) = 0");
    let reply = store.interrupt(&text, "AND beat = 2", &stalled).await;
    let is_alive = reply.rows.iter().any(|row| row.get::<i64, _>(0) == ALIVE);
    assert!(is_alive || reply.has_failed, "the batch has succeeded without finding its session");
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_position_among_10_000_waiters_reads_few_rows_and_has_no_subquery_to_skip() {
    let mut store = HeldLock::new().await;
    let insert = "INSERT INTO zklock_line (path, ticket, session, place, caller) \
                  SELECT path, 10 + seq, session, 10 + seq, caller FROM zklock_line, seq_1_to_10000; ";
    store.run(insert).await;

    for ticket in [12, 5000, 10_010] {
        let query = PositionQuery { path: path(), entry: ticket, kind: Kind::Fair, ticket };
        let text = store.text(&Batch { positions: vec![query], ..Batch::default() });
        assert_eq!(text.matches("SELECT").count(), 1, "{text}");

        let before = store.rows_read().await;
        store.run(&text).await;
        let read = store.rows_read().await - before;
        assert!((1..=MAX_AHEAD).contains(&read), "the server read {read} rows for ticket {ticket}");
    }
}

/// The id of the holder's queue entry.
const HOLDER: i64 = 1;

/// New lock tables with one session, which holds the lock on [`path`].
struct HeldLock {
    connection: MySqlConnection,
    session: Uuid,
    ensemble: Ensemble,
}

impl HeldLock {
    async fn new() -> Self {
        let url = MariaDb::shared().await.unwrap().create_database("interrupted").await.unwrap();
        let mut connection = MySqlConnection::connect(&url).await.unwrap();
        sqlx::raw_sql(TABLES).execute(&mut connection).await.unwrap();
        let ensemble = begin_run(&mut connection, true).await.unwrap();
        let mut store = Self { connection, session: Uuid::new_v4(), ensemble };
        let session =
            SessionRow { id: store.session, lease: Duration::from_hours(1), identity: String::new() };
        store.run(&(statements::open(&session) + &store.text(&request(HOLDER)))).await;
        store
    }

    fn text(&self, batch: &Batch) -> String {
        let mut text = String::new();
        statements::batch(&mut text, self.session, self.ensemble, batch, &[]);
        text
    }

    async fn run(&mut self, text: &str) -> Vec<MySqlRow> {
        connection::run(&mut self.connection, begin() + text).await.unwrap()
    }

    /// Runs the result of [`with_stall`], and commits it unless the server reports an error.
    async fn interrupt(&mut self, text: &str, part: &str, stalled: &str) -> Interrupted {
        // On a busy machine, the time limit can hit an earlier step, so that attempt is rolled back.
        for _ in 0..10 {
            let reply = self.read_until_error(with_stall(text, part, stalled)).await;
            let mark = self.read_until_error("SELECT 1 FROM DUAL WHERE @stalled = 1".to_owned()).await;
            let has_stalled = !mark.rows.is_empty();

            let end = if has_stalled && !reply.has_failed { "" } else { "ROLLBACK; " };
            let ended = connection::run(&mut self.connection, end.to_owned()).await;
            if ended.inspect_err(assert_transient).is_ok() && has_stalled {
                return reply;
            }
        }
        panic!("the server never reached `{stalled}`");
    }

    async fn read_until_error(&mut self, text: String) -> Interrupted {
        let mut stream = sqlx::raw_sql(AssertSqlSafe(text)).fetch(&mut self.connection);
        let mut rows = Vec::new();
        while let Some(row) = poll_fn(|context| stream.as_mut().poll_next(context)).await {
            let Ok(row) = row.inspect_err(assert_transient) else {
                return Interrupted { rows, has_failed: true };
            };
            rows.push(row);
        }
        Interrupted { rows, has_failed: false }
    }

    /// Asserts that `reply` has the statuses of `entries`, and that zklock refuses the last of them.
    async fn assert_last_status_is_refused(&mut self, reply: &Interrupted, batch: &Batch, entries: &[i64]) {
        let statuses: Vec<_> = reply.rows.iter().filter(|row| row.get::<i64, _>(0) == STATUS).collect();
        let found: Vec<i64> = statuses.iter().map(|row| row.get(1)).collect();

        // MariaDB 10.11 sends the incomplete row. Another version may send an error in its place.
        let sends_the_row = !self.run("SELECT 1 FROM DUAL WHERE VERSION() LIKE '10.11.%'; ").await.is_empty();
        if !sends_the_row && reply.has_failed && found.len() < entries.len() {
            return;
        }

        assert_eq!(found, entries);
        let decoded = status(statuses.last().unwrap(), batch, &Taken::new(), &mut Tokens::default());
        assert!(matches!(decoded, Err(sqlx::Error::Io(_))), "an incomplete status gave {decoded:?}");
    }

    async fn rows_read(&mut self) -> usize {
        let rows = self.run("SHOW SESSION STATUS LIKE 'Handler_read_next'; ").await;
        rows[0].get::<String, _>(1).parse().unwrap()
    }

    /// Returns the ids of the queue entries, in their order.
    async fn queue(&mut self) -> Vec<i64> {
        let rows = self.run("SELECT place FROM zklock_line ORDER BY ticket; ").await;
        rows.iter().map(|row| row.get(0)).collect()
    }
}

/// What the server has sent for a message that reached its time limit.
struct Interrupted {
    rows: Vec<MySqlRow>,
    /// Whether a transient error followed the rows.
    has_failed: bool,
}

/// Returns `text` under a short time limit, with `stalled` in the place of `part`.
fn with_stall(text: &str, part: &str, stalled: &str) -> String {
    assert_eq!(text.matches(part).count(), 1, "`{part}` must occur once in: {text}");
    begin_with_timeout(Duration::from_millis(300)) + "SET @stalled = 0; " + &text.replace(part, stalled)
}

fn assert_transient(error: &sqlx::Error) {
    assert!(MySql::is_transient(error), "{error}");
}
