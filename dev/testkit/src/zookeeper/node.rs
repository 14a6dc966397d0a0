/// A ZooKeeper node, as read by a session that is independent of the code under test.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Node {
    /// The data stored in the node.
    pub data: Vec<u8>,
    /// The id of the transaction that created the node.
    pub czxid: i64,
    /// The id of the transaction that last changed the node's data.
    pub mzxid: i64,
    /// The time at which the node was created, in milliseconds since 1970.
    pub ctime: i64,
    /// How many times the data has been changed since the node was created.
    pub version: i32,
    /// The id of the owning session, or 0 if the node is not ephemeral. ZooKeeper uses special
    /// values for containers and for nodes with a time to live.
    pub ephemeral_owner: i64,
    /// The number of children.
    pub children: i32,
}
