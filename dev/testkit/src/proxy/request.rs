/// Selects the requests that a rule of a [`Proxy`](super::Proxy) applies to.
///
/// For ZooKeeper, convert an [`Op`] into a `Request`. For a database, convert a string: it matches
/// every statement that contains the string, ignoring case, whether the statement is sent as text
/// or was prepared earlier.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Every request except ZooKeeper's pings and the connection handshake.
    Any,
    /// ZooKeeper requests of one kind.
    Op(Op),
    /// SQL statements that contain this text, ignoring case.
    Sql(String),
    /// A COMMIT statement, unless the same message also begins a transaction. The string `"COMMIT"`
    /// would match such a message too, as well as `READ COMMITTED`. The COMMITs of a pool's first
    /// check of the fence table's owner do not match either.
    ///
    /// On MySQL, this also matches the background sweep that a `once` call with `keep` starts.
    Commit,
    /// A ROLLBACK statement, including a rollback to a savepoint, unless the same message also
    /// begins a transaction.
    Rollback,
}

impl From<Op> for Request {
    fn from(op: Op) -> Self {
        Self::Op(op)
    }
}

impl From<&str> for Request {
    fn from(text: &str) -> Self {
        Self::Sql(text.to_owned())
    }
}

impl Request {
    pub(crate) fn matches_request(&self, seen: &Seen<'_>) -> bool {
        match (self, seen) {
            (Self::Any, Seen::Op(op)) => !matches!(op, Op::Ping | Op::Connect),
            (Self::Any, Seen::Sql(_)) => true,
            (Self::Op(wanted), Seen::Op(op)) => wanted == op,
            (Self::Sql(wanted), Seen::Sql(text)) => contains(text, wanted),
            (Self::Commit, Seen::Sql(text)) => ends_by(text, "COMMIT") && !contains(text, "sql_big_selects"),
            (Self::Rollback, Seen::Sql(text)) => ends_by(text, "ROLLBACK"),
            _ => false,
        }
    }
}

/// A request that the proxy has parsed from the client's traffic.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Seen<'a> {
    Op(Op),
    Sql(&'a [u8]),
}

/// Returns `true` if a statement in `message` starts with `word` and none begins a transaction.
fn ends_by(message: &[u8], word: &str) -> bool {
    let has = |word: &str| {
        let mut starts = message
            .split(|byte| matches!(byte, b';' | 0))
            .filter_map(|text| text.trim_ascii().get(..word.len()));
        starts.any(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    has(word) && !has("BEGIN") && !has("START TRANSACTION")
}

fn contains(text: &[u8], wanted: &str) -> bool {
    wanted.is_empty() || text.windows(wanted.len()).any(|part| part.eq_ignore_ascii_case(wanted.as_bytes()))
}

/// A kind of request in ZooKeeper's protocol.
///
/// The protocol has two forms each of `create` and `getChildren`, which differ only in their
/// replies. Both forms map to the same variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Op {
    /// The first message on a connection, which creates a session or resumes an existing one.
    Connect,
    /// Creates a persistent or ephemeral node.
    Create,
    /// Creates a container.
    CreateContainer,
    /// Creates a node with a time to live.
    CreateTtl,
    /// Deletes a node.
    Delete,
    /// Checks whether a node exists, and optionally sets a watch.
    Exists,
    /// Reads a node's data, and optionally sets a watch.
    GetData,
    /// Writes a node's data.
    SetData,
    /// Lists a node's children, and optionally sets a watch.
    GetChildren,
    /// Makes the server catch up with the leader.
    Sync,
    /// Checks a node's version, and does nothing else.
    Check,
    /// Runs several operations atomically.
    Multi,
    /// Keeps the session alive.
    Ping,
    /// Restores the client's watches on a new connection.
    SetWatches,
    /// Sets a persistent watch.
    AddWatch,
    /// Removes watches.
    RemoveWatches,
    /// Adds credentials.
    Auth,
    /// Ends the session.
    CloseSession,
    /// Any other request, identified by its number in `ZooDefs.OpCode`.
    Other(i32),
}

impl Op {
    pub(crate) fn from_code(code: i32) -> Self {
        match code {
            1 | 15 => Self::Create,
            2 => Self::Delete,
            3 => Self::Exists,
            4 => Self::GetData,
            5 => Self::SetData,
            8 | 12 => Self::GetChildren,
            9 => Self::Sync,
            11 => Self::Ping,
            13 => Self::Check,
            14 => Self::Multi,
            18 => Self::RemoveWatches,
            19 => Self::CreateContainer,
            21 => Self::CreateTtl,
            100 => Self::Auth,
            101 | 105 => Self::SetWatches,
            106 => Self::AddWatch,
            -11 => Self::CloseSession,
            other => Self::Other(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_found_in_any_case() {
        let commit = Request::from("commit");
        assert!(commit.matches_request(&Seen::Sql(b"RELEASE SAVEPOINT s; COMMIT")));
        assert!(!commit.matches_request(&Seen::Sql(b"ROLLBACK")));
        assert!(!commit.matches_request(&Seen::Op(Op::Create)));
    }

    #[test]
    fn any_leaves_out_what_comes_by_itself() {
        assert!(Request::Any.matches_request(&Seen::Op(Op::Sync)));
        assert!(!Request::Any.matches_request(&Seen::Op(Op::Ping)));
    }
}
