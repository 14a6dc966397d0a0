//! Lists and breaks the locks in Redis. Listing uses only plain read commands, so it needs no right
//! to run scripts. `queue.lua` describes the members of the sorted set.

use std::time::{Duration, SystemTime};

use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, RedisError, RedisResult,
    aio::MultiplexedConnection as Connection, cmd,
};
use uuid::Uuid;

use super::{Redis, statements::script};
use crate::{
    error::{Cause, Error},
    store::{
        admin::LockEntry,
        queue::{
            admin::{AdminServer, CHUNK, Row},
            server::{Failure, Server},
        },
    },
};

const BREAK: &str = concat!(include_str!("queue.lua"), include_str!("break.lua"));

impl AdminServer for Redis {
    type Connection = Connection;
    type Error = RedisError;

    fn describe(&self) -> String {
        self.address()
    }

    async fn open(&self) -> Result<Connection, Error> {
        if matches!(self.address.addr(), ConnectionAddr::TcpTls { .. }) {
            // rustls can panic if no crypto provider is installed. This call does not replace a
            // provider that the application has installed.
            #[allow(deprecated, reason = "it is the provider that sqlx uses, and quick to build")]
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        let client = Client::open(self.address.clone()).map_err(|error| self.convert(error))?;
        // The caller limits the time of the whole request.
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        client
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .map_err(|error| self.convert(error))
    }

    async fn entries_after(connection: &mut Connection, path: &str, ticket: i64) -> RedisResult<Vec<Row>> {
        let mut start = format!("[{path}\u{1}{:016}", ticket + 1);
        loop {
            let mut range = cmd("ZRANGEBYLEX");
            range.arg(("zklock:line", &start, "+", "LIMIT", 0, CHUNK));
            let members: Vec<String> = range.query_async(connection).await?;
            let Some(last) = members.last() else { return Ok(Vec::new()) };
            start = format!("({last}");
            // The sorted set also has members that only count readers and permits. If this chunk
            // has nothing else, continue with the next chunk.
            let entries: Vec<_> = members.iter().filter_map(|member| Member::parse(member)).collect();
            if !entries.is_empty() {
                return complete(connection, &entries).await;
            }
        }
    }

    async fn remove(&self, connection: &mut Connection, holder: &LockEntry) -> Result<bool, Error> {
        let mut remove = script("EVAL", BREAK, Uuid::nil());
        remove.arg(&holder.owner);
        remove.query_async(connection).await.map_err(|error| self.convert(error))
    }

    fn convert(&self, error: RedisError) -> Error {
        if Self::is_refusal(&error) {
            Error::Refused { path: None, reason: error.to_string() }
        } else if error.is_server_reply() {
            Error::Backend { path: None, source: Cause::new(error) }
        } else {
            Error::Unavailable {
                servers: self.address(),
                waited: Duration::ZERO,
                source: Some(Cause::new(error)),
            }
        }
    }
}

/// One lock request, as its text in the sorted set and as the fields parsed from that text.
struct Member<'a> {
    text: &'a str,
    path: &'a str,
    ticket: i64,
    session: &'a str,
    kind: i64,
    function: &'a str,
}

impl<'a> Member<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (path, rest) = text.split_once('\u{1}')?;
        let mut fields = rest.splitn(5, ' ');
        let (ticket, session, kind) =
            (fields.next()?.parse().ok()?, fields.next()?, fields.next()?.parse().ok()?);
        Some(Self { text, path, ticket, session, kind, function: fields.nth(1)? })
    }
}

/// Looks up the identities and the stored numbers of permits for `members`.
async fn complete(connection: &mut Connection, members: &[Member<'_>]) -> RedisResult<Vec<Row>> {
    let (mut sessions, mut permits) = (cmd("HMGET"), cmd("HMGET"));
    sessions.arg("zklock:sessions");
    permits.arg("zklock:permits");
    for member in members {
        sessions.arg(member.session);
        permits.arg(member.path);
    }
    let sessions: Vec<Option<String>> = sessions.query_async(connection).await?;
    let permits: Vec<Option<i64>> = permits.query_async(connection).await?;
    let rows = members.iter().zip(sessions).zip(permits).map(|((member, session), stored)| {
        let kind = stored.filter(|_| member.kind > 0).unwrap_or(member.kind);
        let mut row = Row::new(member.path.to_owned(), member.ticket, member.text.to_owned(), kind);
        row.entry.identity = session.and_then(|session| Some(session.split_once(' ')?.1.to_owned()));
        row.entry.function = Some(member.function.to_owned());
        // The ticket, which orders the queue, is the server's time of the request in microseconds.
        row.entry.since =
            SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(member.ticket.unsigned_abs()));
        row
    });
    Ok(rows.collect())
}
