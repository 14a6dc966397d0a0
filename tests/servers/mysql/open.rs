//! Transactions that zklock begins, for tests of inner calls.

use anyhow::{Result, bail};
use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tokio::sync::oneshot;
use zklock::Locks;

use super::Connection;

/// Runs `body` in a transaction without a lock, at the level that its inner calls need.
#[zklock::transactional(isolation = "read committed", locks = locks)]
pub(super) async fn read_committed<T>(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut Connection) -> Result<T>,
    #[tx] tx: &mut Connection,
) -> Result<T> {
    Box::pin(body(tx)).await
}

/// A call whose body has done its work, and whose transaction stays open until the test ends it.
pub(super) struct Open<'a> {
    call: LocalBoxFuture<'a, Result<()>>,
    commit: oneshot::Sender<()>,
}

impl<'a> Open<'a> {
    /// Runs `body` as [`read_committed`] does.
    pub(super) async fn after(
        locks: &'a Locks,
        body: impl AsyncFnOnce(&mut Connection) -> Result<()> + 'a,
    ) -> Result<Self> {
        Self::at_gate(move |gate| {
            read_committed(locks, async move |tx: &mut Connection| {
                body(tx).await?;
                gate.wait().await
            })
        })
        .await
    }

    /// Runs a call until its body waits at the gate.
    pub(super) async fn at_gate<F>(call: impl FnOnce(Gate) -> F) -> Result<Self>
    where
        F: Future<Output = Result<()>> + 'a,
    {
        let (reached, has_reached) = oneshot::channel();
        let (commit, may_commit) = oneshot::channel();
        let mut call = call(Gate { reached, may_commit }).boxed_local();

        tokio::select! {
            result = &mut call => result?,
            Ok(()) = has_reached => return Ok(Self { call, commit }),
        }
        bail!("the call has not waited at its gate")
    }

    pub(super) async fn commit(self) -> Result<()> {
        let _ = self.commit.send(());
        self.call.await
    }

    pub(super) async fn roll_back(self) {
        drop(self.commit);
        self.call.await.unwrap_err();
    }
}

/// The last step of the body of an [`Open`] call.
pub(super) struct Gate {
    reached: oneshot::Sender<()>,
    may_commit: oneshot::Receiver<()>,
}

impl Gate {
    /// Waits until the test ends the call, and returns the result for the body.
    pub(super) async fn wait(self) -> Result<()> {
        let _ = self.reached.send(());
        Ok(self.may_commit.await?)
    }
}
