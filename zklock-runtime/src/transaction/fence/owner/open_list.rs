//! Judges a chroot by the rows of a table whose list has no seal, as release 0.2 has left it.
//!
//! A row's key is its chroot followed by its path, and nothing marks the border. The row `/shop/orders/7` may therefore
//! come from the chroot `/shop`, or from a process without a chroot.

use super::{Claimant, list::bytes};
use crate::transaction::driver::{DialectName, statements::Statements};

/// The condition for a row that a holder has committed, and for an entry that no adoption has cleared.
pub(super) const IS_WRITTEN: &str = "length(writer) = 16";

impl Claimant {
    /// Returns whether the claimant's chroot is listed or has rows, or `None` if no chroot is.
    pub(super) async fn is_known_chroot<S: Statements>(
        &self,
        connection: &mut S,
        chroot: &str,
    ) -> Result<Option<bool>, S::Error> {
        // This question comes first, so that the later ones find whatever another instance of this chroot has just written.
        if !self.has_written(connection, "path > 'floor:owner:' AND path < 'floor:owner;'").await?
            && !self.has_rows(connection).await?
        {
            return Ok(None);
        }

        let ids = [self.ensemble, self.alias.unwrap_or(self.ensemble)];
        let [entry, alias_entry] = ids.map(|id| self.entry_key(id));
        if self.has_written(connection, &format!("path IN ('{entry}', '{alias_entry}')")).await? {
            return Ok(Some(true));
        }

        // The rows below a missing chroot, or below the parent of a listed one, may all belong to other chroots. Such a
        // claimant needs a row that also shares the first segment of its path.
        let nested = format!("({} OR {})", below(S::DIALECT, &entry), below(S::DIALECT, &alias_entry));
        let mut parent = chroot;
        if chroot.is_empty() || self.has_written(connection, &nested).await? {
            let slash = self.key.match_indices('/').find(|&(index, _)| index > chroot.len());
            parent = slash.map_or(&self.key, |(index, _)| &self.key[..index]);
        }

        let [id, alias] = ids.map(|id| bytes(S::DIALECT, &id.to_bytes()));
        let is_key = format!("path = {}", text(S::DIALECT, &self.key));
        let is_row = format!("({is_key} OR {}) AND ensemble IN ({id}, {alias})", below(S::DIALECT, parent));
        self.has_written(connection, &is_row).await.map(Some)
    }

    async fn has_written<S: Statements>(
        &self,
        connection: &mut S,
        condition: &str,
    ) -> Result<bool, S::Error> {
        Ok(self.find(connection, &["writer"], &format!("{condition} AND {IS_WRITTEN}")).await?.is_some())
    }
}

/// Returns the condition for the keys that continue `parent` with a slash. Keys are sorted by their bytes, and `0`
/// follows the slash, so the index answers it.
fn below(dialect: DialectName, parent: &str) -> String {
    let [first, end] = ['/', '0'].map(|last| text(dialect, &format!("{parent}{last}")));
    format!("path >= {first} AND path < {end}")
}

fn text(dialect: DialectName, text: &str) -> String {
    match dialect {
        DialectName::Postgres => format!("convert_from({}, 'UTF8')", bytes(dialect, text.as_bytes())),
        DialectName::MySql => bytes(dialect, text.as_bytes()),
        DialectName::Sqlite => format!("'{}'", text.replace('\'', "''")),
    }
}
