use std::fs;
use std::io;
use std::path::Path;

use super::ZooKeeper;
use crate::error::Error;

impl ZooKeeper {
    /// Sets the sequence counter of the parent of `child` on a server that has been killed. After a
    /// restart, new sequential nodes are numbered from `counter`. This lets a test reach the last
    /// sequence number, 2147483647, without creating two billion nodes.
    ///
    /// The method edits the transaction that created `child` in the server's log. In an ensemble,
    /// kill all members and call it on each of them.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if the log cannot be edited, or does not contain exactly one creation
    /// of `child`.
    pub fn set_child_counter(&self, child: &str, counter: i32) -> Result<(), Error> {
        let changed = change_all(&self.server()?.data().join("version-2"), child, counter);
        let changed = changed.and_then(|changed| match changed {
            1 => Ok(()),
            other => Err(io::Error::other(format!("the log has {other} creations of the node, not one"))),
        });
        changed.map_err(Error::io(format!("changing the creation of {child} in ZooKeeper's log")))
    }
}

fn change_all(data: &Path, path: &str, counter: i32) -> io::Result<usize> {
    let mut changed = 0;
    for file in fs::read_dir(data)? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with("log.") {
            let mut log = fs::read(file.path())?;
            changed += change(&mut log, path, counter);
            fs::write(file.path(), log)?;
        }
    }
    Ok(changed)
}

/// Sets the counter in each log entry that creates `path`, and returns the number of changed
/// entries.
///
/// The format is defined in `FileTxnLog.java`: a 16-byte header, and then for each transaction a
/// checksum, a length, the payload and the byte `B`.
fn change(log: &mut [u8], path: &str, counter: i32) -> usize {
    let mut changed = 0;
    let mut at = 16;
    while let Some(length) = number(log, at + 8) {
        let begin = at + 12;
        let Some(entry) = log.get_mut(begin..begin + length).filter(|entry| !entry.is_empty()) else { break };
        if let Some(offset) = counter_of(entry, path) {
            entry[offset..offset + 4].copy_from_slice(&counter.to_be_bytes());
            let sum = u64::from(adler32(entry));
            log[at..at + 8].copy_from_slice(&sum.to_be_bytes());
            changed += 1;
        }
        at = begin + length + 1;
    }
    changed
}

/// Returns the offset of the parent's counter if `entry` is a `CreateTxn` for `path`. The counter
/// follows the path, the data, the ACL and the ephemeral flag.
fn counter_of(entry: &[u8], path: &str) -> Option<usize> {
    let skip = |at: usize| Some(at + 4 + number(entry, at)?);
    // The body follows the 32-byte transaction header: session, cxid, zxid, time and type.
    let body = 32;
    if !matches!(number(entry, 28)?, 1 | 15) || entry.get(body + 4..skip(body)?)? != path.as_bytes() {
        return None;
    }
    let data = skip(body)?;
    let list = skip(data)?;
    let mut at = list + 4;
    for _ in 0..number(entry, list)? {
        at = skip(skip(at + 4)?)?;
    }
    Some(at + 1)
}

/// Reads a big-endian length at offset `at`. ZooKeeper encodes null as -1, which is returned as 0.
fn number(bytes: &[u8], at: usize) -> Option<usize> {
    let number = i32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?);
    usize::try_from(number.max(0)).ok()
}

fn adler32(bytes: &[u8]) -> u32 {
    let (mut a, mut b) = (1_u32, 0_u32);
    for &byte in bytes {
        a = (a + u32::from(byte)) % 65521;
        b = (b + a) % 65521;
    }
    (b << 16) | a
}
