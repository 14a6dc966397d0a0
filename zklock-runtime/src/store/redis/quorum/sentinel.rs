//! Asks a sentinel which server is the primary.

use std::{collections::HashMap, sync::atomic::Ordering};

use redis::{ConnectionAddr, RedisResult, Value, cmd, from_redis_value};

use crate::{
    error::Error,
    store::redis::{
        address::{Address, named_by},
        node::Node,
    },
};

/// Returns the primary of `master` and its configuration epoch.
pub(super) async fn ask(
    address: &Address,
    node: &mut Node,
    master: &str,
) -> Result<(ConnectionAddr, u64), Error> {
    let sentinel = &node.server.clone();
    let mut question = cmd("SENTINEL");
    question.arg(("GET-MASTER-ADDR-BY-NAME", master));

    match question.query_async::<Option<(String, u16)>>(&mut node.commands).await {
        Ok(Some((host, port))) => {
            // A failover between the two questions pairs the old server with the new epoch. That is
            // harmless, because the old server was still the primary at the first question.
            let epoch = read_epoch(address, node, master).await;
            let epoch = epoch.map_err(|error| address.not_connected(sentinel, error))?;
            Ok((named_by(sentinel, &host, port), epoch))
        }
        Ok(None) => Err(address.unfit(format_args!("the sentinel {sentinel} knows no master of that name"))),
        Err(error) if error.detail().is_some_and(|detail| detail.starts_with("unknown command")) => {
            Err(address
                .unfit(format_args!("{sentinel} is not a sentinel; sentinels usually listen on port 26379")))
        }
        Err(error) => Err(address.not_connected(sentinel, error)),
    }
}

/// Asks a sentinel for the configuration epoch of `master`. The reply has an address too, but the
/// sentinel that leads a failover updates that address only when the failover has ended.
///
/// Also records in `address` how many sentinels this one knows.
async fn read_epoch(address: &Address, sentinel: &mut Node, master: &str) -> RedisResult<u64> {
    let mut state: HashMap<String, Value> =
        cmd("SENTINEL").arg(("MASTER", master)).query_async(&mut sentinel.commands).await?;
    let others = state.remove("num-other-sentinels").and_then(|value| from_redis_value::<usize>(value).ok());

    address.known_sentinels.fetch_max(others.unwrap_or(0).saturating_add(1), Ordering::Relaxed);
    Ok(from_redis_value(state.remove("config-epoch").unwrap_or(Value::Nil))?)
}
