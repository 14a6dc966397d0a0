//! The checks for Redis and Valkey.

mod failover;

use std::{collections::BTreeMap, time::Duration};

use redis::{InfoDict, RedisResult, aio::MultiplexedConnection, cmd};
use zklock::__private::RedisProbe;

use super::report::{Level, Report, Session};

/// A script that returns the commands which zklock needs and the current user may not run. It runs
/// none of them. Its argument is the text with which all key names start.
const LACKING_RIGHTS: &str = "
    local lacking, key = {}, ARGV[1]
    for _, command in ipairs({
      { 'ZADD', key .. 'line', '0', 'x' }, { 'ZREM', key .. 'line', 'x' }, { 'HSET', key .. 'server', 'x', 'x' },
      { 'HDEL', key .. 'sessions', 'x' }, { 'PUBLISH', key .. 'x', '' }, { 'SUBSCRIBE', key .. 'x' }, { 'TIME' },
    }) do
      if not redis.acl_check_cmd(unpack(command)) then lacking[#lacking + 1] = command[1] end
    end
    return lacking";

pub(super) async fn check(report: &mut Report, url: &str) {
    let (mut probe, mut connection) = match RedisProbe::connect(url).await {
        Ok(connected) => connected,
        Err(error) => return report.unreachable(error),
    };

    failover::check(report, &mut probe, &mut connection).await;
    let namespace = probe.namespace.clone();
    let database = probe.database;
    let grant_them = format!(
        "If the service logs in as this user, grant it `~{namespace}* &{namespace}* +@hash +@sortedset +@pubsub \
         +@scripting +@connection +info +time`."
    );

    let info = cmd("INFO").query_async::<InfoDict>(&mut connection).await;
    match &info {
        Ok(info) => check_server(report, info),
        Err(error) => report.skipped("version", error),
    }
    if let Ok(info) = &info
        && let Err(error) = check_persistence(report, &mut connection, &namespace, info).await
    {
        report.skipped("persistence", error);
    }

    match cmd("EVAL").arg((LACKING_RIGHTS, 0, &namespace)).query_async::<Vec<String>>(&mut connection).await {
        Ok(lacking) if lacking.is_empty() => {}
        Ok(lacking) => {
            report.add(
                Level::Warning,
                "rights",
                format_args!("this user may not run {}", lacking.join(", ")),
                &grant_them,
            );
        }
        Err(error) if error.code() == Some("NOPERM") => {
            report.add(Level::Note, "rights", "this user cannot take locks", &grant_them);
        }
        Err(error) => report.skipped("rights", error),
    }

    if let Ok(sessions) = sessions(&mut connection, &namespace).await
        && sessions.windows(2).any(|pair| pair[0].timeout != pair[1].timeout)
    {
        report.add(
            Level::Warning,
            "session-timeouts",
            "the processes use different values of `session_timeout`",
            "After a restart or failover of the server, a lock can have two holders. Use one value everywhere.",
        );
    }

    report.watch_sessions(async || sessions(&mut connection, &namespace).await).await;
    if let Err(error) =
        check_databases(report, &mut connection, &namespace, database, info.ok().as_ref()).await
    {
        report.skipped("second-tables", error);
    }
}

fn check_server(report: &mut Report, info: &InfoDict) {
    let field = |name| info.get::<String>(name).unwrap_or_default();
    let number = |name| info.get::<u64>(name).unwrap_or_default();

    let version = field("redis_version");
    let name = info
        .get::<String>("valkey_version")
        .map_or(format!("Redis {version}"), |version| format!("Valkey {version}"));
    report.add(Level::Ok, "version", name, "");
    if super::major_and_minor(&version).is_some_and(|version| version < (7, 0)) {
        report.add(
            Level::Error,
            "version",
            "zklock needs Redis 7 or newer, or Valkey",
            "Upgrade the server.",
        );
    }

    if field("role") != "master" {
        report.add(Level::Error, "replica", "the server is a replica", "Use the address of the primary.");
    }

    let policy = field("maxmemory_policy");
    let limit = number("maxmemory");
    if policy.starts_with("allkeys") {
        report.add(
            if limit == 0 { Level::Note } else { Level::Error },
            "eviction",
            format_args!("maxmemory-policy is {policy}"),
            "With a `maxmemory`, this policy evicts locks while they are held. Set `noeviction` or a `volatile-` policy.",
        );
    }

    if limit > 0 && number("used_memory") > limit / 10 * 9 {
        let advice = "No new lock is granted once the memory is full. Delete data, or raise `maxmemory`.";
        report.add(Level::Warning, "memory", "more than 90 % of maxmemory is in use", advice);
    }
}

/// Reports a server without `appendonly` that has job records. Locks need no persistence.
async fn check_persistence(
    report: &mut Report,
    connection: &mut MultiplexedConnection,
    namespace: &str,
    info: &InfoDict,
) -> RedisResult<()> {
    if info.get::<u8>("aof_enabled") != Some(0) {
        return Ok(());
    }

    let mut cursor = 0_u64;
    loop {
        let mut scan = cmd("HSCAN");
        scan.arg((format!("{namespace}permits"), cursor, "MATCH", "job:*", "COUNT", 1000));
        let (next, records): (u64, Vec<redis::Value>) = scan.query_async(connection).await?;

        if !records.is_empty() {
            let (level, consequence) = if info.get::<u32>("connected_slaves") == Some(0) {
                (Level::Error, "Without a replica, jobs are refused.")
            } else {
                (Level::Note, "A job can run twice if the server restarts before a replica has taken over.")
            };
            let advice = format!(
                "{consequence} Run `CONFIG SET appendonly yes`, and then add that setting to the server's \
                 configuration."
            );
            report.add(
                level,
                "persistence",
                "the server has records of jobs, but `appendonly` is off",
                &advice,
            );
        }

        if !records.is_empty() || next == 0 {
            return Ok(());
        }
        cursor = next;
    }
}

/// Looks for zklock's keys in every database that has keys. The connection is left in another
/// database.
async fn check_databases(
    report: &mut Report,
    connection: &mut MultiplexedConnection,
    namespace: &str,
    own: i64,
    info: Option<&InfoDict>,
) -> RedisResult<()> {
    let mut exists = cmd("HLEN");
    exists.arg(format!("{namespace}server"));
    if exists.query_async::<u64>(connection).await? == 0 {
        let advice = "Check that the address names the service's server, database number and prefix.";
        report.add(Level::Warning, "tables", format_args!("database {own} has no zklock keys"), advice);
    }

    let names = info.into_iter().flat_map(|info| info.keys());
    let mut others: Vec<i64> = names.filter_map(|name| name.strip_prefix("db")?.parse().ok()).collect();
    others.sort_unstable();
    for other in others.into_iter().filter(|other| *other != own) {
        cmd("SELECT").arg(other).exec_async(connection).await?;
        if exists.query_async::<u64>(connection).await? > 0 {
            report.add(
                Level::Note,
                "second-tables",
                format_args!("database {other} has zklock keys too"),
                "Each database has separate locks. Services that write the same data must use the same number.",
            );
        }
    }
    Ok(())
}

async fn sessions(connection: &mut MultiplexedConnection, namespace: &str) -> RedisResult<Vec<Session>> {
    let sessions: BTreeMap<String, String> =
        cmd("HGETALL").arg(format!("{namespace}sessions")).query_async(connection).await?;
    let server: BTreeMap<String, String> =
        cmd("HGETALL").arg(format!("{namespace}server")).query_async(connection).await?;
    let session = |(id, value): (String, String)| {
        let (timeout, identity) = value.split_once(' ')?;
        let heartbeat = server.get(&format!("beat:{id}")).cloned().unwrap_or_default();
        Some(Session {
            id,
            identity: identity.to_owned(),
            heartbeat,
            timeout: Duration::from_millis(timeout.parse().ok()?),
        })
    };
    Ok(sessions.into_iter().filter_map(session).collect())
}
