//! Checks what a failover of Redis will need: sentinels or listed nodes that agree, and a replica that
//! this address can reach.

use std::{collections::HashMap, fmt::Display, time::Duration};

use redis::{
    FromRedisValue, InfoDict, RedisResult, Value, aio::MultiplexedConnection, cmd, from_redis_value,
};
use zklock::__private::RedisProbe;

use crate::commands::doctor::report::{Level, Report};

/// The time that one sentinel, node or replica gets to answer.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// The host and port of a server.
type Server = (String, u16);

pub(super) async fn check(report: &mut Report, probe: &mut RedisProbe, primary: &mut MultiplexedConnection) {
    if probe.listed.is_empty() {
        return;
    }

    let check = if probe.master.is_some() { "sentinels" } else { "nodes" };
    let dissenters = probe.dissenters().await;
    for dissenter in &dissenters {
        report.add(
            Level::Warning,
            check,
            format_args!("one of the listed {check} does not confirm the primary: {dissenter}"),
            "Locks need a majority, so the next failure can stop them. Repair that server, or correct the address.",
        );
    }
    if dissenters.is_empty() {
        report.add(
            Level::Ok,
            check,
            format_args!("listed {check} that confirm the primary: {}", probe.listed.len()),
            "",
        );
    }

    let mut listed = open_listed(probe).await;
    check_duplicates(report, check, probe, &mut listed).await;

    let replicas = if let Some(master) = &probe.master {
        check_unlisted_sentinels(report, master, probe.listed.len(), &mut listed).await;
        replicas_behind_sentinels(master, &mut listed, primary).await
    } else {
        if probe.listed.len() < 3 {
            let advice = "List three nodes or more. With fewer, a primary that is cut off from its cluster can keep \
                          its holders after a failover.";
            report.add(Level::Note, check, "the address lists fewer than three nodes", advice);
        }
        replicas_in_cluster(&probe.namespace, primary).await
    };

    if let Some(master) = &probe.master
        && replicas.as_ref().is_ok_and(|replicas| !replicas.is_empty())
    {
        check_quorum(report, master, probe, &mut listed).await;
    }

    match replicas {
        Ok(replicas) => check_replicas(report, probe, replicas).await,
        Err(error) => report.skipped("replicas", error),
    }
}

/// Connects to the listed servers that answer, and returns each connection with the server's index.
/// The other servers have been reported as dissenters.
async fn open_listed(probe: &mut RedisProbe) -> Vec<(usize, MultiplexedConnection)> {
    let mut opened = Vec::new();
    for index in 0..probe.listed.len() {
        opened.extend(in_time(probe.open_listed(index)).await.ok().map(|connection| (index, connection)));
    }
    opened
}

/// Reports a server that is listed under two names, and so has two votes. A server is skipped if the
/// user may not ask for its id.
async fn check_duplicates(
    report: &mut Report,
    check: &'static str,
    probe: &RedisProbe,
    listed: &mut [(usize, MultiplexedConnection)],
) {
    let mut ids = HashMap::new();
    for (index, connection) in listed {
        let command = if probe.master.is_some() { "SENTINEL" } else { "CLUSTER" };
        let Ok(id) = in_time(cmd(command).arg("MYID").query_async::<String>(connection)).await else {
            continue;
        };

        if let Some(first) = ids.insert(id, *index) {
            report.add(
                Level::Warning,
                check,
                format_args!("{} and {} are the same server", probe.listed[first], probe.listed[*index]),
                "List each server once. A server with two votes can give a lock two holders after a failover.",
            );
        }
    }
}

async fn check_unlisted_sentinels(
    report: &mut Report,
    master: &str,
    count: usize,
    listed: &mut [(usize, MultiplexedConnection)],
) {
    let mut known = 0;
    for (_, sentinel) in listed {
        let state = in_time(cmd("SENTINEL").arg(("MASTER", master)).query_async(sentinel)).await;
        let others = state.ok().and_then(|state| field::<usize>(&state, "num-other-sentinels"));
        known = known.max(others.map_or(0, |others| others.saturating_add(1)));
    }

    if known > count {
        report.add(
            Level::Warning,
            "sentinels",
            format_args!("the address lists {count} of {known} sentinels"),
            "List all of them, or a lock can have two holders after a failover. If the others were retired, run \
             `SENTINEL RESET` on each sentinel.",
        );
    }
}

/// Reports the sentinels that reach too few of the others to start a failover. They still name the primary,
/// so the other checks pass.
async fn check_quorum(
    report: &mut Report,
    master: &str,
    probe: &RedisProbe,
    listed: &mut [(usize, MultiplexedConnection)],
) {
    let mut isolated = Vec::new();
    let mut failure = None;
    for (index, sentinel) in &mut *listed {
        match in_time(cmd("SENTINEL").arg(("CKQUORUM", master)).exec_async(sentinel)).await {
            Ok(()) => {}
            Err(error) if error.contains("NOQUORUM") => isolated.push(probe.listed[*index].to_string()),
            Err(error) => failure = Some(error),
        }
    }

    if let Some(error) = failure {
        report.skipped("quorum", error);
    }

    if !isolated.is_empty() {
        // One sentinel that reaches the others is enough for a failover.
        let level = if isolated.len() == listed.len() { Level::Warning } else { Level::Note };
        report.add(
            level,
            "quorum",
            format_args!("these sentinels reach too few others to start a failover: {}", isolated.join(", ")),
            "Check the quorum, the network between the sentinels, and the login that they use with each other \
             (`sentinel-user` and `sentinel-pass`, or else `requirepass`).",
        );
    }
}

/// Returns the replicas under the addresses that the sentinels would announce. If the sentinels' user
/// may not list them, it returns those that are connected to the primary.
async fn replicas_behind_sentinels(
    master: &str,
    listed: &mut [(usize, MultiplexedConnection)],
    primary: &mut MultiplexedConnection,
) -> RedisResult<Vec<Server>> {
    let mut replicas = None;
    for (_, sentinel) in listed {
        let mut question = cmd("SENTINEL");
        question.arg(("REPLICAS", master));
        if let Ok(states) = in_time(question.query_async::<Vec<HashMap<String, Value>>>(sentinel)).await {
            let servers = states.iter().filter_map(|state| field(state, "ip").zip(field(state, "port")));
            replicas.get_or_insert_with(Vec::new).extend(servers);
        }
    }
    if let Some(replicas) = replicas {
        return Ok(replicas);
    }

    let info: InfoDict = cmd("INFO").arg("replication").query_async(primary).await?;
    // Each replica has a line such as `slave0:ip=10.0.0.2,port=6379,state=online`.
    let parse = |line: String| {
        let (host, rest) = line.strip_prefix("ip=")?.split_once(",port=")?;
        Some((host.to_owned(), rest.split(',').next()?.parse().ok()?))
    };
    Ok((0..).map_while(|index| info.get(&format!("slave{index}"))).filter_map(parse).collect())
}

/// Returns the replicas of zklock's slot under the addresses that redirects would use. An empty host
/// stands for the primary's host.
async fn replicas_in_cluster(
    namespace: &str,
    primary: &mut MultiplexedConnection,
) -> RedisResult<Vec<Server>> {
    let slot: i64 = cmd("CLUSTER").arg(("KEYSLOT", namespace)).query_async(primary).await?;
    let ranges: Vec<Vec<Value>> = cmd("CLUSTER").arg("SLOTS").query_async(primary).await?;

    let mut replicas = Vec::new();
    for range in ranges {
        let [Value::Int(first), Value::Int(last), _primary, nodes @ ..] = &range[..] else { continue };
        if !(*first..=*last).contains(&slot) {
            continue;
        }

        for node in nodes {
            if let Some([host, port, ..]) = node.as_sequence() {
                let host: Option<String> = from_redis_value(host.clone())?;
                replicas.push((host.unwrap_or_default(), from_redis_value(port.clone())?));
            }
        }
    }
    Ok(replicas)
}

async fn check_replicas(report: &mut Report, probe: &mut RedisProbe, mut replicas: Vec<Server>) {
    replicas.sort();
    replicas.dedup();
    if replicas.is_empty() {
        // A single server gets no note for this either, and scripts may expect every line to be `ok`.
        report.add(Level::Ok, "replicas", "the primary has no replica, so locks stop while it is down", "");
    }

    for (host, port) in replicas {
        match in_time(probe.open_replica(&host, port)).await {
            Ok(_) => report.add(Level::Ok, "replicas", format_args!("{host}:{port} can be reached"), ""),
            Err(error) => report.add(
                Level::Warning,
                "replicas",
                format_args!("the replica {host}:{port} cannot be used: {error}"),
                "Locks stop if this replica is promoted. It must accept the same login and TLS options as the primary.",
            ),
        }
    }
}

fn field<T: FromRedisValue>(state: &HashMap<String, Value>, name: &str) -> Option<T> {
    T::from_redis_value_ref(state.get(name)?).ok()
}

async fn in_time<T>(request: impl Future<Output = Result<T, impl Display>>) -> Result<T, String> {
    let result = tokio::time::timeout(TIME_LIMIT, request).await;
    result.map_err(|_| format!("no answer within {TIME_LIMIT:?}"))?.map_err(|error| error.to_string())
}
