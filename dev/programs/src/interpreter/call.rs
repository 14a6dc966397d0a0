//! Runs one call, and records what its result says about each run of its body.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};
use zklock::{Error, Guard, Lock, Locks, sqlx};

use super::{Context, Planned, TIMEOUT, WAIT, functions};
use crate::database::{Connection, Pool};
use crate::exclusions::{Owner, Setback, Severity, uses_callers_connection};
use crate::history::{Answer, Effect, EffectKind, Failure, Outcome, Replay, ScopeId, Situation, Tick};
use crate::language::{
    Call, Cancel, CommitIf, Form, Isolation, LONG_LIST, OnError, Spelling, Step, VERY_LONG_LIST, contains,
};
use crate::rules::Refusal;
use crate::setups::Dialect;
use crate::victim::Victim;

/// zklock takes a lock back no sooner than this long after its `timeout`. It is the default of `grace`.
const GRACE: Duration = Duration::from_secs(1);

/// What a body returns. No body returns `None`, but a record of `once` that lacks its result can look like that.
pub(super) type Reply = Option<Receipt>;

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Receipt {
    /// The scope of the body, by which a stored result names its author.
    scope: Option<ScopeId>,
    should_commit: bool,
}

/// The function for `commit_if`.
pub(super) fn should_commit(result: &Result<Reply>) -> bool {
    match result {
        Ok(reply) => reply.is_none_or(|receipt| receipt.should_commit),
        Err(error) => matches!(error.downcast_ref(), Some(Planned::Declined)),
    }
}

/// The function for `retry_if`.
pub(super) fn should_retry(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Planned::FailedOnce)) || zklock::is_retryable(&**error)
}

/// Runs `call`. Returns `Err` if the caller must stop, and `Ok(Some(_))` if it must fail after its other steps.
pub(super) async fn run(
    context: &mut Context,
    call: &Call,
    connection: Option<Connection<'_>>,
) -> Result<Option<anyhow::Error>> {
    let running = Running::new(context, call);
    context.log(&format!("calls {call}"));
    running.context.note_call(call);
    if let Some(key) = running.key() {
        context.stage.history.borrow_mut().paths_of_keys.entry(key).or_default().insert(call.paths.clone());
    }

    let result = unless_cancelled(call.cancel, running.start(connection)).await;
    running.record(&result);

    let Err(error) = result else {
        if running.has_kept_lock(&result) {
            context.position.add_locks_of(call);
        }
        return Ok(None);
    };
    let setback = running.setback(&error);
    if call.on_error == OnError::Return || !context.position.allows_going_on(call, &setback) {
        return Err(error);
    }

    if setback.severity != Severity::Harmless && uses_callers_connection(call) {
        context.update_transaction(|transaction| transaction.has_ignored_error = true);
    }
    if call.on_error == OnError::ReturnLater {
        return Ok(Some(error));
    }

    let scope = running.attempts.borrow().last().copied();
    context.program.ignored_errors.borrow_mut().extend(scope.map(|scope| (scope, error)));
    Ok(None)
}

async fn unless_cancelled(
    cancel: Option<Cancel>,
    call: impl Future<Output = Result<Reply>>,
) -> Result<Reply> {
    let cancellation = async {
        match cancel {
            None => std::future::pending().await,
            Some(Cancel::After(time)) => tokio::time::sleep(time).await,
            Some(Cancel::AfterPolls(polls)) => {
                let mut remaining = 0..polls;
                poll_fn(|_| if remaining.next().is_some() { Poll::Pending } else { Poll::Ready(()) }).await;
            }
        }
    };
    tokio::select! {
        biased;
        result = call => result,
        () = cancellation => Err(anyhow!(Planned::Cancelled)),
    }
}

/// A call that is running. The annotated functions get their options and their body from it.
pub(super) struct Running {
    context: Context,
    pub(super) call: Call,
    /// The index of this call in the history's requests.
    request: usize,
    started: Instant,
    /// The scope of each run of the body.
    attempts: RefCell<Vec<ScopeId>>,
    /// The holds of the body's latest run.
    holds: RefCell<Vec<usize>>,
    /// When the body last returned.
    body_ended: Cell<Option<(Tick, Instant)>>,
    /// The message of the error that the body last returned.
    body_error: RefCell<Option<String>>,
}

impl Running {
    fn new(context: &Context, call: &Call) -> Self {
        let mut context = context.clone();
        context.outer = context.outer_transactions_of(call);
        Self {
            request: context.add_request(call),
            context,
            call: call.clone(),
            started: Instant::now(),
            attempts: RefCell::default(),
            holds: RefCell::default(),
            body_ended: Cell::new(None),
            body_error: RefCell::default(),
        }
    }

    pub(super) fn locks(&self) -> &Locks {
        if self.call.form.is_outside_service() {
            &self.context.stage.outside.locks
        } else {
            &self.context.instance().locks
        }
    }

    pub(super) fn pool(&self) -> &Pool {
        &self.context.instance().pool
    }

    pub(super) fn dialect(&self) -> Dialect {
        self.context.stage.setup.dialect()
    }

    pub(super) fn segments(&self) -> Vec<String> {
        self.call.paths.iter().map(|account| self.context.stage.segment(*account)).collect()
    }

    pub(super) fn wait(&self) -> Duration {
        self.call.wait.unwrap_or(WAIT)
    }

    pub(super) fn timeout(&self) -> Duration {
        self.call.timeout.unwrap_or(TIMEOUT)
    }

    /// Returns the lock for a method. Unlike the attribute, it can leave its limits to the defaults.
    pub(super) fn lock(&self) -> Lock {
        let mut lock = self.context.stage.lock(self.locks(), self.call.kind, &self.call.paths);
        if let Some(wait) = self.call.wait {
            lock = lock.wait(wait);
        }
        if let Some(timeout) = self.call.timeout {
            lock = lock.timeout(timeout);
        }
        lock
    }

    pub(super) fn key_text(&self) -> String {
        format!("round {} key {}", self.context.stage.number, self.key().unwrap_or_default())
    }

    /// A separate transaction usually has its own keys, or it would only wait for its caller.
    fn key(&self) -> Option<u8> {
        let independence = self.context.position.inside(&self.call).independence;
        self.call.key.map(|key| key + 10 * independence)
    }

    async fn start(&self, connection: Option<Connection<'_>>) -> Result<Reply> {
        match (self.call.form, connection) {
            (Form::Begin, _) => {
                // sqlx's `begin` is not cancel safe: it can return an open transaction to the pool.
                let pool = self.pool().clone();
                let level = self.call.isolation;
                let mut tx = tokio::task::spawn_local(async move { pool.begin(level).await }).await??;
                let reply = self.body(Some(tx.connection()), None).await?;
                tx.commit().await?;
                Ok(reply)
            }
            (Form::Savepoint, Some(mut outer)) => {
                let note_failure =
                    |_: &_| self.context.update_transaction(|scope| scope.has_failed_savepoint = true);
                let mut savepoint = outer.savepoint().await.inspect_err(note_failure)?;
                let reply = self.body(Some(savepoint.connection()), None).await?;
                savepoint.commit().await?;
                Ok(reply)
            }
            (Form::Killed, _) => self.run_with_victim().await,
            (_, connection) => functions::call(self, connection).await,
        }
    }

    /// Runs the body while another process holds the lock, and then kills that process.
    async fn run_with_victim(&self) -> Result<Reply> {
        let stage = &self.context.stage;
        let account = self.call.paths[0];
        let report =
            |error: &anyhow::Error| stage.history.borrow_mut().errors.push(("victim", error.to_string()));

        let victim =
            Victim::start(&stage.outside.store, self.call.kind, &stage.path(account), self.wait()).await;
        let victim = victim.inspect_err(report)?.context("the process has not got its lock")?;
        stage.history.borrow_mut().accounts_of_unconfirmed_victims.push(account);

        let result = self.body(None, None).await;
        let body_ended = stage.clock.tick();
        if victim.kill().await.inspect_err(report)? {
            self.confirm_holds(body_ended);
            stage.killed.borrow_mut().insert(account);

            let mut history = stage.history.borrow_mut();
            history.count(Situation::KilledHolder);
            let unconfirmed = &mut history.accounts_of_unconfirmed_victims;
            if let Some(index) = unconfirmed.iter().position(|other| *other == account) {
                unconfirmed.swap_remove(index);
            }
        }
        result
    }

    /// Runs the steps of the call once.
    pub(super) fn body<'a>(
        &'a self,
        mut connection: Option<Connection<'a>>,
        guard: Option<&'a Guard>,
    ) -> LocalBoxFuture<'a, Result<Reply>> {
        Box::pin(async move {
            let inner = self.enter();
            self.count_situations();
            let scope = inner.scope.filter(|_| self.call.has_scope());

            let steps = async {
                // Each body with a key leaves a row, which shows whether that key has been committed.
                if self.call.key.is_some() {
                    inner.add_row(connection.as_mut().context("a key needs a transaction")?, None).await?;
                }
                inner.clone().run(&self.call.body, connection).await
            };
            let result = match steps.await {
                Ok(()) => Ok(Some(Receipt {
                    scope,
                    should_commit: self.call.commit_if != Some(CommitIf::RollsBackOk),
                })),
                // `once` stores a committed error, which must implement `Serialize`. anyhow's does not.
                Err(error)
                    if self.call.key.is_some() && matches!(error.downcast_ref(), Some(Planned::Declined)) =>
                {
                    Err(anyhow!(Planned::Failed))
                }
                Err(error) => Err(error),
            };
            self.leave(scope, guard, &result);
            result
        })
    }

    /// Records the start of the body, and returns the context of its steps.
    fn enter(&self) -> Context {
        let call = &self.call;
        let mut inner = self.context.clone();
        inner.position = inner.position.inside(call);
        inner.is_first_attempt &= self.attempts.borrow().is_empty();
        inner.stage.history.borrow_mut().answer(self.request, Answer::Admitted);
        if call.form == Form::RequiresNew {
            inner.position.nesting.doubt(&inner.program.paths.borrow().all);
        }
        if call.is_unfenced {
            inner.unfenced_paths.extend(&call.paths);
        }

        if call.has_scope() {
            let mut history = inner.stage.history.borrow_mut();
            let scope = history.begin_scope(call.form, call.is_fenced(), self.key(), inner.scope);
            history.scopes[scope].has_retry = call.has_retry;
            history.scopes[scope].may_only_read = !call.kind.is_exclusive() && call.key.is_none();
            history.scopes[scope].paths.clone_from(&call.paths);
            history.scopes[scope].earlier_attempts = self.attempts.borrow().len();
            if let Some(earlier) = self.attempts.borrow().last() {
                history.scopes[*earlier].is_repeated = true;
            }
            self.attempts.borrow_mut().push(scope);
            inner.scope = Some(scope);
        }
        inner.log(&format!("starts the body of {:?}{:?} in scope {:?}", call.form, call.paths, inner.scope));

        let is_kept = self.context.position.keeps_lock_of(call);
        let holder = if is_kept { &self.context } else { &inner };
        let holds: Vec<_> = call.paths.iter().map(|account| holder.begin_hold(call.kind, *account)).collect();
        for hold in &holds {
            inner.stage.history.borrow_mut().holds[*hold].is_kept = is_kept;
        }
        if call.encloses_body() {
            for (account, hold) in call.paths.iter().zip(&holds) {
                inner.roots.entry(*account).or_insert(*hold);
            }
        }
        self.holds.replace(holds);
        self.body_ended.set(None);
        self.body_error.take();
        inner
    }

    /// Counts the situations in which the body has started.
    fn count_situations(&self) {
        let Self { context, call, .. } = self;
        let is_inner_lock = call.takes_lock() && context.position.keeps_lock_of(call);
        let has_snapshot = context.position.nesting.level().is_some_and(Isolation::has_snapshot);
        let follows_kill = call.paths.iter().any(|account| context.stage.killed.borrow().contains(account));

        let situations = [
            (Situation::TxJoin, call.spelling == Spelling::TxJoin),
            (Situation::LongList, call.paths.len() >= LONG_LIST),
            (Situation::VeryLongList, call.paths.len() >= VERY_LONG_LIST),
            (Situation::WithoutLock, call.form.calls_zklock() && !call.takes_lock()),
            (Situation::Takeover, is_inner_lock && context.position.owner == Some(Owner::Application)),
            (Situation::HeldAtBegin, is_inner_lock && has_snapshot),
            (Situation::InnerLockAfterKill, is_inner_lock && follows_kill),
        ];
        for (situation, _) in situations.into_iter().filter(|(_, has_occurred)| *has_occurred) {
            context.stage.history.borrow_mut().count(situation);
        }
    }

    /// Records that the body has returned.
    fn leave(&self, scope: Option<ScopeId>, guard: Option<&Guard>, result: &Result<Reply>) {
        self.context.confirm_guards();
        let now = self.context.stage.clock.tick();
        self.body_ended.set(Some((now, Instant::now())));
        self.body_error.replace(result.as_ref().err().map(ToString::to_string));

        if guard.is_some_and(Guard::is_held) {
            self.confirm_holds(now);
        }
        if let Some(scope) = scope {
            let scope = &mut self.context.stage.history.borrow_mut().scopes[scope];
            scope.body_ended = Some(now);
            if self.asks_for_commit(result) {
                scope.outcome = Outcome::Unknown;
            }
        }
    }

    fn asks_for_commit(&self, result: &Result<Reply>) -> bool {
        if self.call.commit_if.is_some() { should_commit(result) } else { result.is_ok() }
    }

    fn confirm_holds(&self, until: Tick) {
        for hold in self.holds.borrow().iter() {
            self.context.stage.history.borrow_mut().holds[*hold].until = until;
        }
    }

    /// Returns `true` if the body has run and succeeded, and the caller's transaction keeps its lock.
    fn has_kept_lock(&self, result: &Result<Reply>) -> bool {
        let last_attempt = self.attempts.borrow().last().copied();
        let is_own = |receipt: &Receipt| receipt.should_commit && receipt.scope == last_attempt;
        self.call.form.keeps_lock() && matches!(result, Ok(Some(receipt)) if is_own(receipt))
    }

    /// Records what the call's result says.
    fn record(&self, result: &Result<Reply>) {
        let failure = result.as_ref().err().and_then(|error| self.failure(error));
        let text = match (result, failure) {
            (Ok(reply), _) => {
                format!("Ok, with the result of scope {:?}", reply.and_then(|receipt| receipt.scope))
            }
            (Err(error), None) => format!("the error: {error}"),
            (Err(error), Some(Failure { kind, is_retryable, may_have_committed, .. })) => {
                format!(
                    "`{kind}` (is_retryable: {is_retryable}, may_have_committed: {may_have_committed}): {error}"
                )
            }
        };
        self.context.log(&format!("gets from {:?}{:?} {text}", self.call.form, self.call.paths));

        let body_ended = self.body_ended.get();
        if let (Ok(_), Some((tick, _))) = (result, body_ended)
            && self.call.is_method()
            && self.call.encloses_body()
            && self.call.form != Form::Killed
            && self.asks_for_commit(result)
        {
            // A closure has no guard, but its call succeeds only if the lock has lasted.
            self.confirm_holds(tick);
        }

        let deserves_repeat = self.deserves_repeat(result);
        let mut history = self.context.stage.history.borrow_mut();
        let attempts = self.attempts.borrow();
        for &attempt in attempts.iter() {
            let scope = &mut history.scopes[attempt];
            if scope.outcome == Outcome::Unknown {
                scope.outcome = self.outcome(attempt, result);
            }
            scope.failure = failure;
            scope.deserves_repeat = deserves_repeat;
            scope.has_slow_commit = body_ended.is_none_or(|(_, time)| time.elapsed() >= GRACE);
        }
        if result.is_ok() {
            history.answer(self.request, Answer::Admitted);
        }

        if let (Some(failure), Err(error)) = (failure, result) {
            history.answer(self.request, Answer::of_error(failure.kind, &error.to_string()));
            history.errors.push((failure.kind, error.to_string()));
            if failure.kind == "key reused" && error.to_string().contains(&format!("\"{}\"", self.key_text()))
            {
                history.reused_keys.extend(self.key());
            }
        }
        if let (Ok(reply), Some(key)) = (result, self.key()) {
            let author = reply.and_then(|receipt| receipt.scope);
            if author.is_none_or(|author| !attempts.contains(&author)) {
                let caller = self.context.scope.filter(|_| !self.call.form.begins_transaction());
                let transaction = caller.map(|caller| history.scopes[caller].transaction);
                history.replays.push(Replay { key, paths: self.call.paths.clone(), author, transaction });
            }
        }
    }

    /// Returns what `result` says about a run of the body that has asked for a commit.
    fn outcome(&self, attempt: ScopeId, result: &Result<Reply>) -> Outcome {
        let is_last = self.attempts.borrow().last() == Some(&attempt);
        let error = match result {
            Ok(Some(receipt)) if receipt.scope == Some(attempt) => return Outcome::Committed,
            Ok(_) => return Outcome::Undone,
            Err(_) if self.call.commit_if.is_some() && should_commit(result) => return Outcome::Committed,
            Err(error) => error,
        };

        // Only a key lets `retry` go on after an unknown outcome. sqlx's own errors do not describe an outcome.
        let is_open = zklock::may_have_committed(&**error)
            || matches!(error.downcast_ref(), Some(Planned::Cancelled))
            || !self.call.form.calls_zklock();
        if is_open && (is_last || self.call.key.is_some()) { Outcome::Unknown } else { Outcome::Undone }
    }

    fn failure(&self, error: &anyhow::Error) -> Option<Failure> {
        Some(Failure {
            kind: error.downcast_ref::<Error>()?.kind(),
            is_retryable: zklock::is_retryable(&**error),
            may_have_committed: zklock::may_have_committed(&**error),
            is_passed_on: self.body_error.borrow().as_deref() == Some(&error.to_string()),
        })
    }

    /// Returns `true` if a call with `once` and `retry` has returned the error of its body's broken connection,
    /// although no sign of a partial commit, no other fault and no time limit stood against another attempt.
    fn deserves_repeat(&self, result: &Result<Reply>) -> bool {
        let may_commit_part = |step: &Step| {
            matches!(
                step,
                Step::Commit | Step::Rollback | Step::Ddl | Step::Call(Call { form: Form::RequiresNew, .. })
            )
        };
        let is_broken = |error: &anyhow::Error| matches!(error.downcast_ref(), Some(sqlx::Error::Io(_)));

        let Self { context, call, .. } = self;
        let is_simple_call = call.form == Form::Transactional
            && call.has_retry
            && call.key.is_some()
            && call.timeout.is_none()
            && context.roots.is_empty()
            && !contains(&call.body, may_commit_part);
        let is_only_fault =
            context.stage.history.borrow().cuts == 1 && !context.stage.setup.has_myisam_table();
        let has_time = self.started.elapsed() < (self.wait() / 3).min(GRACE);

        is_simple_call
            && is_only_fault
            && has_time
            && self.attempts.borrow().len() == 1
            && result.as_ref().is_err_and(is_broken)
    }

    fn setback(&self, error: &anyhow::Error) -> Setback {
        let severity = match (error.downcast_ref(), error.downcast_ref()) {
            (Some(Planned::Cancelled), _) => Severity::Cancelled,
            (Some(_), _) | (_, Some(Error::Busy { .. })) => Severity::Harmless,
            (_, Some(error)) if Refusal::of(error.kind(), &error.to_string()).is_some() => Severity::Harmless,
            _ => Severity::Other,
        };

        let history = self.context.stage.history.borrow();
        let transaction = self.context.scope.map(|scope| history.scopes[scope].transaction);
        let is_myisam_write = |effect: &Effect| {
            effect.kind == EffectKind::MyIsamRow
                && Some(history.scopes[effect.scope].transaction) == transaction
        };
        Setback {
            severity,
            follows_ignored_error: transaction.is_some_and(|scope| history.scopes[scope].has_ignored_error),
            follows_myisam_write: history.effects.iter().any(is_myisam_write),
        }
    }
}
