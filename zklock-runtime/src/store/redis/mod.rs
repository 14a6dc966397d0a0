//! Stores locks in Redis or Valkey, as a server for the [queue engine](super::queue).
//!
//! `address` parses the URL, `connection` runs scripts and receives wakeups, and `statements`
//! assembles the scripts from the Lua files. `queue.lua` describes the keys.
//!
//! Every operation is one atomic script, which keeps tickets in order (G9). Tickets follow the
//! server's clock, so tokens keep increasing even after a loss of data (G2). A server that may have
//! lost data is not used until the leases of forgotten holders have run out (G1).

mod address;
mod link;
mod wire;

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};

use redis::{ConnectionInfo, ErrorKind, InfoDict, RedisError, RedisResult, Value, from_redis_value};
use uuid::Uuid;

pub(crate) use self::address::is_address;
use self::link::Link;
use super::{
    QueueEntry,
    queue::{
        Connect,
        server::{
            Amendment, Answer, Beat, Exchange, Failure, Join, Server, Session, Standing, Token, Turn,
            valid_for,
        },
    },
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    kind::Kind,
    path::LockPath,
    token::Ensemble,
};

/// All Redis servers share one ensemble id. Their tokens follow the clock, so they remain
/// comparable even after all data is lost.
const ENSEMBLE: Uuid = Uuid::from_bytes(*b"zklock: redis v1");

/// Returns the store for a Redis URL, or the reason why the URL is invalid.
pub(crate) fn at_address(url: &str, lease: Duration, connect_timeout: Duration) -> Result<Connect, String> {
    let address = address::parse(url)?;
    let connect_until = Tick::now() + connect_timeout;
    Ok(Connect::to(move |_| Redis { address, lease, connect_until, has_connected: AtomicBool::new(false) }))
}

#[derive(Debug)]
struct Redis {
    address: ConnectionInfo,
    lease: Duration,
    /// The deadline for the first connection.
    connect_until: Tick,
    has_connected: AtomicBool,
}

/// The result of `batch.lua`: the last ticket, the statuses, the entry ids and the heartbeats.
type Reply = (i64, Vec<(i64, i64, i64, String)>, Vec<i64>, Vec<(String, i64, u64)>);

impl Server for Redis {
    type Link = Link;
    type Error = RedisError;

    const IS_RELAYED: bool = true;

    fn address(&self) -> String {
        format!("Redis at {}", self.address.addr())
    }

    async fn connect(&self) -> Result<(Link, Ensemble), Error> {
        let mut link = Link::open(&self.address).await.map_err(|error| self.not_connected(error))?;
        let info = link.info().await.map_err(|error| self.not_connected(error))?;
        self.check(&info)?;
        self.settle(&mut link, &info).await?;
        self.has_connected.store(true, Ordering::Relaxed);
        Ok((link, Ensemble::new(ENSEMBLE)))
    }

    async fn open(&self, link: &mut Link, session: &Session) -> RedisResult<()> {
        link.listen(session.id).await?;
        link.errand(session.id, ("open", session.lease.as_millis().to_string(), &session.identity)).await
    }

    async fn exchange(&self, link: &mut Link, session: Uuid, exchange: &Exchange) -> RedisResult<Answer> {
        let Exchange { beat, leaves, joins, looks, census } = exchange;
        let reply = link.exchange(session, |command| {
            command.arg((beat.unwrap_or(0), census.is_some(), leaves.len(), joins.len())).arg(leaves);
            for Join { path, place, kind, function, once } in joins {
                command.arg((path.as_str(), place, kind.code(), once, function));
            }
            for look in looks {
                command.arg(look.place);
            }
        });
        let (last, told, places, beats): Reply = match reply.await? {
            Value::Nil => return Ok(Answer { is_over: true, ..Answer::default() }),
            Value::Int(last) => (last, Vec::new(), Vec::new(), Vec::new()),
            reply => from_redis_value(reply)?,
        };
        let is_told: HashSet<i64> = told.iter().map(|(place, ..)| *place).collect();
        let free =
            joins.iter().rev().zip((0..=last).rev()).filter(|(join, _)| !is_told.contains(&join.place));
        let mut standings: Vec<_> = free.map(|(join, ticket)| granted(join.place, ticket)).collect();
        standings.reverse();
        let beats = beats.into_iter().filter_map(|(session, number, lease)| {
            Some(Beat { session: session.parse().ok()?, number, lease: Duration::from_millis(lease) })
        });
        let told = told.into_iter().map(|(place, ticket, verdict, holder)| match verdict {
            0 => granted(place, ticket),
            1.. => Standing { place, ticket, turn: Turn::Behind { ahead: verdict, holder } },
            _ => {
                Standing { place, ticket, turn: Turn::Disagrees(u32::try_from(-verdict).unwrap_or(u32::MAX)) }
            }
        });
        standings.extend(told);
        Ok(Answer { is_over: false, standings, places, beats: beats.collect() })
    }

    async fn bury(&self, link: &mut Link, dead: &[Beat]) -> RedisResult<()> {
        for Beat { session, number, .. } in dead {
            link.errand::<()>(*session, ("bury", number)).await?;
        }
        Ok(())
    }

    async fn close(&self, link: &mut Link, session: Uuid) -> RedisResult<()> {
        link.errand(session, "close").await
    }

    async fn amend(&self, link: &mut Link, session: Uuid, amendment: &Amendment) -> RedisResult<()> {
        match amendment {
            Amendment::Downgrade { place } => link.errand(session, ("downgrade", place)).await,
            Amendment::Permits { path, permits } => {
                link.errand(session, ("permits", path.as_str(), permits)).await
            }
        }
    }

    #[cfg(feature = "sqlx")]
    async fn paths(&self, link: &mut Link) -> Option<Vec<String>> {
        link.errand(Uuid::nil(), "paths").await.ok()
    }

    async fn inspect(&self, link: &mut Link, path: &LockPath) -> RedisResult<Vec<(Kind, QueueEntry)>> {
        let members: Vec<(u64, i64, _, _)> = link.errand(Uuid::nil(), ("inspect", path.as_str())).await?;
        let entries = members.into_iter().map(|(ticket, kind, identity, function)| {
            let since = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(ticket));
            let name = format!("ticket {ticket}");
            (Kind::of_code(kind), QueueEntry { is_holder: false, identity, function, since, name })
        });
        Ok(entries.collect())
    }

    async fn woken(&self, link: &mut Link, _: bool) -> RedisResult<Option<Standing>> {
        let message = link.message().await?;
        Ok(message
            .split_once(' ')
            .and_then(|(place, ticket)| Some(granted(place.parse().ok()?, ticket.parse().ok()?))))
    }

    fn is_passing(error: &RedisError) -> bool {
        error.code() == Some("NOSCRIPT")
    }

    fn is_refusal(error: &RedisError) -> bool {
        error.kind() == ErrorKind::AuthenticationFailed
            || matches!(error.code(), Some("NOPERM" | "NOAUTH" | "WRONGPASS"))
    }
}

impl Failure for RedisError {
    fn is_answer(&self) -> bool {
        // These codes mean that the server is not a working primary. Treat them as connection
        // errors, because reconnecting may reach a new primary.
        self.code().is_some_and(|code| !["READONLY", "MASTERDOWN", "LOADING", "BUSY"].contains(&code))
    }
}

impl Redis {
    /// Rejects a server that cannot store locks or could lose them.
    fn check(&self, info: &InfoDict) -> Result<(), Error> {
        let field = |name| info.get::<String>(name).unwrap_or_default();
        let (policy, version) = (field("maxmemory_policy"), field("redis_version"));
        let major: u32 = version.split('.').next().and_then(|major| major.parse().ok()).unwrap_or(0);
        let reason = if field("role") != "master" {
            return Err(self.unavailable("it is a read-only replica, and locks need the primary"));
        } else if major < 7 {
            format!("it is version {version}; use Redis 7, Valkey or a newer one")
        } else if field("cluster_enabled") == "1" {
            "it is a node of a cluster; use a single primary".to_owned()
        } else if policy.starts_with("allkeys") && field("maxmemory") != "0" {
            format!(
                "`maxmemory-policy {policy}` evicts them while they are held; set `noeviction` or a `volatile-` policy"
            )
        } else {
            return Ok(());
        };
        Err(Error::Config { reason: format!("{} cannot keep locks: {reason}", self.address()) })
    }

    /// Waits until the server can safely grant locks. A server that was restarted, promoted or
    /// flushed may have forgotten holders whose leases are still valid, so those leases must run
    /// out first.
    async fn settle(&self, link: &mut Link, info: &InfoDict) -> Result<(), Error> {
        let is_first = !self.has_connected.load(Ordering::Relaxed);
        let was_promoted = info.get::<i64>("second_repl_offset").is_some_and(|offset| offset >= 0);
        // If the server has no zklock data, assume that nothing was lost since it started. That
        // does not hold after a promotion or if this process has seen data before. Subtract one
        // second, because Redis computes the uptime from whole-second timestamps.
        let uptime = info
            .get::<u64>("uptime_in_seconds")
            .filter(|_| is_first && !was_promoted)
            .unwrap_or(0)
            .saturating_sub(1);
        let run = info.get::<String>("run_id").unwrap_or_default();
        let mut assumed_age = uptime.saturating_mul(1000);
        // A reconnecting process may still hold locks, so it reports its session timeout for other
        // processes to wait out.
        let lease = if is_first { Duration::ZERO } else { self.lease }.as_millis().to_string();
        // Ask again after each wait, because a holder with a longer session timeout may have
        // reconnected in the meantime.
        loop {
            let settled = link.errand(Uuid::nil(), ("settle", &run, assumed_age, &lease)).await;
            let (age, longest): (u64, u64) = settled.map_err(|error| self.not_connected(error))?;
            let left = valid_for(self.lease.max(Duration::from_millis(longest)))
                .saturating_sub(Duration::from_millis(age));
            if left.is_zero() {
                return Ok(());
            }
            let reason = format!(
                "it was just started, promoted or flushed, and grants nothing for {left:.1?} more, until holders that it may \
                 have forgotten have given up"
            );
            if !is_first || left >= self.connect_until.remaining() {
                return Err(self.unavailable(reason));
            }
            tracing::info!(target: "zklock", "waiting for {}: {reason}", self.address());
            tokio::time::sleep(left).await;
            // The script has now written data. If that data is missing next time, the server was
            // just flushed.
            assumed_age = 0;
        }
    }

    fn not_connected(&self, error: RedisError) -> Error {
        if Self::is_refusal(&error) {
            Error::Refused { path: None, reason: error.to_string() }
        } else {
            self.unavailable(error)
        }
    }

    fn unavailable(&self, why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Unavailable { servers: self.address(), waited: Duration::ZERO, source: Some(Cause::new(why)) }
    }
}

/// Builds the status of a granted entry. Locks are granted in ticket order, so the ticket serves as
/// the token.
fn granted(place: i64, ticket: i64) -> Standing {
    let [high, low, ..] = ticket.to_be_bytes();
    let token = Token {
        run: u16::from_be_bytes([high, low]).into(),
        number: ticket.unsigned_abs() & ((1 << 48) - 1),
    };
    Standing { place, ticket, turn: Turn::Granted(token) }
}
