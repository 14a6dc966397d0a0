//! Writes and reads the notes from which `cycle` learns what the holder of a lock waits for.
//!
//! A note is a read lock on a path beside the held lock, so it never waits, and it ends with its session. Its label
//! takes the place of the function's name. The store grants a note directly, so neither the reaper, `max_calls`, an
//! observer nor a span sees it.

use std::{sync::Arc, time::SystemTime};

use sha2::{Digest, Sha256};

use crate::{
    background::clock::Tick,
    hold::Hold,
    kind::Kind,
    options::LockOptions,
    path::{LockPath, notes},
    store::{QueueEntry, Request, Store},
};

/// The longest path that a label spells out. ZooKeeper's tags allow 200 bytes for the whole label.
const LONGEST_PATH: usize = 180;

/// The number of hexadecimal digits that identify a holder.
const HOLDER_DIGITS: usize = 16;

/// Says that the holder of one path waits for another path.
#[derive(Clone)]
pub(super) struct Note {
    pub(super) held: LockPath,
    /// The time at which the note was written, by the store's clock.
    written: SystemTime,
    label: Label,
}

impl Note {
    /// Notes that the owner of `hold` waits for `wanted`. Dropping the result removes the note.
    pub(super) async fn write(store: &dyn Store, hold: &Hold, wanted: &LockPath) -> Option<Arc<Hold>> {
        let holder = holder_of(store, hold.path()).await?;
        // After a loss, the store may have shown the next holder.
        if hold.loss().is_some() {
            return None;
        }

        let request = Request {
            path: notes::of(hold.path()),
            options: LockOptions { kind: Kind::Read, timeout: None, wait: None, function: "" },
            wait_until: Tick::NEVER,
            overseer: None,
            label: Some(Label { holder, wanted: name_of(wanted) }.text().into()),
        };
        store.acquire(request).await.ok()
    }

    /// Returns the notes for `held` from the latest holder that has left any. An error counts as no notes.
    pub(super) async fn read(store: &dyn Store, held: &LockPath) -> Vec<Self> {
        let entries = store.inspect(&notes::of(held)).await.unwrap_or_default();
        let parse = |entry: QueueEntry| {
            Some(Self { held: held.clone(), written: entry.since?, label: Label::parse(&entry.function?)? })
        };

        let mut notes: Vec<_> = entries.into_iter().filter_map(parse).collect();
        let latest = notes.last().map(|note| note.label.holder.clone());
        notes.retain(|note| Some(&note.label.holder) == latest.as_ref());
        notes
    }

    /// Returns the path that the holder waits for. A long path is recognized only if it is among the `known` ones.
    pub(super) fn wanted<'a>(&self, mut known: impl Iterator<Item = &'a LockPath>) -> Option<LockPath> {
        let name = &self.label.wanted;
        LockPath::new(name).ok().or_else(|| known.find(|path| name_of(path) == *name).cloned())
    }

    /// Orders the notes of a cycle in the same way for every process.
    pub(super) fn is_later_than(&self, other: &Self) -> bool {
        (self.written, &self.held) > (other.written, &other.held)
    }

    /// Returns whether the note's author still holds the lock. A note outlasts its lock if the waiting future is no
    /// longer polled, or if a killed process has lost a transaction lock before its session.
    pub(super) async fn is_from_holder(&self, store: &dyn Store) -> bool {
        holder_of(store, &self.held).await.as_ref() == Some(&self.label.holder)
    }
}

/// The text of a note.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Label {
    /// The result of [`holder_of`] for the author's lock.
    holder: String,
    /// The result of [`name_of`] for the path that the author waits for.
    wanted: String,
}

impl Label {
    fn text(&self) -> String {
        format!("{} {}", self.holder, self.wanted)
    }

    fn parse(text: &str) -> Option<Self> {
        let (holder, wanted) = text.split_once(' ').filter(|(holder, _)| holder.len() == HOLDER_DIGITS)?;
        Some(Self { holder: holder.to_owned(), wanted: wanted.to_owned() })
    }
}

/// Returns a hash that tells the current holder of `path` from earlier and later ones, even with the same identity.
async fn holder_of(store: &dyn Store, path: &LockPath) -> Option<String> {
    let QueueEntry { name, identity, since, .. } = store.inspect(path).await.ok()?.into_iter().next()?;
    let micros = since.and_then(|since| since.duration_since(SystemTime::UNIX_EPOCH).ok());
    let facts = format!("{name} {} {}", micros.unwrap_or_default().as_micros(), identity.unwrap_or_default());
    Some(hex::encode(&Sha256::digest(facts)[..HOLDER_DIGITS / 2]))
}

/// Returns `path` itself, or its hash if the path does not fit into a label.
fn name_of(path: &LockPath) -> String {
    let path = path.as_str();
    if path.len() <= LONGEST_PATH { path.to_owned() } else { hex::encode(Sha256::digest(path)) }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn note(label: Label) -> Note {
        Note { held: LockPath::sample(), written: SystemTime::UNIX_EPOCH, label }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_label_fits_into_a_tag_and_leads_back_to_its_path(
            holder in "[0-9a-f]{16}",
            path in "(/[a-zä %]{1,59}){1,4}|/a{175,183}|/a{479}",
        ) {
            let path = LockPath::new(&path).unwrap();
            let label = Label { holder, wanted: name_of(&path) };
            prop_assert!(label.text().len() <= 200);
            prop_assert_eq!(Label::parse(&label.text()), Some(label.clone()));

            let note = note(label);
            let other = LockPath::sample();
            prop_assert_eq!(note.wanted([&other, &path].into_iter()), Some(path.clone()));
            let is_spelled_out = path.as_str().len() <= LONGEST_PATH;
            prop_assert_eq!(note.wanted([&other].into_iter()), is_spelled_out.then_some(path));
        }

        #[test]
        fn a_foreign_label_names_no_other_path_than_it_spells(text in "\\PC*|[0-9a-fä]{14,17} /?\\PC{0,9}") {
            if let Some(label) = Label::parse(&text) {
                prop_assert_eq!(&label.text(), &text);
                let wanted = note(label).wanted([&LockPath::sample()].into_iter());
                prop_assert!(wanted.is_none_or(|path| text.ends_with(path.as_str())));
            }
        }
    }
}
