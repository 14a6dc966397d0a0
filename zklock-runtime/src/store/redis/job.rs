//! Stores the records of jobs in the hash of the permits.
//!
//! A crash of Redis loses every write since its last snapshot. A run therefore starts only on a server
//! that has an append-only file or a replica. All other writes are accepted, because storing the outcome
//! of a run or restoring a lost record can only prevent a repeat.

use redis::{RedisError, RedisResult};
use uuid::Uuid;

use super::{Redis, connection::Connection};
use crate::{
    error::Error,
    store::{
        job::{Change, JobOutcome, Record, parse},
        queue::jobs::{Exchange, JobServer, Stored},
    },
};

/// The error code of `job.lua` for a server that has neither an append-only file nor a replica.
const NO_COPY: &str = "NOCOPY";

/// The error code of `job.lua` for such a server whose replica may be about to reconnect.
pub(super) const REPLICA_AWAY: &str = "REPLICAAWAY";

impl JobServer for Redis {
    const MAY_FORGET: bool = true;

    async fn exchange(connection: &mut Connection, request: &Exchange) -> RedisResult<Stored> {
        let change = request.change.map(|Change { from, to }| (from, to, required_copy(connection, to)));
        let (stored, seconds, micros): (Option<Vec<u8>>, i64, i64) =
            connection.run_script(include_str!("job.lua"), Uuid::nil(), (&request.key, change)).await?;
        Ok((stored.as_deref().map(parse), seconds * 1000 + micros / 1000))
    }

    async fn connect_for_repair(&self) -> Option<Connection> {
        let mut connection = Connection::open(&self.address, self.lease).await.ok()?;
        connection.is_for_repair = true;
        Some(connection)
    }

    fn missing_setup(error: &RedisError) -> Option<Error> {
        (error.code() == Some(NO_COPY)).then(|| {
            Error::config(
                "this Redis server has neither `appendonly` nor a replica, so a crash would lose the record of \
                 a job, and the job would run twice. Run `CONFIG SET appendonly yes`, and then add \
                 `appendonly yes` to the server's configuration. On a hosted server, turn on AOF persistence \
                 or replication in the provider's settings",
            )
        })
    }
}

/// Returns the argument of `job.lua` that says which copy the server needs for a write of `record`.
fn required_copy(connection: &Connection, record: i64) -> &'static str {
    let is_start = Record::decode(record).is_some_and(|record| record.outcome == JobOutcome::Started);
    if !is_start || connection.is_for_repair {
        "none"
    } else if connection.follows_failovers() {
        // After a failover, the new primary has no replica until the old one returns. Jobs must go on.
        "recent"
    } else {
        "current"
    }
}
