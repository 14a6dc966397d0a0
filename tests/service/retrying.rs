//! `is_retryable`, the HTTP response and the table in the manual give the same answer.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use axum::response::IntoResponse;
use zklock::{Cause, Error, LockPath, Locks, LostReason, sqlx};
use zklock_fixtures::jobs;

/// Returns errors of every variant, each with whether the call may have committed something.
fn examples() -> Vec<(Error, bool)> {
    let (path, text, time) = (|| LockPath::new("/a").unwrap(), String::new, Duration::ZERO);
    let source = || Cause::new("a cause");
    let mut examples: Vec<_> = [
        Error::Busy { path: path(), waited: time, holder: None },
        Error::Deadlock { path: path(), cycle: Vec::new() },
        Error::Unavailable { servers: text(), waited: time, source: None },
        Error::Database { path: path(), source: source() },
        Error::Database { path: path(), source: Cause::new(sqlx::Error::PoolClosed) },
        Error::Fenced { path: path() },
        Error::InvalidPath { path: text(), argument: None, reason: text() },
        Error::InvalidKey { key: text(), argument: None, reason: text() },
        Error::KeyReused { path: path(), key: text(), reason: text() },
        Error::WrongKind { path: path(), found: text() },
        Error::Closed,
        Error::NestedTransaction { path: path(), outer: "", reason: "" },
        Error::ForeignFence { path: path(), theirs: text(), ours: text() },
        Error::NotInstalled { what: "" },
        Error::Config { reason: text() },
        Error::Refused { path: None, reason: text() },
        Error::Backend { path: None, source: source() },
    ]
    .map(|error| (error, false))
    .into();
    for rolled_back in [false, true] {
        let errors = [
            Error::Lost { path: path(), reason: LostReason::NodeGone, rolled_back },
            Error::NotCommitted { path: path(), rolled_back, source: source() },
            Error::Overrun { path: path(), held: time, rolled_back },
        ];
        examples.extend(errors.map(|error| (error, !rolled_back)));
    }
    examples.push((Error::CommitUnknown { path: path(), source: source() }, true));
    examples.push((Error::TransactionEnded { path: path(), source: source() }, true));
    examples.push((Error::FenceTable { source: source() }, true));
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
    let (table, mut examples) = (table(), examples());
    // Only zklock can construct `JobFailed` and `Overloaded`.
    let job = jobs::yearly(&Locks::memory(), "/a");
    jobs::fail(job.clone()).await;
    examples.push((jobs::runs(job).await.unwrap_err(), false));
    let full = Locks::builder("memory:").max_calls(1).await.unwrap();
    let _guard = full.mutex("/a").acquire().await.unwrap();
    examples.push((full.mutex("/b").acquire().await.unwrap_err(), false));

    assert!(table.keys().all(|kind| examples.iter().any(|(error, _)| error.kind() == kind)), "{table:?}");
    for (error, may_have_committed) in examples {
        let (row, is_retryable) = (&table[error.kind()], error.is_retryable());
        assert!(answer(&row["retry"]).is_none_or(|answer| answer == is_retryable), "{row:?}");
        assert!(answer(&row["committed"]).is_none_or(|answer| answer == may_have_committed), "{row:?}");
        assert!(row["HTTP"].contains(&error.http_status().to_string()), "{row:?}");
        assert!(is_retryable || !error.to_string().contains("safe to retry"), "{error}");
        // The client's next attempt reaches another instance, whose `Locks` is open.
        let may_retry = is_retryable || matches!(error, Error::Closed);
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
