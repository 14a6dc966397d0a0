//! `is_retryable`, the HTTP response and the table in the manual give the same answer.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use axum::response::IntoResponse;
use zklock::{Error, sqlx};
use zklock_fixtures::errors::{caused_by, without_rollback};

/// Returns errors of every variant, each with whether the call may have committed something.
fn examples() -> Vec<(Error, bool)> {
    let uncommitted = [
        "backend",
        "busy",
        "closed",
        "config",
        "database",
        "deadlock",
        "fenced",
        "foreign fence",
        "invalid key",
        "invalid path",
        "job failed",
        "key reused",
        "lost",
        "nested transaction",
        "not committed",
        "not installed",
        "overloaded",
        "overrun",
        "refused",
        "unavailable",
        "wrong kind",
    ];
    let unknown = ["commit unknown", "fence table", "internal", "transaction ended"];

    let mut examples = vec![(caused_by("database", sqlx::Error::PoolClosed), false)];
    examples.extend(uncommitted.map(|kind| (Error::for_test(kind), false)));
    examples.extend(unknown.map(|kind| (Error::for_test(kind), true)));
    examples.extend(["lost", "not committed", "overrun"].map(|kind| (without_rollback(kind), true)));
    examples
}

/// Returns the rows of the manual's table by error kind. Each row maps the column names to its cells.
fn table() -> BTreeMap<String, BTreeMap<String, String>> {
    let page =
        fs::read_to_string(find(&Path::new(env!("CARGO_MANIFEST_DIR")).join("docs")).unwrap()).unwrap();
    let cells = |line: &str| line.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let mut lines = page.lines().skip_while(|line| !line.starts_with("| variant"));
    let names = cells(lines.next().unwrap());
    let rows = lines.skip(1).take_while(|line| line.starts_with('|'));
    let rows = rows.map(|line| names.iter().cloned().zip(cells(line)).collect::<BTreeMap<_, _>>());
    rows.map(|row| (row["kind"].replace('`', ""), row)).collect()
}

fn find(folder: &Path) -> Option<PathBuf> {
    let mut entries = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path());
    entries.find_map(|path| if path.ends_with("errors.md") { Some(path) } else { find(&path) })
}

/// Returns the answer in a cell of the table, or `None` if the answer depends on a condition.
fn answer(cell: &str) -> Option<bool> {
    let is_conditional = cell.split(' ').any(|word| ["if", "unless", "only"].contains(&word));
    (!is_conditional).then(|| cell.split([' ', ',']).next() != Some("no"))
}

#[tokio::test]
async fn the_response_and_the_manual_agree_with_is_retryable() {
    let table = table();
    let examples = examples();
    assert!(table.keys().all(|kind| examples.iter().any(|(error, _)| error.kind() == kind)), "{table:?}");
    for (error, may_have_committed) in examples {
        let (row, is_retryable) = (&table[error.kind()], error.is_retryable());
        assert!(answer(&row["retry"]).is_none_or(|answer| answer == is_retryable), "{row:?}");
        assert!(answer(&row["committed"]).is_none_or(|answer| answer == may_have_committed), "{row:?}");
        assert!(row["HTTP"].contains(&error.http_status().to_string()), "{row:?}");
        assert!(is_retryable || !error.to_string().contains("safe to retry"), "{error}");
        // The client's next attempt reaches another instance, whose `Locks` is open.
        let may_retry = is_retryable || matches!(error, Error::Closed { .. });
        assert_eq!(zklock::is_retryable(&error), is_retryable, "{error}");
        let (head, body) = error.into_response().into_parts();
        let body: serde_json::Value =
            serde_json::from_slice(&axum::body::to_bytes(body, 1024).await.unwrap()).unwrap();
        let detail = body["detail"].as_str().unwrap();
        assert_eq!(head.headers.contains_key("retry-after"), may_retry, "{body}");
        assert_eq!(body["retryable"], may_retry, "{body}");
        assert_eq!(detail.contains("may have taken effect"), may_have_committed, "{body}");
        assert_eq!(
            detail.contains("safe to send it again") || detail.contains("Try again"),
            may_retry,
            "{body}"
        );
    }
}
