//! Processes of both versions make deposits in one ledger, with every form of locked call.
//!
//! A deposit reads the highest balance and inserts the next one. No row lock or conflict protects that, so only zklock
//! keeps two deposits from overlapping. [`count_lost_deposits`] stops each call at the moments when an overlap is possible.

use std::{future::ready, time::Duration};

use futures_util::future::{LocalBoxFuture, try_join_all};
use tokio::{sync::oneshot, time::sleep, try_join};
use zklock::sqlx::{self, AssertSqlSafe};

use crate::{
    support::{Outcome, SOON},
    versions::{Refused, Service as _, builder, new, old},
};

pub(crate) const PATH: &str = "/ledger";

const BALANCE: &str = "SELECT balance FROM ledger ORDER BY balance DESC LIMIT 1";

/// How long a call waits for a holder that the test has stopped.
const BRIEF_WAIT: Duration = Duration::from_millis(100);

/// How many deposits each caller makes while all callers compete.
const ROUNDS: i64 = 10;

/// The way in which a deposit gets its lock and its transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    /// A plain mutex protects statements that run on the pool.
    Guard,
    /// A read lock does the same, which is safe only beside exclusive locks.
    Reader,
    /// The only permit of a semaphore does the same.
    Permit,
    Transactional,
    Unfenced,
    /// A function joins a transaction that zklock began.
    InnerJoined,
    /// A transaction that zklock began keeps a plain mutex.
    InnerGuard,
    /// A function joins a transaction that the application began.
    Joined,
    /// `until_commit` gives the lock to a transaction that the application began.
    UntilCommit,
}

/// A process, and the form of its calls.
pub(crate) type Caller<'a> = (&'a dyn Process, Form);

/// Lets each of the `old` callers meet each of the `new` ones, and then lets all of them compete. Returns how many of the
/// successful deposits are missing from the balance.
pub(crate) async fn count_lost_deposits(old: &[Caller<'_>], new: &[Caller<'_>]) -> Outcome<i64> {
    let (observer, _) = new[0];
    let mut expected = observer.balance().await?;

    for &one in old {
        for &other in new {
            expected += meet(one, other).await?;
            expected += meet(other, one).await?;
        }
    }

    let keep_calling = async |&(process, form): &Caller<'_>| {
        for _ in 0..ROUNDS {
            let script =
                Script { under_lock: Box::pin(sleep(Duration::from_millis(2))), ..Script::default() };
            process.deposit(form, script).await.map_err(|error| format!("{form:?}: {error}"))?;
        }
        Outcome::Ok(ROUNDS)
    };
    expected += try_join_all(old.iter().chain(new).map(keep_calling)).await?.iter().sum::<i64>();

    Ok(expected - observer.balance().await?)
}

/// Makes calls of `second` in the middle of two calls of `first`. Returns the number of successful deposits.
async fn meet((first, first_form): Caller<'_>, (second, second_form): Caller<'_>) -> Outcome<i64> {
    let explain = |error| format!("{second_form:?} during {first_form:?}: {error}");

    // The second call commits after the first one has begun its transaction, and before it has its lock.
    let (before_lock, stop) = Stop::new();
    try_join!(
        first.deposit(first_form, Script { before_lock, ..Script::default() }),
        stop.meanwhile(second.deposit(second_form, Script::default())),
    )
    .map_err(explain)?;

    // The second call arrives while the first one has read the balance, and has not committed yet.
    let (under_lock, stop) = Stop::new();
    let intrude = async {
        match second.deposit(second_form, Script { wait: BRIEF_WAIT, ..Script::default() }).await {
            Ok(()) => Ok(1),
            Err(refused) if refused.is_retryable => Ok(0),
            Err(refused) => Err(refused),
        }
    };
    let holder = first.deposit(first_form, Script { under_lock, ..Script::default() });
    let ((), intrusions) = try_join!(holder, stop.meanwhile(intrude)).map_err(explain)?;

    Ok(3 + intrusions)
}

/// Stops a call at one of its steps. The other call cannot run in that step itself, because it would be a nested call.
struct Stop {
    arrived: oneshot::Receiver<()>,
    resume: oneshot::Sender<()>,
}

impl Stop {
    fn new() -> (Step, Self) {
        let (arrive, arrived) = oneshot::channel();
        let (resume, resumed) = oneshot::channel();
        let step = async move {
            arrive.send(()).expect("the test is waiting");
            resumed.await.expect("the test resumes the call");
        };
        (Box::pin(step), Self { arrived, resume })
    }

    async fn meanwhile<T>(self, work: impl Future<Output = Result<T, Refused>>) -> Result<T, Refused> {
        self.arrived.await.map_err(Refused::by_body)?;
        let result = work.await?;
        self.resume.send(()).map_err(|()| Refused::by_body("the stopped call has ended"))?;
        Ok(result)
    }
}

/// The `wait` of one deposit, and the steps that it awaits on its way.
pub(crate) struct Script {
    pub(crate) wait: Duration,
    /// Runs before the call asks for its lock. A transaction that precedes the lock has made its first read by then.
    pub(crate) before_lock: Step,
    /// Runs after the deposit has read the balance, and before other connections can see its entry.
    pub(crate) under_lock: Step,
}

type Step = LocalBoxFuture<'static, ()>;

impl Default for Script {
    fn default() -> Self {
        Self { wait: SOON, before_lock: no_step(), under_lock: no_step() }
    }
}

fn no_step() -> Step {
    Box::pin(ready(()))
}

/// A `Locks` of either version, with a pool of its own.
pub(crate) trait Process {
    fn deposit(&self, form: Form, script: Script) -> LocalBoxFuture<'_, Result<(), Refused>>;
    fn balance(&self) -> LocalBoxFuture<'_, Outcome<i64>>;
}

#[derive(Clone, Copy)]
pub(crate) enum Version {
    Old,
    New,
}

impl Version {
    /// Starts a process whose transactions run at READ COMMITTED.
    pub(crate) async fn start(self, locks: &str, database: &str) -> Outcome<Box<dyn Process>> {
        self.start_at("READ COMMITTED", locks, database).await
    }

    /// Starts a process whose transactions run at the isolation `level`.
    pub(crate) async fn start_at(
        self,
        level: &str,
        locks: &str,
        database: &str,
    ) -> Outcome<Box<dyn Process>> {
        let on_postgres = format!("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {level}");
        let on_mariadb = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
        Ok(match (self, database.starts_with("postgres")) {
            (Self::Old, true) => Box::new(old::OnPostgres::with_ledger(locks, database, on_postgres).await?),
            (Self::Old, false) => Box::new(old::OnMariaDb::with_ledger(locks, database, on_mariadb).await?),
            (Self::New, true) => Box::new(new::OnPostgres::with_ledger(locks, database, on_postgres).await?),
            (Self::New, false) => Box::new(new::OnMariaDb::with_ledger(locks, database, on_mariadb).await?),
        })
    }
}

/// Expands to the value whose method `transaction` lets zklock begin an outer transaction. The release needs a path for that.
macro_rules! outer {
    (old, $locks:expr, $form:expr) => {
        $locks.mutex(format!("/requests/{:?}", $form).as_str())
    };
    (new, $locks:expr, $form:expr) => {
        $locks
    };
}

macro_rules! process {
    ($version:ident, $zklock:ident, $name:ident, $database:ident, $connection:ident) => {
        const _: () = {
            use sqlx::$connection as Connection;
            use $zklock::{Lock, Locks, zk_lock};

            impl $version::$name {
                /// Connects with a pool that runs `setting` on each new connection, and creates the ledger.
                async fn with_ledger(locks: &str, database: &str, setting: String) -> Outcome<Self> {
                    let pool = sqlx::pool::PoolOptions::<sqlx::$database>::new().max_connections(8);
                    let pool = pool.after_connect(move |connection, _| {
                        let setting = sqlx::raw_sql(AssertSqlSafe(setting.clone()));
                        Box::pin(async move { setting.execute(connection).await.map(drop) })
                    });
                    let pool = pool.connect(database).await?;

                    let builder = builder!($zklock, locks, database, pool.clone());
                    let builder = builder.default_timeout(2 * SOON).default_wait(SOON);
                    let process = Self { locks: builder.connect().await?, pool };

                    process.execute("CREATE TABLE IF NOT EXISTS ledger (balance BIGINT NOT NULL)").await?;
                    process.execute("INSERT INTO ledger VALUES (0)").await?;
                    Ok(process)
                }

                async fn deposit_under(&self, lock: Lock, script: Script) -> Result<(), Refused> {
                    script.before_lock.await;
                    let guard = lock.wait(script.wait).acquire().await?;
                    add_entry(&mut *self.pool.acquire().await?, script.under_lock).await?;
                    Ok(guard.release().await?)
                }

                async fn deposit_on_pool(&self, form: Form, script: Script) -> Result<(), Refused> {
                    let Script { wait, before_lock, under_lock } = script;
                    before_lock.await;
                    match form {
                        Form::Unfenced => Box::pin(unfenced(&self.locks, wait, under_lock)).await,
                        _ => Box::pin(fenced(&self.locks, wait, under_lock, &self.pool)).await,
                    }
                }

                async fn deposit_inside_zklock(&self, form: Form, script: Script) -> Result<(), Refused> {
                    let body =
                        async |tx: &mut Connection| deposit_inside(&self.locks, form, script, tx).await;
                    outer!($version, self.locks, form).transaction(body).await
                }

                async fn deposit_inside_application(
                    &self,
                    form: Form,
                    script: Script,
                ) -> Result<(), Refused> {
                    let mut tx = self.pool.begin().await?;
                    deposit_inside(&self.locks, form, script, &mut tx).await?;
                    Ok(tx.commit().await?)
                }
            }

            impl Process for $version::$name {
                fn deposit(&self, form: Form, script: Script) -> LocalBoxFuture<'_, Result<(), Refused>> {
                    let locks = &self.locks;
                    match form {
                        Form::Guard => Box::pin(self.deposit_under(locks.mutex(PATH), script)),
                        Form::Reader => Box::pin(self.deposit_under(locks.read(PATH), script)),
                        Form::Permit => Box::pin(self.deposit_under(locks.semaphore(PATH, 1), script)),
                        Form::Transactional | Form::Unfenced => Box::pin(self.deposit_on_pool(form, script)),
                        Form::InnerJoined | Form::InnerGuard => {
                            Box::pin(self.deposit_inside_zklock(form, script))
                        }
                        Form::Joined | Form::UntilCommit => {
                            Box::pin(self.deposit_inside_application(form, script))
                        }
                    }
                }

                fn balance(&self) -> LocalBoxFuture<'_, Outcome<i64>> {
                    Box::pin(self.number(BALANCE))
                }
            }

            /// Makes a deposit in the open transaction `tx`, which continues after the locked call has returned.
            async fn deposit_inside(
                locks: &Locks,
                form: Form,
                script: Script,
                tx: &mut Connection,
            ) -> Result<(), Refused> {
                // Above READ COMMITTED, this read takes the snapshot.
                sqlx::raw_sql(BALANCE).execute(&mut *tx).await?;
                script.before_lock.await;

                let lock = locks.mutex(PATH).wait(script.wait);
                match form {
                    Form::InnerGuard => {
                        let _guard = Box::pin(lock.acquire()).await?;
                        add_entry(tx, no_step()).await?;
                    }
                    Form::UntilCommit => {
                        Box::pin(lock.until_commit(tx)).await?;
                        add_entry(tx, no_step()).await?;
                    }
                    _ => Box::pin(fenced(locks, script.wait, no_step(), tx)).await?,
                }

                script.under_lock.await;
                Ok(())
            }

            #[zk_lock(path = "/ledger", wait = wait, locks = locks, transactional, crate = $zklock)]
            async fn fenced(
                locks: &Locks,
                wait: Duration,
                pause: Step,
                #[tx(join)] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add_entry(tx, pause).await
            }

            #[zk_lock(path = "/ledger", wait = wait, locks = locks, transactional(unfenced), crate = $zklock)]
            async fn unfenced(
                locks: &Locks,
                wait: Duration,
                pause: Step,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add_entry(tx, pause).await
            }

            async fn add_entry(connection: &mut Connection, pause: Step) -> Result<(), Refused> {
                let balance: i64 = sqlx::query_scalar(BALANCE).fetch_one(&mut *connection).await?;
                pause.await;
                let insert = format!("INSERT INTO ledger VALUES ({})", balance + 1);
                sqlx::raw_sql(AssertSqlSafe(insert)).execute(connection).await?;
                Ok(())
            }
        };
    };
}

process!(old, old_zklock, OnPostgres, Postgres, PgConnection);
process!(old, old_zklock, OnMariaDb, MySql, MySqlConnection);
process!(new, zklock, OnPostgres, Postgres, PgConnection);
process!(new, zklock, OnMariaDb, MySql, MySqlConnection);
