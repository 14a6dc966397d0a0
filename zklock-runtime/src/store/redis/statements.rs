//! Assembles the two Lua scripts and the commands that run them.

use redis::Cmd;
use uuid::Uuid;

/// The script that executes a batch.
pub(super) const BATCH: &str =
    concat!(include_str!("fast_path.lua"), include_str!("queue.lua"), include_str!("batch.lua"));

/// The script for all other operations.
pub(super) const ADMIN: &str = concat!(include_str!("queue.lua"), include_str!("admin.lua"));

/// Starts an `EVAL` or `EVALSHA` command, with the session id as the first argument.
pub(super) fn script(verb: &str, script: &str, session: Uuid) -> Cmd {
    let mut command = Cmd::with_capacity(16, 256);
    // Declaring a key makes the server check this user's key permissions before the script starts.
    command
        .arg((verb, script, 1, "zklock:line"))
        .arg(&*session.simple().encode_lower(&mut Uuid::encode_buffer()));
    command
}
