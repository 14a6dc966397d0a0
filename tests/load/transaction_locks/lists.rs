//! Transactions on long lists of accounts, for the tests of both forms of their locks.
//!
//! This file is compiled once for each database.

use std::time::Duration;

use tokio::{sync::oneshot, task::JoinHandle};
use zklock::{Lock, Locks};
use zklock_fixtures::{Outcome, Problem, shop::number, soon};

use super::payer::{Connection, Form};

/// Returns the path of an account. The paths are sorted like their ids.
pub(super) fn path(id: i64) -> String {
    format!("/accounts/{id:05}")
}

pub(super) fn list(locks: &Locks, ids: impl IntoIterator<Item = i64>) -> Lock {
    locks.all(ids.into_iter().map(path))
}

/// A transaction that holds a list until [`Open::commit`].
pub(super) struct Open {
    pub(super) form: Form,
    finish: oneshot::Sender<()>,
    call: JoinHandle<Result<(), Problem>>,
}

impl Open {
    /// Begins a transaction under `lock`, whose first path is that of the account `first`.
    pub(super) async fn begin(lock: Lock, first: i64) -> Outcome<Self> {
        let (started, entries) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        let call = tokio::spawn(keep(lock, first, started, finished));

        let Ok(entries) = entries.await else { return Err(call.await?.unwrap_err().into()) };
        Ok(Self { form: if entries == 0 { Form::Transaction } else { Form::Queue }, finish, call })
    }

    /// Repeats [`begin`](Self::begin) until the list has transaction locks. On a busy machine, an attempt can time out.
    pub(super) async fn with_transaction_locks(lock: Lock, first: i64) -> Outcome<Self> {
        soon("transaction locks", async {
            loop {
                let open = Self::begin(lock.clone().timeout(Duration::from_mins(10)), first).await?;
                if open.form == Form::Transaction {
                    return Ok(open);
                }
                open.commit().await?;
            }
        })
        .await
    }

    pub(super) async fn commit(self) -> Outcome {
        drop(self.finish);
        Ok(self.call.await??)
    }
}

async fn keep(
    lock: Lock,
    first: i64,
    started: oneshot::Sender<i64>,
    finished: oneshot::Receiver<()>,
) -> Result<(), Problem> {
    let entries = format!("SELECT count(*) FROM zklock_line WHERE path = '{}'", path(first));
    let body = async move |tx: &mut Connection| {
        let _ = started.send(number(tx, &entries).await?);
        let _ = finished.await;
        Ok(())
    };
    lock.transaction(body).await
}

pub(super) async fn commit_nothing(lock: Lock) -> Result<(), Problem> {
    Box::pin(lock.transaction(async |_: &mut Connection| Ok(()))).await
}
