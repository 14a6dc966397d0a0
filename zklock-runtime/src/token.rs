//! Fencing tokens, and the id of the lock store that issued them.

use std::fmt;

use uuid::Uuid;

/// A number that increases with every grant of a path. Pass it to the resource that the lock
/// protects.
///
/// If the resource remembers the highest token that it has seen for a path and rejects lower ones,
/// a former holder cannot write to it, however long that holder was paused. zklock's own
/// transactions check the token in this way. For other systems, send [`to_bytes`](Self::to_bytes)
/// or the `Display` form. Both sort in the same order as the tokens.
///
/// Tokens are comparable only if they come from the same [`ensemble`](Self::ensemble), so the resource
/// should store that id beside the token, and reject writes with another id.
///
/// - A database stores the token as `bytea`, `binary(14)` or `char(28)`, and compares it in the UPDATE.
/// - An HTTP service receives both values as headers, and responds with 412 to a lower token.
/// - A message carries both values, and its consumer checks them when it writes.
/// - For an object store, read both values from the object's metadata, give up if they are newer or foreign, and
///   write yours with `If-Match`. If that write is rejected, start again.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use zklock::Locks;
///
/// let locks = Locks::memory();
/// let first = locks.mutex("/orders/42").acquire().await?;
/// let earlier = first.fencing_token();
/// first.release().await?;
/// let second = locks.mutex("/orders/42").acquire().await?;
/// assert!(second.fencing_token() > earlier);
/// assert!(second.fencing_token().to_string() > earlier.to_string());
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken {
    /// The store's sequence number for the grant. On ZooKeeper, this is the id of the transaction
    /// (zxid) that created the holder's node.
    sequence: u64,
    /// Orders grants that have the same `sequence`. One ZooKeeper transaction can create the nodes
    /// of several waiters.
    index: u16,
    /// How many times the lock has been handed from task to task within the process since the store
    /// granted it.
    handover: u32,
    // The derived `Ord` compares fields in order, so the ensemble must stay last.
    ensemble: Ensemble,
}

impl FencingToken {
    /// The number of bytes that [`to_bytes`](Self::to_bytes) returns.
    pub const LENGTH: usize = 14;

    pub(crate) fn new(ensemble: Ensemble, sequence: u64, index: u16, handover: u32) -> Self {
        Self { sequence, index, handover, ensemble }
    }

    /// Returns the token as big-endian bytes, which sort in the same order as the tokens.
    pub fn to_bytes(self) -> [u8; Self::LENGTH] {
        let mut bytes = [0; Self::LENGTH];
        bytes[..8].copy_from_slice(&self.sequence.to_be_bytes());
        bytes[8..10].copy_from_slice(&self.index.to_be_bytes());
        bytes[10..].copy_from_slice(&self.handover.to_be_bytes());
        bytes
    }

    /// Returns the id of the lock store that issued this token. Only tokens from the same ensemble
    /// are comparable.
    pub fn ensemble(self) -> Ensemble {
        self.ensemble
    }
}

/// Formats the token as 28 hexadecimal digits, which sort in the same order as the tokens.
impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:04x}{:08x}", self.sequence, self.index, self.handover)
    }
}

/// The id of the lock store that issued a fencing token: a ZooKeeper ensemble, a database or a
/// Redis server. Tokens from different ensembles cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ensemble(Uuid);

impl Ensemble {
    /// The ensemble of in-memory locks. Every in-memory store derives its tokens from the wall
    /// clock, so they all count as one ensemble.
    pub const MEMORY: Self = Self(Uuid::nil());

    pub(crate) fn new(id: Uuid) -> Self {
        Self(id)
    }

    /// Returns the id as the 16 bytes of a UUID.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }
}

impl fmt::Display for Ensemble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::MEMORY { f.write_str("memory") } else { self.0.fmt(f) }
    }
}
