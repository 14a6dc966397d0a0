//! The transaction of a job, which commits at most once per period (G14).
//!
//! The transaction is an ordinary call with `once`, whose key names the period. That call re-enters the job's lock, so
//! the lock lasts until the run has stored its outcome. The key alone prevents a second commit, and the job's record
//! only saves work and spaces the attempts.
//!
//! The key does not cover a part that the body has committed by itself, so such a run gets the highest number of an
//! attempt. A killed process cannot store that number afterwards, and each kind of part therefore has its own safeguard:
//!
//! - Before the body begins a separate transaction, the run stores that number in advance.
//! - DDL or a COMMIT of the body also commits the key, which the next attempt finds unfinished.
//! - After a run without an outcome, the next attempt asks the server for non-transactional tables, as `retry` does.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::sync::OnceCell;

use super::{record::RunRecord, rules::JobKind, run::JobRun};
use crate::{
    boxed::BoxFuture,
    call::{
        acquire::LockRequest,
        chain::{Frame, Rollback},
        granted::Call,
        nested_wait,
        transactional::begin::{BEFORE_SEPARATE, BeforeSeparate},
    },
    error::{Error, Topic},
    observe::{CallInfo, log},
    store::job::{JobOutcome, Record, duration_of},
    sync::Mutex,
    transaction::Once,
};

/// A key is kept for this many periods, so that it outlasts a clock of the store that is set back.
const KEPT_PERIODS: u32 = 100;

/// The key of a short period is kept at least this long.
const SHORTEST_KEEP: Duration = Duration::from_hours(24);

/// One attempt of a transactional job.
pub struct JobTransaction {
    run: JobRun,
    mark: Arc<Mark>,
    body: Mutex<Option<Body>>,
    /// Set until the server has shown that an interrupted attempt can have left no writes.
    must_check_tables: AtomicBool,
}

/// The call whose body is about to run.
struct Body {
    frame: Arc<Frame>,
    /// Returns whether zklock has seen a sign that the body has committed a part of its transaction.
    may_be_partial: Box<dyn Fn() -> bool + Send>,
}

/// What an attempt has done to the database.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Committed,
    Nothing,
    /// The attempt has committed either all or nothing, and the key will tell which.
    Unknown,
    MaybePartial,
}

impl_debug!(JobTransaction);

impl JobTransaction {
    /// Takes over `run`, until [`finish`](Self::finish) ends it.
    pub fn new(run: JobRun) -> Self {
        let record = run.record().clone();
        let must_check_tables = AtomicBool::new(record.follows_interruption);
        let mark = Arc::new(Mark { record, is_sent: AtomicBool::new(false), stored: OnceCell::new() });
        Self { run, mark, body: Mutex::new(None), must_check_tables }
    }

    /// Returns the request with which the transaction re-enters the job's lock.
    pub(crate) fn lock_request(&self) -> LockRequest {
        let mut request = self.run.record().request.clone();
        // The job's own deadline also limits the inner call.
        request.options.timeout = None;
        if request.written.wait_is_default {
            let default = request.locks.defaults().wait;
            request.options.wait = nested_wait::default_wait(default, Some(&self.run.call().frame));
        }
        request
    }

    /// Returns the key of the run's period. `name` is that of the option `once`, if the job has one.
    pub fn key(&self, name: Option<&str>) -> Result<Arc<Once>, Error> {
        let RunRecord { request, info, rules, start, .. } = &**self.run.record();
        let own_name = format!("job:{}", info.path);
        let key = rules.periods.key_at(start.started);
        let period = duration_of(rules.periods.length_at(start.started));
        let keep = period.saturating_mul(KEPT_PERIODS).max(SHORTEST_KEEP);

        let mut once = Once::named(&request.paths, name.unwrap_or(&own_name), &key, None, Some(keep))?;
        // A name continues the keys of an inner function, which had a lock of its own.
        once.accepts_any_path = name.is_some();
        Ok(Arc::new(once))
    }

    /// Runs `transaction` inside the job's call. If the lock ends, `transaction` stops its own body and rolls back.
    pub fn enclose<F: Future>(&self, transaction: F) -> impl Future<Output = F::Output> + use<F> {
        self.run.call().frame.clone().run(BEFORE_SEPARATE.scope(self.mark.clone(), transaction))
    }

    /// Records that `call` has found the key free. Returns whether it must check the tables before its body runs.
    pub(crate) fn start_body(&self, call: &Call, may_be_partial: Box<dyn Fn() -> bool + Send>) -> bool {
        *self.body.lock() = Some(Body { frame: Arc::clone(&call.frame), may_be_partial });
        self.must_check_tables.load(Ordering::Relaxed)
    }

    pub(crate) fn pass_checks(&self) {
        self.must_check_tables.store(false, Ordering::Relaxed);
    }

    /// Stores the outcome, and releases the lock. `result` is that of the transactional call.
    pub fn finish<R>(self, result: &Result<R, Error>, is_success: fn(&R) -> bool) -> BoxFuture<'static, ()> {
        let effect = self.effect(result.as_ref().map(is_success));
        let CallInfo { function, path, .. } = &self.run.record().info;
        if effect == Effect::MaybePartial {
            log!(error: function, %path, "this job may have committed a part of its work, so it is not repeated in \
                this period; check the data, and then run `zklock jobs --reset PATH`");
        } else if effect == Effect::Committed && self.body.lock().is_none() {
            log!(info: function, %path, "this job has already committed its period, so its body does not run");
        }

        let outcome = self.outcome(effect);
        self.run.finish_as(outcome, "released")
    }

    /// Judges the error of zklock, or else whether the call has returned `Ok`.
    fn effect(&self, result: Result<bool, &Error>) -> Effect {
        let body = self.body.lock();
        let effect = match (result, &*body) {
            (Ok(true), _) => Effect::Committed,
            (Err(error), _) if error.is_about(Topic::EarlierCall) => Effect::MaybePartial,
            (_, None) => Effect::Nothing,
            (_, Some(body)) if body.frame.may_have_committed() => Effect::MaybePartial,
            (Err(error), _) if !error.has_unknown_outcome() => Effect::Nothing,
            (Err(error), _) if error.is_retryable_alone() => Effect::Unknown,
            (Ok(false), Some(body)) if body.frame.rollback() == Some(Rollback::Certain) => Effect::Nothing,
            (Ok(false), Some(body)) if !(body.may_be_partial)() => Effect::Unknown,
            _ => Effect::MaybePartial,
        };

        // The next attempt must still learn of the interruption before this one.
        let is_unchecked = effect == Effect::Nothing && self.must_check_tables.load(Ordering::Relaxed);
        if is_unchecked { Effect::Unknown } else { effect }
    }

    /// Returns the record that ends the run.
    fn outcome(&self, effect: Effect) -> Record {
        let record = self.run.record();
        let RunRecord { request, rules, start, .. } = &**record;
        let is_shutdown = request.locks.is_closed() && rules.kind == JobKind::Repeated;
        let (attempt, outcome) = match effect {
            Effect::Committed => (start.attempt, JobOutcome::Succeeded),
            Effect::MaybePartial => (Record::MAX_ATTEMPTS, JobOutcome::Failed),
            // No pause follows an interrupted first attempt.
            _ if is_shutdown => (1, JobOutcome::Started),
            Effect::Nothing => (start.attempt, JobOutcome::Failed),
            Effect::Unknown => (start.attempt, JobOutcome::Started),
        };

        // A later record must be a higher number, or a process would write the earlier one back to Redis. A lower
        // attempt therefore needs a later start, which must not be in the next period.
        let latest = if self.mark.is_sent.load(Ordering::Relaxed) { record.last_attempt() } else { *start };
        if attempt < latest.attempt && start.started + 1 < rules.periods.at(start.started).end {
            Record { started: start.started + 1, attempt, outcome, ..latest }
        } else {
            Record { attempt: attempt.max(latest.attempt), outcome, ..latest }
        }
    }
}

/// Ends the repeats in advance, for the case that the process dies after a separate transaction has committed.
struct Mark {
    record: Arc<RunRecord>,
    is_sent: AtomicBool,
    stored: OnceCell<()>,
}

impl BeforeSeparate for Mark {
    fn prepare(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            self.is_sent.store(true, Ordering::Relaxed);
            self.stored.get_or_try_init(|| self.record.store(self.record.last_attempt())).await.copied()
        })
    }
}
