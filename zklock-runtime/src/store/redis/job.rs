//! Stores the records of jobs in the hash of the permits.

use redis::RedisResult;
use uuid::Uuid;

use super::{Redis, connection::Connection};
use crate::store::{
    job::{Change, parse},
    queue::jobs::JobServer,
};

impl JobServer for Redis {
    const MAY_FORGET: bool = true;

    async fn exchange(
        connection: &mut Connection,
        key: &str,
        change: Option<Change>,
    ) -> RedisResult<(Option<i64>, i64)> {
        let arguments = (key, change.map(|Change { from, to }| (from, to)));
        let (stored, seconds, micros): (Option<Vec<u8>>, i64, i64) =
            connection.run_script(include_str!("job.lua"), Uuid::nil(), arguments).await?;
        Ok((stored.as_deref().map(parse), seconds * 1000 + micros / 1000))
    }

    async fn connect_for_repair(&self) -> Option<Connection> {
        Connection::open(&self.address, self.lease).await.ok()
    }
}
