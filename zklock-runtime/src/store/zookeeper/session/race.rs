//! Tries the servers in overlapping attempts, so that a silent server does not hold up the others.

use std::{
    collections::{HashMap, HashSet},
    ops::ControlFlow,
    time::Duration,
};

use tokio::{task::JoinSet, time::timeout};
use uuid::Uuid;
use zookeeper_client as zk;

use super::connection::Accepted;
use crate::{
    boxed::{boxed, outlined},
    error::Error,
    store::zookeeper::{config::Config, errors::is_caused_by},
};

/// The pause before the servers that have failed are tried again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns the first connection that a server accepts, or an error once every server has failed.
///
/// The servers are tried in random order, with `suspect` last. The next attempt starts when the
/// previous one has failed or has run for `head_start`. A slow attempt continues, and meanwhile the
/// names are resolved again and the other servers are retried.
pub(super) async fn first_to_accept<F>(
    config: &Config,
    suspect: Option<&str>,
    head_start: Duration,
    attempt: impl Fn(String) -> F,
) -> Result<Accepted, Error>
where
    F: Future<Output = Result<Accepted, Error>> + Send + 'static,
{
    let mut race = Race::default();
    loop {
        let mut servers = outlined(config.servers()).await;
        servers.sort_by_cached_key(|server| (Some(server.as_str()) == suspect, Uuid::new_v4()));

        for server in &servers {
            if race.failed.get(server).is_some_and(is_rejected_login) || !race.running.insert(server.clone())
            {
                continue;
            }

            let name = server.clone();
            let connecting = attempt(server.clone());
            race.attempts.spawn(boxed(async move { (name, connecting.await) }));

            let failure = race.run_until(|race| !race.running.contains(server));
            if let Ok(ControlFlow::Break(result)) = timeout(head_start, failure).await {
                return result;
            }
        }

        let failures = race.run_until(|race| servers.iter().all(|server| race.failed.contains_key(server)));
        match timeout(RETRY_PAUSE, failures).await {
            Ok(ControlFlow::Break(result)) => return result,
            Ok(ControlFlow::Continue(())) => {
                let clearest = race.failed.into_values().max_by_key(is_rejected_login);
                return Err(clearest.unwrap_or_else(|| config.unavailable(None)));
            }
            Err(_) => {}
        }
    }
}

#[derive(Default)]
struct Race {
    attempts: JoinSet<(String, Result<Accepted, Error>)>,
    /// The servers that have an attempt in `attempts`.
    running: HashSet<String>,
    /// The latest error of each server.
    failed: HashMap<String, Error>,
}

impl Race {
    /// Collects failed attempts until `is_done` returns true. Breaks with a connection, or with an
    /// error that no other server can cure. Cancel-safe.
    async fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> ControlFlow<Result<Accepted, Error>> {
        while !is_done(self) {
            // An attempt is cancelled only when the runtime shuts down.
            let Some(Ok((server, result))) = self.attempts.join_next().await else {
                return ControlFlow::Break(Err(Error::closed()));
            };
            self.running.remove(&server);
            match result {
                Err(error @ (Error::Unavailable { .. } | Error::Refused { .. }))
                    if !is_caused_by(&error, &zk::Error::SessionExpired) =>
                {
                    self.failed.insert(server, error);
                }
                result => return ControlFlow::Break(result),
            }
        }
        ControlFlow::Continue(())
    }
}

fn is_rejected_login(error: &Error) -> bool {
    matches!(error, Error::Refused { .. })
}
