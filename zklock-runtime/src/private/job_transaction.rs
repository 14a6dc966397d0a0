//! Adapts `call::job::transactional` to the code that the macro generates for a transactional job.

use super::{
    Call, JobResult, Request,
    once::ResultCodec,
    transaction::{Tx, TxParam},
};
pub use crate::call::job::transactional::JobTransaction;
use crate::{
    boxed::BoxFuture,
    call::transactional::{begin::installed_pool, engine::engine, errors::before_the_body},
    error::Error,
};

impl JobTransaction {
    /// Makes a job's `request` fail if its `Locks` has no pool, so that `schedule` reports this before the first run.
    pub fn require_pool<T: TxParam>(request: Request) -> Request {
        Request(request.0.and_then(|request| installed_pool::<T::Database>(&request.locks).map(|_| request)))
    }

    /// Returns the request with which the transaction re-enters the job's lock.
    pub fn request(&self) -> Request {
        Request(Ok(self.lock_request()))
    }

    /// Returns the functions that store and replay the job's result. Only a success commits, and it has no value.
    pub fn answers<R: JobResult>() -> ResultCodec<R> {
        ResultCodec { keep: |_| Ok("null".to_owned()), replay: |_| Ok(R::success()), if_equal: None }
    }

    /// Records that the body is about to run, and replaces `open`.
    pub fn open<'t, T: TxParam>(
        &'t self,
        call: &Call,
        tx: &'t mut Tx<'_, T::Database>,
    ) -> BoxFuture<'t, Result<T::Slot<'t>, Error>> {
        let running = tx.running().cloned();
        let may_be_partial = move || running.as_ref().is_some_and(|running| !running.may_repeat());
        let checks_tables = self.start_body(call, Box::new(may_be_partial));
        Box::pin(async move {
            engine().prepare_for_retry(tx, checks_tables).await.map_err(before_the_body)?;
            self.pass_checks();
            T::open(tx).await
        })
    }
}
