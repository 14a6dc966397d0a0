use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use sqlx::Pool;
use tokio::sync::Notify;
use uuid::Uuid;

use super::{
    database::{Database, Options, Reads},
    fence::Row,
};
use crate::{
    background::thread::Background,
    error::{Cause, Error},
    hold::{Hold, Stop},
    path::LockPath,
};

/// How long one try to end a transaction from outside may take.
const STOP: Duration = Duration::from_secs(5);
/// The same for a statement.
const CANCEL: Duration = Duration::from_millis(500);

/// What is known of a transaction to those who do not own its connection.
pub(crate) struct Running<DB: Database> {
    path: LockPath,
    background: Arc<Background>,
    pool: Pool<DB>,
    pub(crate) mark: DB::Mark,
    /// `None` without a fence.
    pub(crate) row: Option<Row>,
    /// The rows of the further paths that its call has locked.
    others: Vec<Row>,
    /// From where on it must not have read: a call that was handed it got a lock that is newer than its snapshot.
    pub(crate) behind: OnceLock<Reads>,
    end: Mutex<End>,
    ended: Notify,
}

#[derive(Default)]
struct End {
    /// It is over for certain.
    reached: bool,
    /// Somebody ends it from outside: its connection may be cut at any time from now on, even when the transaction
    /// comes to its end by itself first, so nobody else may get it.
    forced: bool,
}

impl<DB: Database> Running<DB> {
    /// `fence`: the name of the fence table, if there is to be a fence. `marked`: id and mark of a transaction that has begun.
    pub(crate) fn new(
        pool: &Pool<DB>,
        hold: &Arc<Hold>,
        background: &Arc<Background>,
        fence: Option<Arc<str>>,
        marked: Option<(Uuid, DB::Mark)>,
    ) -> Arc<Self> {
        let (writer, mark) = marked.unwrap_or_else(|| {
            let (writer, hold) = (Uuid::new_v4(), hold.clone());
            (writer, DB::mark(writer, Arc::new(move || hold.loss().is_none())))
        });
        let mut rows = fence
            .into_iter()
            .flat_map(|table| hold.parts().iter().map(move |part| Row::new(part, writer, table.clone())));
        Arc::new(Self {
            path: hold.path().clone(),
            background: background.clone(),
            pool: pool.clone(),
            mark,
            row: rows.next(),
            others: rows.collect(),
            behind: OnceLock::new(),
            end: Mutex::default(),
            ended: Notify::new(),
        })
    }

    /// The rows of all paths, in the order of the holds that its call has on them.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.row.iter().chain(&self.others)
    }

    pub(crate) fn pool(&self) -> &Pool<DB> {
        &self.pool
    }

    /// How to connect past the pool, which may be exhausted by what is to be stopped. As of now: a password may have changed since
    /// the transaction began.
    pub(crate) fn options(&self) -> Arc<Options<DB>> {
        self.pool.connect_options()
    }

    pub(crate) fn background(&self) -> &Arc<Background> {
        &self.background
    }

    /// The transaction is over for certain. Whether its connection can be given to somebody else.
    pub(crate) fn end(&self) -> bool {
        let forced = {
            let mut end = self.lock();
            end.reached = true;
            end.forced
        };
        self.ended.notify_waiters();
        !forced || DB::IN_PROCESS
    }

    async fn ended(&self) {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            // Registered before the look, else an end in between would be missed.
            ended.as_mut().enable();
            if self.lock().reached {
                return;
            }
            ended.await;
        }
    }

    /// Ends the statement that runs in it, on the engine's thread. Nobody else may get its connection afterwards.
    pub(crate) async fn cancel(self: &Arc<Self>) {
        {
            let mut end = self.lock();
            if end.reached {
                return;
            }
            end.forced = true;
        }
        let running = self.clone();
        let task = self.background.handle().spawn(async move {
            let options = running.options();
            let cancel = DB::cancel(&options, &running.mark);
            // Whether it has had an effect is seen on the connection.
            drop(tokio::time::timeout(CANCEL, cancel).await);
        });
        let _ = task.await;
    }

    /// Whether it is in the database that `options` lead to.
    pub(crate) fn is_in_the_place_of(&self, options: &Options<DB>) -> bool {
        let own = self.options();
        std::ptr::eq(&raw const *own, options) || DB::is_same_place(&own, options)
    }

    /// Ends the transaction from outside, on the engine's thread; the future only waits for it.
    pub(crate) fn stop(self: &Arc<Self>) -> impl Future<Output = Result<(), Error>> + Send + use<DB> {
        let task = {
            let mut end = self.lock();
            end.forced = !end.reached;
            end.forced.then(|| {
                DB::interrupt(&self.mark);
                let running = self.clone();
                self.background.handle().spawn(async move {
                    let options = running.options();
                    let stop = DB::stop(&options, &running.mark, running.row.as_ref());
                    match tokio::time::timeout(STOP, stop).await {
                        Ok(Ok(true)) => Ok(()),
                        Ok(Ok(false)) => Err(Cause::new("the transaction was not found on the server")),
                        Ok(Err(error)) => Err(Cause::new(error)),
                        Err(_) => Err(Cause::new("the transaction could not be ended in time")),
                    }
                })
            })
        };
        let running = self.clone();
        async move {
            let Some(task) = task else { return Ok(()) };
            let outcome = tokio::select! {
                outcome = task => outcome.unwrap_or_else(|error| Err(Cause::new(error))),
                // Its owner was quicker.
                () = running.ended() => Ok(()),
            };
            outcome.map_err(|source| {
                tracing::warn!(target: "zklock", path = %running.path, %source, "a transaction could not be ended from outside");
                Error::Database { path: running.path.clone(), source }
            })
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, End> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a hold gets to stop a transaction with.
pub(crate) struct Stopper<DB: Database>(pub(crate) Arc<Running<DB>>);

impl<DB: Database> Stop for Stopper<DB> {
    fn stop(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        Box::pin(self.0.stop())
    }
}
