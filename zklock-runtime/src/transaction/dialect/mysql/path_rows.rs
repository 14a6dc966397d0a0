//! The statements with which `transaction_lock` creates, checks, locks and writes the rows of its paths.
//!
//! A short list has statements for each path, which the server runs faster. A long list has one statement for each
//! step, which joins the paths as `list` describes.

use super::{
    Hex,
    fence::insert_row,
    list::{self, HINT, KEY, lookup},
    update,
};
use crate::{
    store::{Expected, sql::numbers},
    transaction::{fence::list::SHORT_LIST, fence_row::Row, own::transaction_lock::Target},
};

/// The user variable with the paths of a long list. A copy in each statement could exceed `max_allowed_packet`. The
/// paths are also the keys of the fence rows, because a store in a database has no chroot and no longer paths.
const PATHS: &str = "@zklock_paths";

fn is_long<T>(paths: &[T]) -> bool {
    paths.len() > SHORT_LIST
}

/// Returns the assignment that must be appended to a SET statement before [`create`] and [`Checks`] are used.
pub(super) fn declare(targets: &[Target<'_>]) -> String {
    if !is_long(targets) {
        return String::new();
    }
    format!(", {PATHS} = {}", list::literal(targets.iter().map(|target| target.path.as_str())))
}

/// Returns the statements that create and commit the missing rows of the targets that `may_be_new`.
pub(super) fn create(targets: &[Target<'_>], may_be_new: fn(&&Target<'_>) -> bool) -> String {
    let mut new = targets.iter().filter(may_be_new);
    if is_long(targets) {
        new.next().map_or_default(|target| create_all(&target.row, targets.len()))
    } else {
        new.map(create_one).collect()
    }
}

/// Returns the statements that create and commit the path's rows in `zklock_fence` and
/// `zklock_path`, if they are missing.
///
/// A plain read looks for the rows first, because an INSERT of an existing row would wait for the
/// holder of the path. If both rows exist, the transaction locks and writes nothing. Nothing is
/// created if the database no longer contains the lock store, as during a restore. The plain read
/// checks that too, and its metadata lock delays a TRUNCATE of `zklock_server` until the COMMIT.
fn create_one(Target { path, row, .. }: &Target<'_>) -> String {
    let path = Hex(path.as_str().as_bytes());
    let key = Hex(row.key.as_bytes());
    format!(
        "SET @zklock_new_fence = 0, @zklock_new_path = 0; COMMIT; \
         SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
         SELECT f.path IS NULL, p.path IS NULL INTO @zklock_new_fence, @zklock_new_path FROM zklock_server s \
         LEFT JOIN zklock_fence f ON f.path = {key} LEFT JOIN zklock_path p ON p.path = {path} \
         WHERE s.only_row = 1 AND s.ensemble = {}; {}; \
         INSERT IGNORE INTO zklock_path (path) SELECT {path} FROM DUAL WHERE @zklock_new_path = 1; \
         COMMIT; ",
        Hex(&row.ensemble),
        insert_row(row, "@zklock_new_fence = 1"),
    )
}

/// Does the same as [`create_one`] for all `count` paths, with one commit. `row` is any of their fence rows.
///
/// At READ COMMITTED, each INSERT finds the missing rows with a plain read. A locking clause would also apply to that
/// read, so a separate statement locks the floor row as `insert_row` does.
fn create_all(row: &Row, count: usize) -> String {
    let ensemble = Hex(&row.ensemble);
    let prefix = list::prefix("");
    let missing =
        |table| format!("{} LEFT JOIN {} WHERE r.path IS NULL", list::table(PATHS), lookup(table, "r"));
    format!(
        "SET @zklock_new_fence = 0, @zklock_new_path = 0; COMMIT; \
         SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
         {prefix}SELECT /*+ {HINT} */ {} < {count}, {} < {count} INTO @zklock_new_fence, @zklock_new_path \
         FROM zklock_server WHERE only_row = 1 AND ensemble = {ensemble} LIMIT 1; \
         SELECT MAX(token) INTO @zklock_floor FROM zklock_fence WHERE @zklock_new_fence = 1 AND path = {} \
         LIMIT 1 LOCK IN SHARE MODE; \
         {prefix}INSERT /*+ {HINT} */ IGNORE INTO zklock_fence (path, ensemble, token, attempt, writer) \
         SELECT {KEY}, {ensemble}, @zklock_floor, X'', X'' FROM {} AND @zklock_floor IS NOT NULL; \
         {prefix}INSERT /*+ {HINT} */ IGNORE INTO zklock_path (path) SELECT {KEY} FROM {} AND @zklock_new_path = 1; \
         COMMIT; ",
        count_rows("zklock_fence"),
        count_rows("zklock_path"),
        Hex(row.floor.as_bytes()),
        missing("zklock_fence"),
        missing("zklock_path"),
    )
}

/// Returns a subquery for the number of paths that have a row in `table`.
fn count_rows(table: &str) -> String {
    format!("(SELECT COUNT(*) found FROM {} STRAIGHT_JOIN {})", list::table(PATHS), lookup(table, "r"))
}

/// The parts of the statements that find out whether the paths are free, and then lock them.
pub(super) struct Checks {
    /// The joins that `lacks_row` needs.
    pub(super) joins: String,
    /// The condition that a path has no row in `zklock_path`.
    pub(super) lacks_row: String,
    /// The condition that no path has a queue entry.
    pub(super) no_entries: String,
    /// The statements that yield the fence row of each path that they can lock, provided that `@zklock_free` is 1.
    pub(super) lock_rows: String,
}

impl Checks {
    pub(super) fn new(targets: &[Target<'_>], expected: &Expected) -> Self {
        let is_staying = is_staying(&Hex(expected.session.as_bytes()), &expected.leaving);
        if is_long(targets) {
            return Self::for_long_list(targets.len(), &is_staying);
        }

        let each = |separator, part: &dyn Fn(usize, Hex<'_>) -> String| {
            let paths = targets.iter().map(|target| Hex(target.path.as_str().as_bytes()));
            paths.enumerate().map(|(nth, path)| part(nth, path)).collect::<Vec<_>>().join(separator)
        };
        Self {
            joins: each(" ", &|nth, path| format!("LEFT JOIN zklock_path p{nth} ON p{nth}.path = {path}")),
            lacks_row: each(" OR ", &|nth, _| format!("p{nth}.path IS NULL")),
            no_entries: each(" AND ", &|_, path| is_queue_empty(&path, &is_staying)),
            lock_rows: each("; ", &|nth, path| {
                format!(
                    "SELECT ensemble, token, attempt, writer FROM zklock_path p JOIN zklock_fence f ON f.path = {} \
                     WHERE @zklock_free = 1 AND p.path = {path} FOR UPDATE SKIP LOCKED",
                    Hex(targets[nth].row.key.as_bytes())
                )
            }),
        }
    }

    fn for_long_list(count: usize, is_staying: &str) -> Self {
        Self {
            joins: format!("JOIN {} p", count_rows("zklock_path")),
            lacks_row: format!("p.found < {count}"),
            no_entries: are_queues_empty(count, is_staying),
            // The LIMIT overrides `sql_select_limit`.
            lock_rows: format!(
                "{}SELECT /*+ {HINT} */ ensemble, token, attempt, writer FROM {} STRAIGHT_JOIN {} STRAIGHT_JOIN {} \
                 WHERE @zklock_free = 1 LIMIT {count} {} SKIP LOCKED",
                list::prefix(""),
                list::table(PATHS),
                lookup("zklock_path", "p"),
                lookup("zklock_fence", "f"),
                list::for_update("p, f"),
            ),
        }
    }
}

/// Returns a further condition for the queue entry `l`, which excludes those of `session` that are `leaving`.
fn is_staying(session: &Hex<'_>, leaving: &[i64]) -> String {
    match leaving {
        [] => String::new(),
        _ => format!(" AND (l.session <> {session} OR l.place NOT IN ({}))", numbers(leaving)),
    }
}

/// Returns an expression that is true if the queue of `path` has no entry that `is_staying`.
///
/// `NOT EXISTS` cannot prove that. MariaDB skips the subqueries of an interrupted statement without an error,
/// and an occupied queue would then look empty (G1). This subquery always has a row, so it gives NULL
/// only if it was skipped. `MIN(ticket)` would also read the deleted entries of other paths that a backup still sees.
fn is_queue_empty(path: &Hex<'_>, is_staying: &str) -> String {
    format!(
        "(SELECT l.path IS NULL FROM zklock_server one_row LEFT JOIN zklock_line l FORCE INDEX (PRIMARY) \
         ON l.path = {path}{is_staying} WHERE one_row.only_row = 1 LIMIT 1)"
    )
}

/// Does the same as [`is_queue_empty`] for all `count` paths. It counts the empty queues, so that an interruption
/// cannot make it true.
fn are_queues_empty(count: usize, is_staying: &str) -> String {
    format!(
        "(SELECT COUNT(*) = {count} FROM {} LEFT JOIN {}{is_staying} WHERE l.path IS NULL)",
        list::table(PATHS),
        lookup("zklock_line", "l"),
    )
}

/// Returns the statements that advance the fence rows `rows`.
pub(super) fn advance(rows: &[Row]) -> String {
    if is_long(rows) {
        list::prefix("") + &list::update(&Vec::from_iter(rows))
    } else {
        rows.iter().map(update).collect::<Vec<_>>().join("; ")
    }
}

/// Returns the statements that delete `labels`, none of which scans the table.
///
/// The table is qualified with `database`, because the user's function may switch to another database. A database name
/// that is not ASCII is left out, because the connection's character set could change it.
pub(super) fn delete_labels(labels: &[String], database: Option<&str>) -> Vec<String> {
    let database = database.filter(|name| name.is_ascii());
    let table = database.map_or_default(|name| format!("`{}`.", name.replace('`', "``"))) + "zklock_path";
    if is_long(labels) {
        // The table has no alias, because the server would check its privileges in the current database.
        return vec![format!(
            "{}DELETE /*+ {HINT} */ {table} FROM {} STRAIGHT_JOIN {table} FORCE INDEX (PRIMARY) ON path = {KEY}",
            list::prefix(""),
            list::table(&list::literal(labels)),
        )];
    }
    labels.iter().map(|label| format!("DELETE FROM {table} WHERE path = {}", Hex(label.as_bytes()))).collect()
}

#[cfg(test)]
mod tests {
    use sqlx::{AssertSqlSafe, Connection, MySqlConnection, Row as _, raw_sql};
    use zklock_testkit::MariaDb;

    use super::*;
    use crate::error::code::my;

    #[tokio::test]
    #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
    async fn g01_an_interrupted_check_does_not_report_an_occupied_queue_as_empty() {
        let url = MariaDb::shared().await.unwrap().create_database("queue").await.unwrap();
        let mut connection = MySqlConnection::connect(&url).await.unwrap();
        let setup = "CREATE TABLE zklock_line (path varbinary(9) PRIMARY KEY, ticket int, session blob, place int); \
                     CREATE TABLE zklock_server (only_row int PRIMARY KEY) SELECT 1 only_row; \
                     INSERT INTO zklock_line VALUES ('/held', 1, 'ours', 7)";
        raw_sql(setup).execute(&mut connection).await.unwrap();
        let declare = format!("SET {PATHS} = {}", list::literal(["/free", "/held"]));
        raw_sql(AssertSqlSafe(declare)).execute(&mut connection).await.unwrap();

        let checks =
            [(&[][..], false), (&[8], false), (&[7], true)].into_iter().flat_map(|(leaving, expected)| {
                let is_staying = is_staying(&Hex(b"ours"), leaving);
                [is_queue_empty(&Hex(b"/held"), &is_staying), are_queues_empty(2, &is_staying)]
                    .map(|is_empty| (is_empty, expected))
            });
        for (is_empty, expected) in checks {
            let text = format!("SELECT {is_empty}");
            let row = raw_sql(AssertSqlSafe(text)).fetch_one(&mut connection).await.unwrap();
            assert_eq!(row.get::<bool, _>(0), expected, "{is_empty}");

            // `BENCHMARK` runs until the time limit, and raises no error.
            let text = format!(
                "SET STATEMENT max_statement_time = 0.1 FOR SELECT BENCHMARK(1 << 50, 1), {is_empty}"
            );
            match raw_sql(AssertSqlSafe(text)).fetch_all(&mut connection).await {
                Ok(rows) => assert_eq!(rows[0].get::<Option<bool>, _>(1), None, "{is_empty}"),
                Err(error) => assert_eq!(my::number(&error), Some(my::STATEMENT_TIMEOUT), "{error}"),
            }
        }
    }
}
