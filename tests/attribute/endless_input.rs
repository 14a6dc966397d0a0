//! Input that would not fit into memory gets an error, and other large input keeps working.
//!
//! The endless inputs panic far beyond zklock's limits, so that a failing test does not exhaust the memory.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize, Serializer};
use zklock::{
    Error, LockPath, Locks,
    sqlx::{SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{Outcome, patient};

fn endless() -> impl Iterator<Item = u32> {
    (0..u32::MAX).inspect(|&number| assert!(number < 200_000, "the list was read too far"))
}

/// A text of this many mebibytes.
#[derive(Deserialize)]
struct Text(u32);

const ENDLESS: Text = Text(u32::MAX);

impl Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let piece = "x".repeat(1 << 20);
        (0..self.0).try_for_each(|number| {
            assert!(number < 1100, "the text was read too far");
            f.write_str(&piece)
        })
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[zk_lock(path = ["/a/{id}" for id in first, "/b/{id}" for id in second], locks = locks)]
async fn lists(
    locks: &Locks,
    first: impl Iterator<Item = impl Display>,
    second: impl Iterator<Item = u32>,
) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn an_endless_list_in_the_attribute_is_refused() -> Outcome {
    let locks = patient("memory:").await?;
    let error = lists(&locks, endless(), endless()).await.unwrap_err();
    assert!(matches!(&error, Error::Config { reason, .. } if reason.contains("too many")), "{error}");
    let error = lists(&locks, endless().map(|_| ""), endless()).await.unwrap_err();
    assert!(matches!(error, Error::InvalidPath { .. }), "{error}");
    Ok(lists(&locks, (0..70_000).map(|id| id % 3), 0..1).await?)
}

#[tokio::test]
async fn an_endless_list_is_refused_like_a_long_one() -> Outcome {
    let locks = patient("memory:").await?;
    let all = |count| locks.all(endless().take(count).map(|id| format!("/{id}"))).acquire();
    let (long, endless) = (all(1001).await.unwrap_err(), all(usize::MAX).await.unwrap_err());
    assert_eq!((endless.kind(), endless.http_status()), (long.kind(), long.http_status()));
    let duplicates = (0..70_000).map(|id| format!("/{}", id / 10_000));
    assert_eq!(locks.all(duplicates).acquire().await?.tokens().count(), 7);
    Ok(())
}

#[test]
fn endless_segments_are_refused() {
    assert!(matches!(LockPath::from_segments(endless()), Err(Error::InvalidPath { .. })));
}

#[zk_lock(
    path = "/{path}",
    once(name = "keyed", key = "{key}", same = "{same} {optional}", skip(path)),
    transactional
)]
async fn keyed(
    path: Text,
    key: Text,
    same: Text,
    optional: Option<Text>,
    #[tx] _tx: &mut SqliteConnection,
) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn an_endless_value_is_refused() -> Outcome {
    let locks = patient("memory:").pool(SqlitePool::connect("sqlite::memory:").await?).await?;
    for (call, kind) in [
        (keyed(ENDLESS, Text(1), Text(0), None), "invalid path"),
        (keyed(Text(1), ENDLESS, Text(0), None), "invalid key"),
        (keyed(Text(1), Text(1), ENDLESS, None), "config"),
        (keyed(Text(1), Text(1), Text(0), Some(ENDLESS)), "config"),
    ] {
        let error = locks.scope(call).await.unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains("1 GiB"), "{}: {error}", error.kind());
    }
    Ok(locks.scope(keyed(Text(1), Text(1), Text(1), None)).await?)
}

#[zk_lock(path = "/json", once(name = "json", same = "{same}"), transactional)]
async fn json(same: [Text; 1], #[tx] _tx: &mut SqliteConnection) -> Result<Text, Error> {
    Ok(ENDLESS)
}

#[tokio::test]
#[ignore = "writes two gibibytes of JSON; run scripts/test-before-release repetitions"]
async fn endless_json_is_refused() -> Outcome {
    let locks = patient("memory:").pool(SqlitePool::connect("sqlite::memory:").await?).await?;
    for (same, subject) in [(ENDLESS, "`same`"), (Text(0), "result")] {
        let text = locks.scope(json([same])).await.map(drop).unwrap_err().to_string();
        assert!(text.contains(subject) && text.contains("1 GiB"), "{text}");
    }
    Ok(())
}
