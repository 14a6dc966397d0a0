//! Names the holder of a transaction lock.
//!
//! The server does not tell an ordinary user which connection has locked a row. The holder therefore
//! inserts a label into `zklock_path`, and deletes it again just before COMMIT. Other processes read
//! the label at READ UNCOMMITTED. Because the label is part of the transaction, it disappears with
//! the lock even if the holder is killed. Labels are only displayed; no grant depends on them.

use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};
use sqlx::{AssertSqlSafe, MySqlConnection, Row, raw_sql};

use super::statements::{Hex, SETTINGS};
use crate::path::LockPath;

/// The first character of every label. No path starts with it.
const PREFIX: char = '!';

/// The size limits of a label in bytes: for the whole text, which must fit the `path` column, and
/// for the process identity and the function name within it.
const MAX_KEY: usize = 512;
const MAX_IDENTITY: usize = 120;
const MAX_FUNCTION: usize = 140;

/// The description of a transaction that holds a transaction lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Label {
    /// The first 16 bytes of the SHA-256 of the path, in hexadecimal.
    pub(crate) hash: String,
    /// The holder's `CONNECTION_ID()`, which `KILL` accepts.
    pub(crate) connection: u64,
    /// When the lock was acquired, in microseconds since 1970 by the server's clock.
    pub(crate) since: u64,
    pub(crate) identity: String,
    pub(crate) function: String,
    /// The locked path, or `None` if it was too long for the label.
    pub(crate) path: Option<String>,
}

impl Label {
    /// Returns a label for `path` whose holder is not filled in yet.
    pub(crate) fn of(path: &LockPath) -> Self {
        Self { hash: hash(path), path: Some(path.as_str().to_owned()), ..Self::default() }
    }

    /// Returns the text that is stored in `zklock_path`, with a tab between the fields.
    pub(crate) fn key(&self) -> String {
        let Self { hash, connection, since, identity, function, path } = self;
        let identity = field(identity, MAX_IDENTITY);
        let function = field(function, MAX_FUNCTION);

        let mut key = format!("{PREFIX}{hash}\t{connection}\t{since}\t{identity}\t{function}\t");
        key.extend(path.as_deref().filter(|path| key.len() + path.len() <= MAX_KEY));
        key
    }

    fn parse(key: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.splitn(6, '\t');
        Some(Self {
            hash: fields.next()?.to_owned(),
            connection: fields.next()?.parse().ok()?,
            since: fields.next()?.parse().ok()?,
            identity: fields.next()?.to_owned(),
            function: fields.next()?.to_owned(),
            path: fields.next().filter(|path| !path.is_empty()).map(str::to_owned),
        })
    }

    pub(super) fn time(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(self.since))
    }
}

/// Returns the labels of the open transactions that hold `paths`, of which there must be at least one.
/// A holder that has not inserted its label row yet is missing from the result.
///
/// No transaction may be open on `connection`. Only the SELECT privilege is required.
pub(super) async fn labels(
    connection: &mut MySqlConnection,
    paths: &[&LockPath],
) -> sqlx::Result<Vec<Label>> {
    let range =
        |path: &&LockPath| format!("path LIKE {}", Hex(format!("{PREFIX}{}%", hash(path)).as_bytes()));
    let ranges: Vec<_> = paths.iter().map(range).collect();
    let rows = format!("path FROM zklock_path WHERE {}", ranges.join(" OR "));

    // Only uncommitted label rows belong to current holders. If the user's function runs COMMIT
    // itself, its label can be committed and stay until the next cleanup. The second query finds
    // the committed labels, so that they can be excluded.
    let text = format!(
        "{SETTINGS}; SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; SELECT 1, {rows}; \
         SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT 0, {rows}"
    );

    let mut open: Vec<Label> = Vec::new();
    for row in raw_sql(AssertSqlSafe(text)).fetch_all(connection).await? {
        let Some(label) = Label::parse(row.try_get(1)?) else { continue };
        if row.try_get::<i64, _>(0)? == 1 {
            open.push(label);
        } else {
            open.retain(|other| *other != label);
        }
    }
    Ok(open)
}

/// Returns the value of [`Label::hash`] for `path`.
pub(super) fn hash(path: &LockPath) -> String {
    hex::encode(Sha256::digest(path.as_str()))[..32].to_owned()
}

/// Truncates `text` to at most `length` bytes. Tabs become spaces, because tabs separate the fields
/// of a label.
fn field(text: &str, length: usize) -> String {
    text[..text.floor_char_boundary(length)].replace('\t', " ")
}
