//! Runs the programs of a round, and records their history.
//!
//! This file runs the steps. `call` runs a locked call and records what it returns, and `functions` has the
//! annotated functions. All programs of a round run on one thread, so their events have one order.

mod attribute;
mod call;
pub(crate) mod functions;
mod stage;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::rc::Rc;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;
use zklock::{Error, Guard, Lock, sqlx};
use zklock_testkit::Request;

pub(crate) use self::stage::{Instance, Outside, Stage, TIMEOUT, WAIT};
use crate::database::Connection;
use crate::exclusions::{OuterTransactions, Position, Protection, RequestedPaths};
use crate::history::{self, Answer, EarlyEnd, EffectKind, Failure, Hold, Outcome, Scope, ScopeId, Situation};
use crate::language::{Account, Call, FIRST_COUNTER, Form, Kind, Loss, Step};
use crate::setups::Dialect;

/// Runs one program to its end. The history has the results, so this function returns nothing.
pub(crate) async fn run_program(stage: Rc<Stage>, number: usize, steps: Vec<Step>, position: Position) {
    let program = Rc::new(Program {
        number,
        guards: RefCell::default(),
        paths: RefCell::default(),
        ignored_errors: RefCell::default(),
    });
    let context = Context {
        stage,
        program: Rc::clone(&program),
        position,
        scope: None,
        is_first_attempt: true,
        roots: BTreeMap::new(),
        unfenced_paths: Vec::new(),
        outer: OuterTransactions::default(),
    };

    let _ = AssertUnwindSafe(context.clone().run(&steps, None)).catch_unwind().await;
    context.confirm_guards();
    context.review_ignored_errors();
    context.stage.on_end_of(number);
}

/// The errors of the application.
#[derive(Debug, thiserror::Error)]
enum Planned {
    #[error("the body has failed")]
    Failed,
    #[error("the body has failed, and asks for another attempt")]
    FailedOnce,
    #[error("the body has declined")]
    Declined,
    #[error("the caller has dropped the call")]
    Cancelled,
}

struct Program {
    number: usize,
    /// The guards that the program has acquired and not yet dropped, each with the index of its hold.
    guards: RefCell<Vec<Rc<(Guard, usize)>>>,
    paths: RefCell<RequestedPaths>,
    /// The errors that callers have ignored, each with the scope of the failed call.
    ignored_errors: RefCell<Vec<(ScopeId, anyhow::Error)>>,
}

/// What encloses the running step.
#[derive(Clone)]
struct Context {
    stage: Rc<Stage>,
    program: Rc<Program>,
    position: Position,
    scope: Option<ScopeId>,
    is_first_attempt: bool,
    /// For each path that the callers hold, the index of their outermost hold.
    roots: BTreeMap<Account, usize>,
    /// The paths of the enclosing `unfenced` calls.
    unfenced_paths: Vec<Account>,
    outer: OuterTransactions,
}

impl Context {
    fn run<'a>(
        mut self,
        steps: &'a [Step],
        mut connection: Option<Connection<'a>>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut postponed = None;
            for step in steps {
                if !self.allows(step) {
                    continue;
                }
                let connection = connection.as_mut().map(Connection::reborrow);
                match (step, connection) {
                    (Step::Call(call), connection) => {
                        let error = call::run(&mut self, call, connection).await?;
                        postponed = postponed.or(error);
                    }
                    (Step::AcquireKept(kind, account), _) => self.acquire_kept(*kind, *account).await?,
                    (step, connection) => self.step(step, connection).await?,
                }
            }
            postponed.map_or(Ok(()), Err)
        })
    }

    fn allows(&self, step: &Step) -> bool {
        let history = self.stage.history.borrow();
        let transaction = self.scope.map(|scope| history.transaction_of(scope));

        // An early end has freed the transaction's locks, and a further statement may commit alone.
        let is_open = transaction.is_some_and(|scope| !scope.has_ended_early());

        let is_allowed_now = match step {
            Step::Pay(account) => is_open && self.outer.allow_payment(*account),
            Step::Count(_) | Step::TryCount(_) => is_open,
            // After an ignored conflict and the body's own COMMIT, a second conflict would look safe to retry.
            Step::Commit | Step::Ddl => transaction.is_some_and(|scope| !scope.has_ignored_error),
            Step::AcquireKept(kind, account) => {
                self.outer.allow_call(&Call::like_kept_guard(*kind, *account), &self.position)
            }
            Step::Call(call) => {
                functions::can_run(self.stage.setup.dialect(), call)
                    && self.outer_transactions_of(call).allow_call(call, &self.position)
            }
            _ => true,
        };
        is_allowed_now && self.position.allows(step)
    }

    fn outer_transactions_of(&self, call: &Call) -> OuterTransactions {
        if call.form != Form::RequiresNew {
            return self.outer.clone();
        }
        OuterTransactions { paths: self.program.paths.borrow().clone(), are_shared: call.shares_with_caller }
    }

    async fn step(&self, step: &Step, connection: Option<Connection<'_>>) -> Result<()> {
        match step {
            Step::Pause(time) => sleep(*time).await,
            Step::Meet => self.stage.meet().await,
            Step::Invite(limit) => self.stage.invite(*limit).await,
            Step::AwaitInvitation => self.stage.await_invitation().await,
            Step::Fail => bail!(Planned::Failed),
            Step::FailOnce if self.is_first_attempt => bail!(Planned::FailedOnce),
            Step::FailOnce => {}
            Step::Decline => bail!(Planned::Declined),
            // Unlike `panic!`, this bypasses the hook that reports unplanned panics.
            Step::Panic => resume_unwind(Box::new(Planned::Failed)),
            Step::Migrate => {
                self.log("migrates");
                self.stage.admin.script("ALTER TABLE ledger COMMENT 'migrated'").await?;
            }

            Step::CutRequest { nth, loss } => self.arm_cut(Request::Any, *nth, *loss),
            Step::CutCommit(loss) => self.arm_cut(Request::Commit, 1, *loss),

            Step::Acquire(kind, account) => self.acquire(*kind, *account).await?,
            Step::UnderGuard(steps) => self.run_under_guard(steps, connection).await?,
            Step::Release => {
                self.confirm_guards();
                self.log("drops its newest guard");
                self.program.guards.borrow_mut().pop();
            }

            Step::Join(first, second) => {
                let mut inner = self.clone();
                inner.position.is_concurrent = true;
                let mut beside = inner.clone();
                beside.position.has_connection = false;
                let (first, second) = tokio::join!(inner.run(first, connection), beside.run(second, None));
                first.and(second)?;
            }
            step => self.statement(step, &mut connection.context("the step needs a connection")?).await?,
        }
        Ok(())
    }

    async fn statement(&self, step: &Step, tx: &mut Connection<'_>) -> Result<()> {
        const READ: &str = "SELECT balance FROM accounts WHERE id = $1";

        match *step {
            Step::Read(account) => drop(tx.query(READ, &[account.into()]).await?),
            Step::Write => self.add_row(tx, None).await?,
            Step::Pay(account) => {
                self.note_payment(account);
                let balance = tx.query(READ, &[account.into()]).await?.context("the account exists")?;
                self.add_row(tx, Some(account)).await?;
                tx.query("UPDATE accounts SET balance = $1 WHERE id = $2", &[balance + 1, account.into()])
                    .await?;
            }
            Step::Count(counter) | Step::TryCount(counter) => {
                // A separate transaction usually has its own counters, or it would only wait for its caller.
                let account = FIRST_COUNTER + Account::from(2 * self.position.independence + counter);
                match tx
                    .query("UPDATE accounts SET balance = balance + 1 WHERE id = $1", &[account.into()])
                    .await
                {
                    Ok(_) => self.add_row(tx, Some(account)).await?,
                    Err(error) if matches!(step, Step::TryCount(_)) => self.go_on_after(&error, tx).await?,
                    Err(error) => bail!(error),
                }
            }
            Step::WriteMyIsam => {
                let tag = self.add_effect(EffectKind::MyIsamRow)?;
                tx.query("INSERT INTO notes VALUES ($1, $2, -1)", &[self.stage.number.into(), tag]).await?;
            }
            Step::CutStatement(_) if !self.is_first_attempt => self.add_row(tx, None).await?,
            Step::CutStatement(loss) => {
                let (round, tag) = (self.stage.number, self.add_effect(EffectKind::LedgerRow)?);
                let sql = format!("INSERT INTO ledger VALUES ({round}, {tag}, -1)");
                self.arm_cut(Request::Sql(sql.clone()), 1, loss);
                tx.script(&sql).await?;
            }
            Step::AfterCommit => self.register_work(tx).await?,
            Step::Commit if self.refuses_commit() => self.commit_in_vain(tx).await?,
            Step::Commit => self.commit_early(tx, "COMMIT").await?,
            Step::Rollback => self.roll_back_early(tx).await?,
            Step::Ddl => {
                // The table exists, which spares the server the work. MariaDB and MySQL commit all the same.
                let sql = "CREATE TABLE IF NOT EXISTS scratch (id int)";
                match self.stage.setup.dialect() {
                    Dialect::MySql => self.commit_early(tx, sql).await?,
                    Dialect::Postgres | Dialect::Sqlite => drop(tx.script(sql).await?),
                }
            }
            _ => bail!("{step:?} is no statement"),
        }
        Ok(())
    }

    /// Ignores the `error` of a statement, and writes a row that must not commit without the earlier ones.
    async fn go_on_after(&self, error: &sqlx::Error, tx: &mut Connection<'_>) -> Result<()> {
        self.log(&format!("ignores the error: {error}"));
        self.stage.history.borrow_mut().count(Situation::IgnoredError);
        self.update_transaction(|transaction| transaction.has_ignored_error = true);
        self.add_row(tx, None).await
    }

    /// Records a payment that no fence protects.
    fn note_payment(&self, account: Account) {
        if !self.position.payable.contains(&(account, Protection::Fence)) {
            let mut history = self.stage.history.borrow_mut();
            history.accounts_with_unfenced_payments.insert(account);
            history.count(Situation::UnfencedPayment);
        }
    }

    async fn add_row(&self, tx: &mut Connection<'_>, account: Option<Account>) -> Result<()> {
        let tag = self.add_effect(EffectKind::LedgerRow)?;
        let values = [self.stage.number.into(), tag, account.map_or(-1, i64::from)];
        tx.query("INSERT INTO ledger VALUES ($1, $2, $3)", &values).await?;
        Ok(())
    }

    /// Records an effect before its statement is sent, and returns its tag.
    fn add_effect(&self, kind: EffectKind) -> Result<i64> {
        let scope = self.scope.context("a connection belongs to a scope")?;
        let tag = self.stage.history.borrow_mut().add_effect(scope, kind);
        self.log(&format!("adds {kind:?} {tag} in scope {scope}"));
        Ok(tag.try_into()?)
    }

    async fn register_work(&self, tx: &mut Connection<'_>) -> Result<()> {
        // zklock may refuse the work, so it gets its tag only afterwards.
        let tag = Arc::new(OnceLock::new());
        let work = {
            let tag = Arc::clone(&tag);
            let clock = self.stage.clock.clone();
            let finished = Arc::clone(&self.stage.finished_work);
            async move { finished.lock().unwrap_or_else(PoisonError::into_inner).push((tag, clock.tick())) }
        };

        match tx.after_commit(Box::pin(work)).await {
            Ok(()) => {
                let number = usize::try_from(self.add_effect(EffectKind::AfterCommit)?)?;
                tag.get_or_init(|| number);
                Ok(())
            }
            // zklock refuses the work where it cannot see the commit: in a transaction or savepoint that the
            // program began, and under `until_commit` with `once`.
            Err(Error::Config { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn commit_early(&self, tx: &mut Connection<'_>, sql: &str) -> Result<()> {
        self.log(&format!("sends {sql}"));
        self.update_transaction(|scope| scope.early_commit = scope.early_commit.or(Some(EarlyEnd::Sent)));
        tx.script(sql).await?;
        self.update_transaction(|scope| scope.early_commit = Some(EarlyEnd::Confirmed));
        Ok(())
    }

    fn refuses_commit(&self) -> bool {
        let history = self.stage.history.borrow();
        self.stage.setup.dialect() == Dialect::Postgres
            && self.scope.is_some_and(|scope| !history.transaction_of(scope).may_only_read)
    }

    /// Sends a COMMIT that the server must refuse, so that no write of the transaction may remain. After the body's
    /// ROLLBACK, no transaction is left to refuse.
    async fn commit_in_vain(&self, tx: &mut Connection<'_>) -> Result<()> {
        self.log("sends COMMIT");
        self.update_transaction(|scope| {
            if scope.early_rollback.is_none() {
                scope.outcome = Outcome::Undone;
            }
        });
        tx.script("COMMIT").await?;
        Ok(())
    }

    async fn roll_back_early(&self, tx: &mut Connection<'_>) -> Result<()> {
        self.log("sends ROLLBACK");
        self.update_transaction(|scope| scope.early_rollback = scope.early_rollback.or(Some(EarlyEnd::Sent)));
        tx.script("ROLLBACK").await?;
        self.update_transaction(|scope| scope.early_rollback = Some(EarlyEnd::Confirmed));
        Ok(())
    }

    fn arm_cut(&self, request: Request, nth: u64, loss: Loss) {
        let Some(proxy) = &self.instance().proxy else { return };
        self.log(&format!("loses the {loss:?} of match {nth} of {request:?}"));
        self.stage.history.borrow_mut().cuts += 1;
        match loss {
            Loss::Request => proxy.drop_request(request, nth),
            Loss::Reply => proxy.swallow_reply(request, nth),
        };
    }

    /// Adds a guard to the program, unless the lock is busy.
    async fn acquire(&self, kind: Kind, account: Account) -> Result<()> {
        self.note_request(&[account]);
        self.note_plain_request(&[account], Situation::PlainLockBesideTransaction);
        let lock = self.stage.lock(&self.instance().locks, kind, &[account]).wait(Duration::from_millis(50));
        let lock = if self.position.owner.is_some() { lock.ignore_transactions() } else { lock };

        let request = self.add_request(&Call { kind, ..Call::new(Form::Plain, vec![account], Vec::new()) });
        match self.add_guard(request, lock, kind, account).await {
            Ok(_) | Err(Error::Busy { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Adds a guard to the program, and lets the following steps pay under its lock.
    async fn acquire_kept(&mut self, kind: Kind, account: Account) -> Result<()> {
        let call = Call::like_kept_guard(kind, account);
        self.note_call(&call);
        let lock = self.stage.lock(&self.instance().locks, kind, &[account]);
        let hold = self.add_guard(self.add_request(&call), lock, kind, account).await?;

        let mut history = self.stage.history.borrow_mut();
        history.holds[hold].is_kept = self.position.keeps_lock_of(&call);
        history.count(Situation::KeptGuard);
        self.position.add_locks_of(&call);
        Ok(())
    }

    /// Acquires `lock` for the program, and returns the index of its hold.
    async fn add_guard(
        &self,
        request: usize,
        lock: Lock,
        kind: Kind,
        account: Account,
    ) -> Result<usize, Error> {
        let result = lock.acquire().await;
        self.log(&format!(
            "acquires a guard for {kind:?}[{account}]: {:?}",
            result.as_ref().map(drop).map_err(Error::kind)
        ));

        let guard = result.inspect_err(|error| {
            let mut history = self.stage.history.borrow_mut();
            history.answer(request, Answer::of_error(error.kind(), &error.to_string()));
            history.errors.push((error.kind(), error.to_string()));
        })?;
        self.stage.history.borrow_mut().answer(request, Answer::Admitted);
        let hold = self.begin_hold(kind, account);
        self.program.guards.borrow_mut().push(Rc::new((guard, hold)));
        Ok(hold)
    }

    async fn run_under_guard(&self, steps: &[Step], connection: Option<Connection<'_>>) -> Result<()> {
        let newest = self.program.guards.borrow().last().cloned();
        let Some((guard, hold)) = newest.as_deref() else { return self.clone().run(steps, connection).await };

        let mut inner = self.clone();
        let Hold { account, root, .. } = self.stage.history.borrow().holds[*hold];
        inner.roots.entry(account).or_insert(root);
        inner.position.held_unchecked.push(account);
        inner.position.nesting.enter_guard(account);
        guard.run(inner.run(steps, connection)).await?
    }

    /// Records what the rules predict for `call`, and returns the index of that request.
    fn add_request(&self, call: &Call) -> usize {
        let requests = &mut self.stage.history.borrow_mut().requests;
        requests.push(history::Request {
            program: self.program.number,
            call: call.to_string(),
            prediction: self.position.predict(call),
            answer: Answer::Missing,
        });
        requests.len() - 1
    }

    /// Records the paths of `call`, and those that it shares with the transactions around a `requires_new` call.
    fn note_call(&self, call: &Call) {
        self.note_request(&call.paths);
        if call.form.is_outside_service() {
            self.note_plain_request(&call.paths, Situation::OutsiderBesideTransaction);
        } else if call.form.is_plain() {
            self.note_plain_request(&call.paths, Situation::PlainLockBesideTransaction);
        }

        let mut history = self.stage.history.borrow_mut();
        let mut paths = self.program.paths.borrow_mut();
        if call.is_fenced() {
            paths.fenced.extend(&call.paths);
        }

        let has_unfenced_path = call.paths.iter().any(|account| self.unfenced_paths.contains(account));
        if call.form == Form::RequiresNew && call.is_fenced() && has_unfenced_path {
            let paths = call.paths.iter().map(|account| self.stage.path(*account));
            history.paths_fenced_in_unfenced_calls.extend(paths);
        }
    }

    /// Counts `situation` if the open transaction of another program keeps one of `accounts`.
    fn note_plain_request(&self, accounts: &[Account], situation: Situation) {
        let mut history = self.stage.history.borrow_mut();
        let is_kept_by_other = |hold: &Hold| {
            let is_open = hold.scope.is_some_and(|scope| history.transaction_of(scope).body_ended.is_none());
            hold.is_kept && is_open && hold.program != self.program.number
        };
        if history.holds.iter().any(|hold| accounts.contains(&hold.account) && is_kept_by_other(hold)) {
            history.count(situation);
        }
    }

    fn note_request(&self, accounts: &[Account]) {
        self.program.paths.borrow_mut().all.extend(accounts);
        self.stage.requested.borrow_mut().extend(accounts);
    }

    /// Records that a lock is held from now on, and returns the index of that hold.
    fn begin_hold(&self, kind: Kind, account: Account) -> usize {
        let now = self.stage.clock.tick();
        let holds = &mut self.stage.history.borrow_mut().holds;
        let index = holds.len();
        holds.push(Hold {
            program: self.program.number,
            account,
            kind,
            root: self.roots.get(&account).copied().unwrap_or(index),
            scope: self.scope,
            from: now,
            until: now,
            is_kept: false,
        });
        index
    }

    /// Extends the holds of the program's guards to the present, if zklock confirms them.
    fn confirm_guards(&self) {
        for (guard, hold) in self.program.guards.borrow().iter().map(|entry| &**entry) {
            let now = self.stage.clock.tick();
            if guard.is_held() {
                self.stage.history.borrow_mut().holds[*hold].until = now;
            }
        }
    }

    /// Records what the ignored errors say now. The error of a joined call changes when its transaction is rolled back.
    fn review_ignored_errors(&self) {
        let mut history = self.stage.history.borrow_mut();
        for (scope, error) in self.program.ignored_errors.take() {
            let Some(earlier) = history.scopes[scope].failure else { continue };
            let is_retryable = zklock::is_retryable(&*error);
            let may_have_committed = zklock::may_have_committed(&*error);

            history.scopes[scope].final_failure =
                Some(Failure { is_retryable, may_have_committed, ..earlier });
            if earlier.may_have_committed && !may_have_committed {
                history.count(Situation::InnerErrorUndone);
            }
        }
    }

    fn update_transaction(&self, update: impl FnOnce(&mut Scope)) {
        let scopes = &mut self.stage.history.borrow_mut().scopes;
        if let Some(transaction) = self.scope.map(|scope| scopes[scope].transaction) {
            update(&mut scopes[transaction]);
        }
    }

    fn instance(&self) -> &Instance {
        &self.stage.instances[self.program.number % 2]
    }

    fn log(&self, text: &str) {
        self.stage.log(self.program.number, text);
    }
}
