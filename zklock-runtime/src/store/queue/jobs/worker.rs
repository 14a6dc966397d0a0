//! The background task that sends the requests for records.
//!
//! The requests use a second connection, which the first of them opens, so a record that another
//! transaction has locked cannot delay a heartbeat. A server can refuse that connection while the
//! locks stay valid, because it is full or the password has expired. The requests then go through the
//! lock connection, or a job that has succeeded would count as interrupted.

use std::{sync::Arc, time::Duration};

use tokio::{sync::oneshot, time::timeout};

use super::{
    repair::Seen,
    requests::Receivers,
    server::{Exchange, JobServer, convert},
};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::outlined,
    error::{Cause, Error},
    observe::log,
    store::{
        job::{JobReply, JobRequest},
        queue::{
            server::{LockConnection, Purpose},
            session::{connect, connecting},
            shared::Shared,
        },
    },
};

/// The time limits of successive attempts. The first is short, because a firewall may have dropped
/// the idle connection silently.
const TIME_LIMITS: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(12));

/// How long the worker uses the lock connection before it tries again to open its own.
const FALLBACK_TIME: Duration = Duration::from_secs(30);

pub(crate) struct Worker<S: JobServer> {
    server: Arc<S>,
    shared: Arc<Shared>,
    session_timeout: Duration,
    /// The route of the last request, and the driver's count of reconnects when it was chosen.
    route: Option<(Route<S::Connection>, u64)>,
    connect_limits: Backoff,
    request_limits: Backoff,
}

enum Route<C> {
    Own(C),
    LockConnection { until: Tick },
}

impl<S: JobServer> Worker<S> {
    pub(crate) fn new(server: Arc<S>, shared: Arc<Shared>, session_timeout: Duration) -> Self {
        Self {
            server,
            shared,
            session_timeout,
            route: None,
            connect_limits: TIME_LIMITS,
            request_limits: TIME_LIMITS,
        }
    }

    /// Serves `attempts` until the sender of `stop` is dropped.
    pub(crate) async fn run(mut self, attempts: Receivers, stop: oneshot::Receiver<()>) {
        let seen = Seen::default();
        let server = self.server.clone();
        let shared = self.shared.clone();
        tokio::select! {
            () = self.serve(attempts, &seen) => {}
            () = seen.repair_after_disconnects(&*server, &shared), if S::MAY_FORGET => {}
            _ = stop => {}
        }

        if let Some((Route::Own(connection), _)) = self.route {
            connection.disconnect().await;
        }
    }

    async fn serve(&mut self, mut attempts: Receivers, seen: &Seen) {
        while let Some((request, reply)) = attempts.next().await {
            if !reply.is_closed() {
                let _ = reply.send(outlined(self.attempt(request, seen)).await);
            }
        }
    }

    /// Sends `request` once, and then restores the record if the server has forgotten it.
    async fn attempt(&mut self, mut request: JobRequest, seen: &Seen) -> Result<JobReply, Error> {
        if !S::MAY_FORGET {
            return self.send(&request).await;
        }

        seen.on_request(&request);
        let mut reply = self.send(&request).await?;
        while let Some(repair) = seen.repair(&request.path, reply) {
            log!(warn: path = %request.path, "the lock store has lost the record of this job, so zklock writes \
                back the last one that this process has seen; check whether the job has run twice");
            request.change = Some(repair);
            reply = self.send(&request).await?;
        }
        seen.on_reply(&request.path, reply);
        Ok(reply)
    }

    /// Makes one round trip. A connection is kept only after a success.
    async fn send(&mut self, request: &JobRequest) -> Result<JobReply, Error> {
        // After a failover, the old server may still reply. The driver notices that and reconnects,
        // and the records must follow the locks to the new server.
        let reconnects = self.shared.lock().reconnects;
        let kept = self.route.take().filter(|(route, chosen_at)| {
            *chosen_at == reconnects
                && !matches!(route, Route::LockConnection { until } if *until <= Tick::now())
        });
        let mut route = match kept {
            Some((route, _)) => route,
            None => self.connect().await?,
        };

        let limit = self.request_limits.next_pause();
        let result = match &mut route {
            Route::Own(connection) => {
                let exchange = Exchange::new(&request.path, request.change).send::<S>(connection);
                timeout(limit, exchange)
                    .await
                    .map(|result| result.map_err(|error| convert(error, &*self.server)))
            }
            Route::LockConnection { .. } => {
                timeout(limit, self.shared.send_job_request(request.clone())).await
            }
        };
        let result = result.map_err(|_| self.shared.unavailable(limit))?;
        self.request_limits = TIME_LIMITS;

        if result.is_ok() || matches!(route, Route::LockConnection { .. }) {
            self.route = Some((route, reconnects));
        }

        let reply = result?;
        self.shared.lock().last_job_reply = Tick::now();
        Ok(reply)
    }

    async fn connect(&mut self) -> Result<Route<S::Connection>, Error> {
        let limit = self.connect_limits.next_pause();
        let server = &*self.server;
        let attempt = async {
            let (mut connection, _) =
                connect(server, connecting(Purpose::Call, self.session_timeout)).await?;
            outlined(server.prepare(&mut connection)).await.map_err(|error| convert(error, server))?;
            Ok(connection)
        };
        let result = timeout(limit, attempt).await;
        if result.is_ok() {
            self.connect_limits = TIME_LIMITS;
        }

        let has_lock_connection = self.shared.lease().is_connected();
        match result.unwrap_or_else(|_| Err(self.shared.unavailable(limit))) {
            Ok(connection) => Ok(Route::Own(connection)),
            Err(error) if S::MAY_USE_LOCK_CONNECTION && has_lock_connection => {
                log!(info: %error, "cannot open a second connection for the records of jobs, so zklock uses \
                    the lock connection for now");
                Ok(Route::LockConnection { until: Tick::now() + FALLBACK_TIME })
            }
            // These settings have worked before, and the driver keeps reconnecting with them, because a certificate
            // may be renewed meanwhile. A job must wait too, or it would give up on storing its outcome.
            Err(error @ Error::Config { .. }) if !has_lock_connection => {
                Err(Error::unavailable(server.address(), Duration::ZERO, Cause::new(error)))
            }
            Err(error) => Err(error),
        }
    }
}
