//! Gives a lock to a PostgreSQL transaction of any library.
//!
//! If the transaction's database stores the locks, the call first tries to take transaction locks
//! directly, in one statement. Otherwise it waits in the store's queue, and then lets the transaction
//! take over: the advisory locks and the fence rows come first, and the queue entries go last.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use uuid::Uuid;

use super::{Purpose, reentered};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::boxed,
    call::{
        acquire::{
            Acquired, LockRequest, Trace, Via, acquire_all, as_running_call, busy::OPEN_TRANSACTION,
            check_open, check_timeout, with_connection,
        },
        admission::{Admission, Attempted, Attempts, Deadline, FirstGrant, Reply, room},
        chain,
        granted::Call,
        nested_wait::{self, Wait},
        route,
    },
    error::{Error, Topic, code::pg},
    handle::waiting_room::Caller,
    hold::{Contender, Done, Grant, Hold, Lease},
    observe::Health,
    options::LockOptions,
    path::{LockPath, list::Paths},
    store::Expected,
    token::Ensemble,
    transaction::{
        self, Backend, Claim, DynTransaction, ONCE_TABLE, Once, RowStatus, RowWait, Scope, SqlError,
        TimeLeft,
        until_commit::{
            Survey, check_transaction,
            function::{Arguments, Outcome, Target},
            held::{self, Entry, MOST_HELD},
            holder,
            install::{InstallOutcome, install},
            outside, owner,
            watch::{Watched, last_writer, may_deadlock, watch},
        },
    },
};

/// How long a call tries to take its locks directly.
const BRIEF_WAIT: Duration = Duration::from_millis(50);

/// The shortest wait at a fence row. A limit of zero would mean no limit to PostgreSQL.
const SHORTEST_WAIT: Duration = Duration::from_millis(5);

/// How long a call with a grant waits for the path's advisory lock. Other calls take that lock for a
/// moment when they check the queue.
const TAKEOVER_WAIT: Duration = Duration::from_millis(500);

/// How much later a transaction that locks its paths in sorted order starts each watch, which is a
/// wait for its fence rows without a grant.
const IN_ORDER_DELAY: Duration = Duration::from_millis(100);

/// The pauses between attempts to take the locks directly. They let the store's queue drain.
const HOLD_BACK: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(16));

/// The time that even a call with a `wait` of zero allows for creating tables, and that a grant gets
/// beyond its `timeout` for advancing the fence rows.
const SETUP_TIME: Duration = Duration::from_secs(3);

pub(super) async fn lock(
    request: LockRequest,
    tx: &mut dyn DynTransaction,
    purpose: Purpose,
) -> Result<Call, Error> {
    let LockRequest { locks, paths, options, written } = &request;
    locks.databases().until_commit().mark_as_used();
    let trace = Trace::start(&request, request.take_permit(&Via::Join)?);
    let wait = Wait { limit: options.wait, is_default: written.wait_is_default };
    let until = nested_wait::wait_until(wait, trace.asked, paths.first(), chain::current().as_deref());
    let hold = Locking { request: &request, tx, purpose, asked: trace.asked, until }.run().await;
    let guard = trace.finish(locks.clone(), hold)?;
    if let Some(pool) = outside::pool_for_sweeps(locks.databases()) {
        drop(locks.databases().pool_states().of(&pool).sweep_if_due(&pool, locks.store()));
    }
    Ok(Call::new(guard, false))
}

/// Claims the key `once` in the table to which the transaction's `search_path` leads. [`lock`] has created that table.
pub(super) async fn claim(
    call: &Call,
    tx: &mut dyn DynTransaction,
    once: &Arc<Once>,
) -> Result<Claim, Error> {
    let table = Arc::from(ONCE_TABLE);
    let databases = call.guard.locks().databases();
    if let Some(pool) = once.keep.and_then(|_| outside::pool_for_sweeps(databases)) {
        databases.pool_states().of(&pool).sweep_once_records(&pool, &table);
    }

    // An enclosing joined call has registered its key under the address of sqlx's connection.
    let tx: &mut dyn DynTransaction = match tx.connection() {
        Backend::Postgres(connection) => connection,
        _ => tx,
    };
    let path = &once.first_path;

    // The server limits this wait. If the lock has ended, the call reports that instead of running its body.
    let time_left = TimeLeft::now(call.guard.hold());
    let scope = Scope::UntilCommit { time_left: None };
    let claim = transaction::claim::<sqlx::Postgres, _>(tx, scope, &table, once).await;
    claim.inspect(|_| drop(time_left.restore(call.guard.hold()))).map_err(|error| match error {
        sqlx::Error::Configuration(reason) => {
            Error::config(format!("the database refused `until_commit` for lock \"{path}\": {reason}"))
        }
        error => SqlError::from_sqlx(error).before_the_body(path),
    })
}

/// One call's attempts to get its locks.
struct Locking<'a> {
    request: &'a LockRequest,
    tx: &'a mut dyn DynTransaction,
    purpose: Purpose,
    asked: Tick,
    /// The end of the wait.
    until: Tick,
}

impl Locking<'_> {
    async fn run(mut self) -> Result<Arc<Hold>, Error> {
        let LockRequest { locks, paths, options, written } = self.request;
        let _delays_shutdown = locks.delay_shutdown();
        check_open(locks)?;
        check_timeout(paths.first(), *options)?;
        check_transaction(self.tx, paths.first()).await?;

        let starts_directly =
            !locks.databases().until_commit().needs_survey() && self.purpose != Purpose::BodyWithKey;
        if starts_directly && let Some(parts) = self.take_directly(paths, None).await? {
            return Ok(Hold::several(&parts));
        }

        let survey = self.survey().await?;
        let mut listed = Vec::new();
        let mut missing = Vec::new();
        for path in paths.iter() {
            let entry = survey.held.0.get(&self.id(path));
            match entry.filter(|entry| entry.is_transaction_lock || self.purpose == Purpose::Token) {
                Some(entry) => listed.push((path, *entry)),
                None => missing.push(Ok(path.clone())),
            }
        }

        // A call without a body adds no holder, because its transaction already has these paths.
        if self.purpose != Purpose::Token {
            for (path, entry) in &listed {
                boxed(reentered::wait_for_holder(self.request, path, entry.attempt, self.asked, self.until))
                    .await?;
            }
        }

        let mut parts = Vec::new();
        if !missing.is_empty() {
            let missing = Paths::new(missing)?;
            let left =
                survey.seconds_left.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default());
            let outer = nested_wait::OuterLocks {
                end: left.map_or(Tick::NEVER, |left| self.asked + left),
                is_out_of_order: *missing.first().as_str() < *survey.highest,
            };
            self.until = outer.shorten(self.until, written.wait_is_default, self.asked);

            let has_tried = starts_directly && listed.is_empty();
            parts = match if has_tried { None } else { self.take_directly(&missing, Some(&survey)).await? } {
                Some(parts) => parts,
                None => self.queue(&missing, &survey).await?,
            };
        }

        parts.extend(listed.into_iter().map(|(path, entry)| self.hold(path, entry)));
        parts.sort_by(|one, other| one.path().cmp(other.path()));
        Ok(Hold::several(&parts))
    }

    /// Reads the state of the transaction, and creates the function and the tables if they are missing.
    async fn survey(&mut self) -> Result<Survey, Error> {
        let LockRequest { locks, paths, .. } = self.request;
        let needs_once = self.purpose == Purpose::BodyWithKey;
        let until = self.until.max(self.asked + SETUP_TIME);
        let began = Instant::now();
        let survey = Survey::read(self.tx, needs_once).await.map_err(|error| self.failed(error))?;
        if needs_once {
            locks.databases().until_commit().check_once_table(&survey, began, paths.first())?;
        }

        if survey.is_installed {
            return Ok(survey);
        }

        let ensemble = locks.store().ensemble(until).await?;
        loop {
            let installed = install(self.tx, locks.databases(), &survey, ensemble, needs_once).await;
            match installed.map_err(|error| self.failed(error))? {
                InstallOutcome::Done => return Ok(survey),
                InstallOutcome::Busy if locks.clock().now() < until => {}
                InstallOutcome::Busy => {
                    let holder = "a transaction that is creating zklock's tables".to_owned();
                    return Err(self.busy(paths.first().clone(), Some(holder)));
                }
                InstallOutcome::Refused(reason) => {
                    return Err(Error::config(format!(
                        "a function or a table that `until_commit` needs for lock \"{}\" is missing and cannot \
                         be created ({reason}); run the SQL of `zklock::until_commit_function_sql`, \
                         `fence_table_sql` and `once_table_sql` in a migration",
                        paths.first()
                    )));
                }
            }
        }
    }

    /// Tries to take transaction locks without a queue entry. Returns `None` if the call must queue.
    ///
    /// A call has no `survey` only after an earlier call has been accepted by the same fence table.
    async fn take_directly(
        &mut self,
        paths: &Paths,
        survey: Option<&Survey>,
    ) -> Result<Option<Vec<Arc<Hold>>>, Error> {
        let LockRequest { locks, options, .. } = self.request;
        if !route::may_lock_directly(self.request, paths) {
            return Ok(None);
        }

        let context = locks.databases().until_commit();
        let count = paths.iter().count();
        // Leave half of a short `wait` for the queue, which can name the holder in `Error::Busy`.
        let until = self.asked + BRIEF_WAIT.min(self.until.since(self.asked) / 2);
        let mut backoff = HOLD_BACK;

        while let Some(session) = self.session(paths) {
            let ensemble = session.ensemble;
            if let Some(survey) = survey {
                self.claim_table(survey, ensemble, None).await?;
            }

            let attempt = Uuid::new_v4();
            let target =
                |path| Target { path, fence_key: locks.store().fence_key(path), token: None, attempt };
            let words = |path| held::without_token(&held::id(&ensemble.to_bytes(), path), ensemble, attempt);
            let path_wait = until.remaining() / u32::try_from(count).unwrap_or(u32::MAX);
            let arguments = Arguments {
                targets: paths.iter().map(target).collect(),
                ensemble,
                alias: None,
                known_floor: None,
                has_room: true,
                session: Some(session),
                held_words: paths.iter().map(words).collect::<Vec<_>>().join(" "),
                path_wait,
                row_wait: path_wait.max(SHORTEST_WAIT),
                options: *options,
                timeout_is_default: self.request.written.timeout_is_default,
                grace: locks.grace(),
            };

            match arguments.call(self.tx, context).await.map_err(|error| self.failed(error))? {
                Outcome::Ready { token: Some(token), .. } => {
                    let entry = Entry { token, attempt, is_transaction_lock: true };
                    return Ok(Some(paths.iter().map(|path| self.hold(path, entry)).collect()));
                }
                Outcome::Busy(path) if Tick::now() < until && !locks.store().has_slow_queue(&path) => {
                    locks.background().sleep_until(until.min(Tick::now() + backoff.next_pause())).await;
                }
                _ => break,
            }
        }

        Ok(None)
    }

    /// Gets the locks from the store's queue, and lets the transaction take them over.
    async fn queue(&mut self, paths: &Paths, survey: &Survey) -> Result<Vec<Arc<Hold>>, Error> {
        let LockRequest { locks, options, written, .. } = self.request;
        let asked = self.asked;
        let deadline = Deadline::strict(self.asked, self.until);
        let padded = LockOptions {
            timeout: options.timeout.map(|timeout| timeout.saturating_add(SETUP_TIME)),
            wait: (self.until != Tick::NEVER).then(|| self.until.since(asked)),
            ..*options
        };
        let request =
            LockRequest { locks: locks.clone(), paths: paths.clone(), options: padded, written: *written };
        let admission = Admission::new(request.clone(), deadline);

        let first = FirstGrant::Pending(Box::pin(async move {
            let granting = acquire_all(&request.locks, &request.paths, padded, false, Via::Queue, asked);
            room::first_grant(&request, as_running_call(with_connection(granting))).await
        }));

        let mut attempts = TakeOvers { locking: self, paths, survey, blocked: None };
        let (path, named) = match admission.run(first, &mut attempts).await {
            Ok(hold) => {
                // If the restart fails, dropping `granted` releases the locks.
                let mut granted = Acquired { locks, holds: hold.parts().to_vec() };
                hold.restart(options.timeout).map_err(|reason| hold.error(reason).with_rolled_back(true))?;
                return Ok(std::mem::take(&mut granted.holds));
            }
            Err(Error::Busy { path, holder, .. }) => (path, holder),
            Err(error) => return Err(error),
        };

        let has_name = named.as_deref().is_some_and(|name| name != OPEN_TRANSACTION);
        let path = if has_name { path } else { attempts.blocked.unwrap_or(path) };
        // Trust the holder that the store names only if the locks are in this database. Any other store does
        // not see the transaction that has the fence row, and would name a call that only waits for that row.
        if has_name && locks.databases().until_commit().has_home() {
            return Err(self.busy(path, named));
        }

        let writer =
            holder(self.tx, &locks.store().fence_key(&path)).await.map_err(|error| self.failed(error))?;
        Err(self.busy(path, writer.or(named)))
    }

    /// Lets the transaction take over the granted `hold`. If another transaction has one of the paths,
    /// this returns that path.
    async fn take_over(
        &mut self,
        paths: &Paths,
        hold: &Arc<Hold>,
        survey: &Survey,
        row_wait: Duration,
    ) -> Result<Option<LockPath>, Error> {
        let LockRequest { locks, options, .. } = self.request;
        let ids: Vec<_> = hold.parts().iter().map(|part| self.id(part.path())).collect();

        // The transaction lists at most `MOST_HELD` paths in its setting `zklock.held`. If these paths do not
        // all fit, they fill that list up, so that the transaction takes no more advisory locks. A waiter
        // could otherwise queue behind such a lock while it keeps the grant of an earlier path, which this
        // transaction has at the fence row and needs in order to re-enter.
        let has_room = survey.held.0.len() + ids.len() <= MOST_HELD;
        let list = |is_transaction_lock| {
            let mut all = survey.held.clone();
            for (id, part) in ids.iter().zip(hold.parts()) {
                if all.0.len() < MOST_HELD || all.0.contains_key(id) {
                    all.0.insert(
                        id.clone(),
                        Entry { token: part.token(), attempt: part.attempt(), is_transaction_lock },
                    );
                }
            }
            all
        };

        let ensemble = hold.token().ensemble();
        let alias = hold.parts().first().and_then(|part| part.ensemble_alias());
        self.claim_table(survey, ensemble, alias).await?;

        // Without a session, the database function takes no advisory lock on the paths, as if the
        // locks were stored elsewhere.
        let session = if locks.databases().allows_transaction_locks() { self.session(paths) } else { None };
        // An advisory lock excludes plain guards only if the grant was still valid when that lock was taken.
        // Such a path is therefore added to `zklock.held` by a second statement, after a check of the grant.
        let may_lock = session.is_some() && has_room;
        if may_lock {
            hold.parts().iter().for_each(|part| part.forbid_handover());
        }

        let known_floor = outside::floor(locks.databases(), survey, ensemble).await;
        let arguments = Arguments {
            targets: hold.parts().iter().map(|part| target(part)).collect(),
            ensemble,
            alias,
            known_floor,
            has_room,
            session,
            held_words: if may_lock { survey.held.to_string() } else { list(false).to_string() },
            path_wait: TAKEOVER_WAIT,
            row_wait: row_wait.max(SHORTEST_WAIT),
            options: *options,
            timeout_is_default: self.request.written.timeout_is_default,
            grace: locks.grace(),
        };

        match arguments
            .call(self.tx, locks.databases().until_commit())
            .await
            .map_err(|error| self.failed(error))?
        {
            Outcome::Ready { is_local, .. } => {
                hold.check().map_err(|reason| hold.error(reason).with_rolled_back(true))?;
                if may_lock {
                    reentered::remember(hold);
                    list(is_local).write(self.tx).await.map_err(|error| self.failed(error))?;
                }
                if !(is_local && has_room) {
                    locks.mixed_use().on_fence_only(hold, self.request.written.template);
                }
                Ok(None)
            }
            Outcome::Busy(path) => Ok(Some(path)),
            Outcome::Queue => Ok(Some(paths.first().clone())),
            Outcome::Refused(error) => {
                owner::forget_tables(locks.databases());
                Err(error)
            }
        }
    }

    /// Fails if the transaction's fence table belongs to another lock store.
    async fn claim_table(
        &mut self,
        survey: &Survey,
        ensemble: Ensemble,
        alias: Option<Ensemble>,
    ) -> Result<(), Error> {
        let LockRequest { locks, paths, .. } = self.request;
        let claimed = boxed(owner::claim_table(self.tx, locks.databases(), survey, ensemble, alias)).await;
        claimed.map_err(|error| self.failed(error))?.map_err(|foreign| foreign.to_error(paths.first()))
    }

    /// Returns the session of this process, if its locks are stored in PostgreSQL.
    fn session(&self, paths: &Paths) -> Option<Expected> {
        let store = self.request.locks.store();
        let session = store.expected(paths)?;
        let is_postgres = store.transaction_lock_database() == Some(std::any::TypeId::of::<sqlx::Postgres>());
        is_postgres.then_some(session)
    }

    /// Returns the id under which the transaction lists `path` in `zklock.held`. All `Locks` on one
    /// PostgreSQL store use the same id, because they would otherwise wait for the transaction's own
    /// advisory lock.
    fn id(&self, path: &LockPath) -> String {
        match self.session(&path.clone().into()) {
            Some(session) => held::id(&session.ensemble.to_bytes(), path),
            None => held::id(&self.request.locks.id().to_be_bytes(), path),
        }
    }

    /// Returns the hold through which this call uses a lock that belongs to the transaction.
    fn hold(&self, path: &LockPath, Entry { token, attempt, .. }: Entry) -> Arc<Hold> {
        let LockRequest { locks, options, .. } = self.request;
        let grant =
            Grant { path: path.clone(), options: *options, token, attempt, lease: Lease::unlimited() };
        let hold = Hold::new(grant, Box::new(ReleasedByCommit));
        if self.purpose != Purpose::Token {
            locks.reaper().watch(&hold);
        }
        hold
    }

    fn busy(&self, path: LockPath, holder: Option<String>) -> Error {
        Error::busy(path, self.request.locks.clock().elapsed(self.asked), holder)
    }

    fn failed(&self, error: SqlError) -> Error {
        let is_outdated = error.sqlstate() == Some(pg::SERIALIZATION_FAILURE);
        let error = error.before_the_body(self.request.paths.first());
        if is_outdated { error.about(Topic::OutdatedSnapshot) } else { error }
    }
}

/// The attempts of a transaction to take over a grant.
struct TakeOvers<'s, 'a> {
    locking: &'s mut Locking<'a>,
    paths: &'s Paths,
    survey: &'s Survey,
    /// The path that another transaction had at the latest attempt.
    blocked: Option<LockPath>,
}

impl TakeOvers<'_, '_> {
    fn fence_keys(&self) -> Vec<String> {
        self.paths.iter().map(|path| self.locking.request.locks.store().fence_key(path)).collect()
    }

    /// Warns if the lock connection gets no replies, although the transaction has just got one.
    fn warn_if_store_is_silent(&self) {
        let locks = &self.locking.request.locks;
        if locks.store().health() == Health::Disconnected {
            locks.databases().until_commit().warn_of_silent_store(self.paths.first());
        }
    }

    /// Returns whether the transaction has other paths, which all sort before these. If two transactions
    /// deadlock, the one that locks out of order must give up. A transaction that is in order therefore
    /// starts its watches later, and ignores the first deadlock that the server reports.
    fn is_in_order(&self) -> bool {
        !self.survey.highest.is_empty() && *self.survey.highest <= *self.paths.first().as_str()
    }
}

impl Attempts for TakeOvers<'_, '_> {
    fn watch_delay(&self) -> Duration {
        if self.is_in_order() { IN_ORDER_DELAY } else { Duration::ZERO }
    }

    fn may_deadlock(&mut self) -> Reply<'_, bool> {
        Box::pin(async move {
            let may_deadlock =
                may_deadlock(self.locking.tx).await.map_err(|error| self.locking.failed(error))?;
            self.warn_if_store_is_silent();
            Ok(may_deadlock)
        })
    }

    fn last_writer(&mut self, _: bool) -> Reply<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let keys = self.fence_keys();
            last_writer(self.locking.tx, &keys).await.map_err(|error| self.locking.failed(error))
        })
    }

    fn caller(&self) -> Caller {
        Caller::OpenOnPostgres
    }

    fn attempt<'f>(&'f mut self, hold: &'f Arc<Hold>, wait: Option<RowWait>) -> Reply<'f, Attempted> {
        Box::pin(async move {
            let limit = wait.map_or(BRIEF_WAIT, |wait| wait.limit);
            self.blocked = self.locking.take_over(self.paths, hold, self.survey, limit).await?;
            Ok(if self.blocked.is_some() { Attempted::Blocked } else { Attempted::Admitted })
        })
    }

    fn watch(&mut self, limit: Duration) -> Reply<'_, RowStatus> {
        Box::pin(async move {
            let locks = &self.locking.request.locks;
            let first = self.paths.first();
            let keys = self.fence_keys();

            let mut watched = watch(self.locking.tx, &keys, limit).await;
            if self.is_in_order() && matches!(watched, Ok(Watched::Deadlock)) {
                let left = self.locking.until.since(locks.clock().now());
                watched = watch(self.locking.tx, &keys, limit.min(left)).await;
            }
            let watched = watched.map_err(|error| self.locking.failed(error))?;
            self.warn_if_store_is_silent();

            if watched == Watched::Deadlock {
                let holder = "a transaction that waits for this one".to_owned();
                return Err(self.locking.busy(first.clone(), Some(holder)));
            }
            Ok(RowStatus::from_reply(watched == Watched::Free))
        })
    }
}

fn target(hold: &Hold) -> Target<'_> {
    Target {
        path: hold.path(),
        fence_key: hold.fence_key(),
        token: Some(hold.token()),
        attempt: hold.attempt(),
    }
}

/// Stands in for the queue entry of a lock that only the end of its transaction releases.
#[derive(Debug)]
struct ReleasedByCommit;

impl Contender for ReleasedByCommit {
    fn release(self: Box<Self>, _: Done) {}
}
