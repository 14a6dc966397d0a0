//! Two instances of the service, and the means to send them requests and to follow those.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::{
    sync::SetOnce,
    task::{JoinHandle, spawn_local},
    time::{sleep, timeout},
};
use zklock::Locks;

use crate::{
    request::{Progress, Request, fresh},
    servers::Addresses,
    service::{self, Pools, Service},
    table::Spelling,
};

/// The deadline for each event. Only a call that is stuck should ever reach it.
const SOON: Duration = Duration::from_mins(1);

pub(crate) struct Site {
    pub(crate) instances: [Rc<dyn Service>; 2],
}

/// A request that runs in a task of its own, until it ends or this value is dropped.
pub(crate) struct Running {
    task: JoinHandle<Result<i64>>,
    progress: Rc<Progress>,
}

impl Site {
    /// Starts both instances at the same time.
    pub(crate) async fn open(addresses: &Addresses, pools: Pools) -> Result<Self> {
        let connect = || service::connect(addresses, pools);
        let instances = soon("the connections", async { tokio::try_join!(connect(), connect()) }).await??;
        Ok(Self { instances: instances.into() })
    }

    pub(crate) async fn close(self) -> Result<()> {
        let [one, other] = &self.instances;
        soon("the end of the instances", async { tokio::join!(one.close(), other.close()) }).await.map(drop)
    }

    /// Returns the `Locks` of the instance that serves the caller with the number `caller`.
    pub(crate) fn locks(&self, caller: usize) -> &Locks {
        self.instances[caller % 2].locks()
    }

    pub(crate) fn start(&self, caller: usize, spelling: Spelling, request: Request) -> Running {
        let (instance, progress) = (self.instances[caller % 2].clone(), request.progress.clone());
        Running { task: spawn_local(async move { instance.serve(spelling, &request).await }), progress }
    }

    pub(crate) async fn send(&self, caller: usize, spelling: Spelling, request: Request) -> Result<i64> {
        self.start(caller, spelling, request).result().await
    }

    /// Returns an order that has one entry, and whose path has a fence row.
    pub(crate) async fn known_order(&self) -> Result<i64> {
        let order = fresh();
        self.send(0, Spelling::Once, Request::new([order])).await.context("the setup failed")?;
        Ok(order)
    }

    /// Starts `request` on the first instance, and returns once it has paused after its first entry.
    pub(crate) async fn hold(&self, spelling: Spelling, request: Request) -> Result<Running> {
        let mut holder = self.start(0, spelling, request.pausing());
        holder.locked().await.context("the holder failed")?;
        Ok(holder)
    }

    /// Starts `request`, and returns once it has its position among the waiters for its first order.
    ///
    /// A call first tries to get a transaction lock, and only then joins the queue. The store may list the call in
    /// both states, so this function also waits for [`SETTLING`]. A call that waits for SQLite's writer may never be listed.
    pub(crate) async fn enqueue(
        &self,
        caller: usize,
        spelling: Spelling,
        request: Request,
    ) -> Result<Running> {
        const SETTLING: Duration = Duration::from_millis(400);
        const UNLISTED: Duration = Duration::from_secs(3);
        let (admin, path) = (self.locks(0).admin(), service::path(request.orders[0]));
        let contenders = async || {
            let page = admin.list(&path, None, 10).await?;
            anyhow::Ok(page.locks.iter().map(|lock| lock.holders.len() + lock.waiting).sum::<usize>())
        };
        let before = contenders().await?;
        let mut waiter = self.start(caller, spelling, request);
        waiter.asked().await?;
        let asked = Instant::now();
        sleep(SETTLING).await;
        while contenders().await? <= before && asked.elapsed() < UNLISTED {
            sleep(SETTLING / 2).await;
        }
        waiter.expect_waiting().await?;
        Ok(waiter)
    }

    pub(crate) async fn entries(&self, order: i64) -> Result<i64> {
        self.instances[0].number(service::count_entries(order)).await
    }

    pub(crate) async fn expect_entries(&self, order: i64, expected: i64) -> Result<()> {
        let found = self.entries(order).await?;
        ensure!(found == expected, "the order has {found} entries instead of {expected}");
        Ok(())
    }
}

impl Running {
    pub(crate) async fn asked(&mut self) -> Result<()> {
        Self::reach(&mut self.task, "the first locked call", &self.progress.asked).await
    }

    pub(crate) async fn locked(&mut self) -> Result<()> {
        Self::reach(&mut self.task, "the first lock", &self.progress.locked).await
    }

    async fn reach(task: &mut JoinHandle<Result<i64>>, what: &str, event: &SetOnce<()>) -> Result<()> {
        tokio::select! {
            biased;
            reached = soon(what, event.wait()) => reached.map(drop),
            result = task => result?.map(drop),
        }
    }

    /// Fails if the request has got its lock, or has ended.
    pub(crate) async fn expect_waiting(&mut self) -> Result<()> {
        ensure!(!self.progress.locked.initialized(), "a call got a path that another transaction has locked");
        if self.task.is_finished() {
            bail!("a call stopped waiting: {:?}", (&mut self.task).await?.map_err(|error| error.to_string()));
        }
        Ok(())
    }

    /// Lets the request continue if it has paused, and returns its result.
    pub(crate) async fn result(self) -> Result<i64> {
        soon("the end of a request", self.result_without_deadline()).await?
    }

    pub(crate) async fn result_without_deadline(mut self) -> Result<i64> {
        _ = self.progress.resumed.set(());
        (&mut self.task).await?
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> Result<T> {
    timeout(SOON, future).await.ok().with_context(|| format!("waited {SOON:?} in vain for {what}"))
}
