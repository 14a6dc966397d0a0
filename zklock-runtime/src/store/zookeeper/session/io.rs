//! The thread on which the client library runs.

use std::{
    future::poll_fn,
    sync::{Arc, Weak},
    task::{Poll, ready},
    thread,
};

use async_executor::Executor;
use tokio::{runtime::Handle, sync::oneshot};

use crate::{boxed::BoxFuture, error::Error, sync::Mutex};

/// The I/O thread, which runs all communication with the servers.
///
/// The ZooKeeper client polls its sockets through `async-io`. This thread runs an `async-io`
/// executor, so it handles a reply itself and then wakes the caller. On a Tokio runtime, each reply
/// would have to wake one more thread.
///
/// Running the client on the caller's thread would save another wakeup. But if that thread were
/// descheduled, the whole session would stall, including its heartbeats, and could lose its locks.
///
/// The task of each call runs here too, so a burst of calls delays the heartbeats until each of
/// those tasks has been polled.
pub(crate) struct Io {
    pub(crate) tasks: Tasks,
    /// Dropping this sender stops the thread.
    stop: oneshot::Sender<()>,
    /// The thread drops the sender of this channel just before it exits.
    running: oneshot::Receiver<()>,
}

/// Spawns tasks on the I/O thread. This handle does not keep the executor alive, so the tasks
/// themselves may own one.
#[derive(Clone)]
pub(crate) struct Tasks {
    executor: Weak<Executor<'static>>,
    /// The tokio runtime that provides timers to the tasks.
    background: Handle,
}

impl Io {
    pub(crate) fn start(background: &Handle) -> Result<Self, Error> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (alive, running) = oneshot::channel();
        let executor = Arc::new(Executor::new());
        let tasks = Tasks { executor: Arc::downgrade(&executor), background: background.clone() };
        let started = thread::Builder::new().name("zklock-io".into()).spawn(move || {
            // Run until `stop` is dropped. Unfinished tasks are dropped with the executor. A panic
            // in a task does not propagate to this thread.
            let _ = async_io::block_on(executor.run(stopped));
            drop(executor);
            drop(alive);
        });
        started.map_err(|error| Error::config(format!("cannot start a thread: {error}")))?;
        Ok(Self { tasks, stop, running })
    }

    /// Stops the thread and waits until it has dropped all its tasks.
    pub(crate) async fn end(self) {
        let Self { stop, running, .. } = self;
        drop(stop);
        // No value is ever sent. This returns when the sender is dropped.
        let _ = running.await;
    }
}

impl Tasks {
    /// Spawns `task` on the I/O thread, or drops it if the thread has stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detach(self.with_timers(Box::pin(task)));
    }

    /// Runs `task` on the I/O thread and returns its output, or `None` if the thread has stopped or
    /// `task` panics. Dropping the future drops `task`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, is_done) = oneshot::channel();
        // Use a channel, because awaiting the task handle would propagate the task's panic.
        let _task = self.executor.upgrade()?.spawn(self.with_timers(Box::pin(async move {
            let _ = done.send(task.await);
        })));
        is_done.await.ok()
    }

    /// Runs `write` on the I/O thread to completion, even if the caller is cancelled. In that case the
    /// result is dropped, which deletes any ZooKeeper nodes that the result owns.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        write: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let (answer, answered) = oneshot::channel();
        self.spawn(async move { drop(answer.send(write.await)) });
        answered.await.map_err(|_| Error::closed())
    }

    /// Like [`Self::run`], for the client library's connect future. Also returns the task that
    /// the library wanted to spawn for the connection, which has not started.
    pub(crate) async fn connect<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<(T, Option<BoxFuture<'static, ()>>)> {
        let spawner = Spawner::default();
        let mut task = Box::pin(task);
        let spawning = poll_fn(move |context| {
            let _scope = spawns_core::enter(&spawner);
            let output = ready!(task.as_mut().poll(context));
            let connection_task = spawner.task.lock().take();
            Poll::Ready((output, connection_task))
        });
        self.run(spawning).await
    }

    /// Spawns a task that uses no tokio timers.
    pub(crate) fn detach(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(executor) = self.executor.upgrade() {
            executor.spawn(task).detach();
        }
    }

    fn with_timers(&self, mut task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        let background = self.background.clone();
        poll_fn(move |context| {
            let _here = background.enter();
            task.as_mut().poll(context)
        })
    }
}

/// The spawner that we give to the client library. It keeps the library's only task for us.
///
/// In zookeeper-client 0.11.3, `Connector::connect_internally` spawns that task through
/// `asyncs::spawn`, in the poll that returns the client. If it did not, every connection would
/// fail.
#[derive(Default)]
struct Spawner {
    task: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl spawns_core::Spawn for Spawner {
    fn spawn(&self, task: spawns_core::Task) {
        *self.task.lock() = Some(Box::into_pin(task.future));
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn a_panicking_task_does_not_stop_other_tasks() {
        let io = Io::start(&Handle::current()).unwrap();
        let (go, gone) = oneshot::channel::<()>();
        let (done, is_done) = oneshot::channel();
        io.tasks.spawn(async move {
            gone.await.unwrap();
            done.send(()).unwrap();
        });
        assert_eq!(io.tasks.run(async { panic!("a library that panics") }).await, None::<()>);
        assert_eq!(io.tasks.run(async { 1 }).await, Some(1));
        go.send(()).unwrap();
        is_done.await.unwrap();
    }

    #[tokio::test]
    async fn tasks_end_with_their_executor_and_do_not_keep_it_alive() {
        let io = Io::start(&Handle::current()).unwrap();
        let tasks = io.tasks.clone();
        let (alive, is_dropped) = oneshot::channel::<()>();
        let (started, is_started) = oneshot::channel();
        let kept = tasks.clone();
        tasks.spawn(async move {
            started.send(()).unwrap();
            pending::<()>().await;
            drop((alive, kept));
        });
        is_started.await.unwrap();
        io.end().await;
        assert!(is_dropped.await.is_err());
        // This returns once the executor is gone. A task that was spawned earlier is dropped with
        // the executor.
        assert_eq!(tasks.run(pending::<()>()).await, None);
        let (alive, is_dropped) = oneshot::channel::<()>();
        tasks.spawn(async move {
            pending::<()>().await;
            drop(alive);
        });
        assert!(is_dropped.await.is_err());
    }

    #[tokio::test]
    async fn dropping_the_future_stops_its_task() {
        let io = Io::start(&Handle::current()).unwrap();
        let (alive, is_dropped) = oneshot::channel::<()>();
        let (started, is_started) = oneshot::channel();
        let mut task = Box::pin(io.tasks.run(async move {
            started.send(()).unwrap();
            pending::<()>().await;
            drop(alive);
        }));
        tokio::select! {
            _ = &mut task => unreachable!(),
            started = is_started => started.unwrap(),
        }
        drop(task);
        assert!(is_dropped.await.is_err());
    }
}
