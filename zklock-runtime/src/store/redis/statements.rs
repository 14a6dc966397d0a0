//! Assembles the two Lua scripts and the commands that run them.

use redis::Cmd;
use uuid::Uuid;

use super::address::Address;

/// The script that executes a batch.
pub(super) const BATCH: &str =
    concat!(include_str!("fast_path.lua"), include_str!("queue.lua"), include_str!("batch.lua"));

/// The script for all other operations.
pub(super) const ADMIN: &str = concat!(include_str!("queue.lua"), include_str!("admin.lua"));

/// The name of a key that is never written.
///
/// While a slot is being migrated, some of its keys are on the old node and some on the new one. A
/// script that ran then would fail at the first missing key, after it has changed others. A node
/// does not start a script on a migrating slot if a declared key is missing, so declaring this key
/// keeps all scripts out until the migration has finished.
pub(super) const ABSENT_KEY: &str = "absent";

/// The keys that every script declares. Declaring a key makes the server check this user's key
/// permissions before the script starts, and the scripts derive all other names from the first key.
pub(super) struct Keys(Vec<String>);

impl Keys {
    pub(super) fn of(address: &Address) -> Self {
        let absent = address.is_cluster().then(|| address.key(ABSENT_KEY));
        Self(std::iter::once(address.key("line")).chain(absent).collect())
    }

    /// Starts an `EVAL` or `EVALSHA` command, with the session id as the first argument.
    pub(super) fn script(&self, verb: &str, script: &str, session: Uuid) -> Cmd {
        let mut command = Cmd::with_capacity(16, 256);
        command
            .arg((verb, script, self.0.len(), &self.0))
            .arg(&*session.simple().encode_lower(&mut Uuid::encode_buffer()));
        command
    }
}
