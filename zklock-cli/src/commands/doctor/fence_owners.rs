//! Interprets the list of a fence table's owners, whose rows docs/internals/formats.md describes.

use super::report::{Level, Report};
use crate::commands::adopt::NO_EXCLUSION;

/// The condition for the marker, the entries and the seals.
pub(super) const IS_LISTED: &str = "path LIKE 'floor:owner%' OR path LIKE 'floor:list:%'";

const CLOSE_THE_LIST: &str = "A chroot that is not listed gets `ForeignFence` unless it has fence rows, but 0.3 accepts \
    every chroot. Check the chroots of all services, because the list lacks instances of 0.2 and can lack others. Correct any wrong one, and run \
    `zklock adopt` with the same options as this command. Each further chroot of a separate service is refused until you run `zklock adopt --add` with its address.";

const COMPARE_CHROOTS: &str = "Transactions fail with `ForeignFence`. Correct the chroot in this address. If the locks \
    have moved to it for good, stop every process that uses another chroot, and run `zklock adopt` with the same \
    options as this command. For a separate service, run `zklock adopt --add`.";

/// The owners of a fence table. Ids and digests are in lower-case hexadecimal.
pub(super) struct Owners {
    /// The ids of the first owner's store, if the table has an owner. ZooKeeper can have two.
    marker: Vec<String>,
    /// The digest of the first owner's chroot, if the list is closed.
    seal: Option<String>,
    entries: Vec<Entry>,
}

struct Entry {
    store: String,
    chroot: String,
    /// Whether an operator has added this owner. Otherwise it has only written to the table.
    is_added: bool,
}

/// The lock store that `doctor` examines.
pub(super) struct Ours {
    pub(super) ids: Vec<String>,
    pub(super) chroot_name: String,
    /// Only ZooKeeper has this digest, even if its chroot is empty.
    pub(super) chroot_digest: Option<String>,
}

impl Owners {
    /// Reads the rows that meet [`IS_LISTED`], each with its `path`, `writer` and `attempt`.
    pub(super) fn parse(rows: &[Vec<String>]) -> Self {
        let find = |key: &str| rows.iter().find(|row| row[0] == key);
        let marker: Vec<_> =
            find("floor:owner").iter().flat_map(|row| &row[1..]).map(|id| id.to_lowercase()).collect();
        let seal = marker
            .first()
            .and_then(|first| find(&format!("floor:list:{first}")))
            .map(|row| row[2].to_lowercase());

        let entry = |row: &Vec<String>| {
            let (store, chroot) = row[0].strip_prefix("floor:owner:")?.split_at_checked(32)?;
            let is_valid = !row[1].is_empty() && marker.contains(&row[1].to_lowercase());
            is_valid.then(|| Entry {
                store: store.to_owned(),
                chroot: chroot.to_owned(),
                is_added: !row[2].is_empty(),
            })
        };
        let entries = rows.iter().filter_map(entry).collect();
        Self { marker, seal, entries }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.marker.is_empty()
    }

    /// Returns whether any owner has the store `id`.
    pub(super) fn has_store(&self, id: &str) -> bool {
        let added = self.entries.iter().filter(|entry| entry.is_added).map(|entry| &entry.store);
        self.marker.iter().chain(added).any(|store| store.eq_ignore_ascii_case(id))
    }

    pub(super) fn admit(&self, ours: &Ours) -> bool {
        let passes_seal =
            self.seal.is_none() || ours.chroot_digest.is_none() || self.seal == ours.chroot_digest;
        let is_ours =
            |entry: &Entry| entry.is_added && ours.has_id(&entry.store) && entry.chroot == ours.chroot_name;
        self.is_empty() || (self.begin_with(ours) && passes_seal) || self.entries.iter().any(is_ours)
    }

    pub(super) fn refuse_only_the_chroot(&self, ours: &Ours) -> bool {
        self.begin_with(ours) && !self.admit(ours)
    }

    pub(super) fn report_other_chroot(&self, report: &mut Report) {
        let message = format!("the fence table belongs to another chroot; it lists {}", self.describe());
        report.add(Level::Warning, "foreign-fence", message, COMPARE_CHROOTS);
    }

    /// Reports an open list, or one with added owners. `has_rows` says that our store has fenced a path.
    pub(super) fn report(&self, report: &mut Report, ours: &Ours, has_rows: bool) {
        let is_open = self.seal.is_none() && (self.begin_with(ours) || (self.is_empty() && has_rows));
        if is_open && ours.chroot_digest.is_some() {
            let message =
                format!("the fence table has an open list of chroots; it lists {}", self.describe());
            report.add(Level::Warning, "fence-owners", message, CLOSE_THE_LIST);
        } else if self.names().len() > 1 {
            let message = format!("the fence table lists {}", self.describe());
            report.add(Level::Note, "fence-owners", message, NO_EXCLUSION);
        }
    }

    /// Returns whether the first owner has our store.
    fn begin_with(&self, ours: &Ours) -> bool {
        self.marker.iter().any(|id| ours.has_id(id))
    }

    fn describe(&self) -> String {
        if self.entries.is_empty() { "no chroot".to_owned() } else { self.names().join(", ") }
    }

    /// Names the store and the chroot of each owner. A first owner without a chroot may have no entry.
    fn names(&self) -> Vec<String> {
        let has_entry = self.entries.iter().any(|entry| self.marker.contains(&entry.store));
        let first = self.marker.first().filter(|_| !has_entry).map(|store| format!("store {store}"));
        let others = self.entries.iter().map(|Entry { store, chroot, .. }| match chroot.as_str() {
            "" => format!("store {store} without a chroot"),
            chroot => format!("{chroot} in store {store}"),
        });
        first.into_iter().chain(others).collect()
    }
}

impl Ours {
    pub(super) fn has_id(&self, id: &str) -> bool {
        self.ids.iter().any(|ours| ours.eq_ignore_ascii_case(id))
    }
}
