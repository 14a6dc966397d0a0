//! The `dialect::shortcut` on PostgreSQL, which sends BEGIN and the call of zklock's function in one message.
//!
//! The message cannot predict the transaction id, so the check before COMMIT reads it.
//! `tests/databases/postgres/shortcut.rs` tests this module.

use super::{ServerInfo, function::Literal};
use crate::transaction::dialect::shortcut::{MISS, Shortcut};

/// The result of the function in a usual transaction, which runs at READ COMMITTED and under the login's role.
#[derive(Clone, Debug)]
pub(super) struct Usual {
    /// The origin of such a transaction, without an id.
    pub(super) origin: ServerInfo,
    /// The values that [`Usual::assertion`] compares.
    result: String,
}

impl Usual {
    /// Returns a statement that fails unless `call`, whose alias is `result`, returns the usual values. The seventh
    /// value is the transaction id, and `array_to_string` skips the NULLs that stand for a token.
    pub(super) fn assertion(&self, call: &str) -> String {
        format!(
            "SELECT current_setting('{MISS}') FROM {call} \
             WHERE array_to_string(result[:6] || result[8:], ' ') IS DISTINCT FROM {}",
            Literal(&self.result)
        )
    }
}

/// Records the `values` that the function has returned for a transaction at `origin`.
pub(super) fn learn(shortcut: &Shortcut<Usual>, values: &[&str], origin: &ServerInfo) {
    let ["ready", _, _, "read committed", started, database, _, table, "none", "false"] = values else {
        return shortcut.pause();
    };

    let result = format!("ready read committed {started} {database} {table} none false");
    shortcut.expect(Usual { origin: ServerInfo { xid: None, ..origin.clone() }, result });
}
