//! Plays one round after another in a database of its own, and checks what each one leaves behind.
//!
//! Programs mostly wait, so many lanes run side by side on one server. This file sets a lane up and plays a
//! round, and `inspection` examines the connections, the locks and the data afterwards.

mod inspection;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use zklock::sqlx::{MySql, Postgres, Sqlite};
use zklock::{Locks, fence_table_sql, once_table_sql};
use zklock_testkit::Proxy;

use crate::checks::{Rule, Violation};
use crate::database::Pool;
use crate::exclusions::Position;
use crate::history::History;
use crate::interpreter::{Instance, Outside, Stage, TIMEOUT, WAIT, run_program};
use crate::language::{ACCOUNTS, Round};
use crate::setups::{Dialect, Servers, Setup};

/// How long anything may take before it counts as hanging. It only has to be far longer than any slow machine needs.
const PATIENCE: Duration = Duration::from_mins(2);

pub(crate) struct Lane {
    servers: Rc<Servers>,
    panics: Panics,
    instances: Rc<[Instance; 2]>,
    outside: Rc<Outside>,
    admin: Pool,
    /// The settings of a connection that zklock has not touched.
    clean_state: Vec<String>,
    rounds: u32,
    patience: Duration,
    /// Whether a round has left something behind that would disturb the next one.
    is_spoiled: bool,
}

/// The outcome of one round.
pub(crate) struct Played {
    pub(crate) violations: Vec<Violation>,
    pub(crate) history: History,
}

/// The messages of unplanned panics in any task, including those that zklock or Tokio has caught.
#[derive(Clone, Default)]
pub(crate) struct Panics(Arc<Mutex<Vec<String>>>);

impl Panics {
    /// Collects the panics of this process from now on. They are still printed.
    pub(crate) fn collect() -> Self {
        let panics = Self::default();
        let messages = Arc::clone(&panics.0);
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            messages.lock().unwrap_or_else(PoisonError::into_inner).push(panic.to_string());
            print(panic);
        }));
        panics
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Lane {
    pub(crate) async fn open(servers: Rc<Servers>, panics: Panics) -> Result<Self> {
        let setup = servers.setup;
        let url = servers.create_database().await?;
        let admin = Pool::new(setup, &url)?;
        eventually(PATIENCE, async || Ok(admin.acquire().await.map(drop)?)).await?;
        admin.script(&schema(setup)).await.context("creating the tables")?;
        let clean_state =
            admin.script(inspection::state_query(setup)).await.context("reading the settings")?;

        let store = servers.create_store().await?;
        let first = connect(setup, &url, store.as_deref()).await?;
        let second = if setup.has_locks_in_memory() {
            // Locks in memory exclude only the calls of one `Locks`.
            Instance { locks: first.locks.clone(), pool: first.pool.clone(), proxy: first.proxy.clone() }
        } else {
            connect(setup, &url, store.as_deref()).await?
        };

        let store = store.unwrap_or(url);
        let connect_outside = async || Ok(Locks::builder(&store).default_wait(WAIT).connect().await?);
        let outside = Rc::new(Outside { locks: eventually(PATIENCE, connect_outside).await?, store });

        let instances = Rc::new([first, second]);
        Ok(Self {
            servers,
            panics,
            instances,
            outside,
            admin,
            clean_state,
            rounds: 0,
            patience: PATIENCE,
            is_spoiled: false,
        })
    }

    /// Runs and checks `round`. An error means that the lane could not be set up.
    pub(crate) async fn play(&mut self, round: &Round) -> Result<Played> {
        if self.is_spoiled {
            self.close().await;
            *self = Self::open(Rc::clone(&self.servers), self.panics.clone()).await?;
        }
        let stage = self.next_stage();

        let inspected = match self.run(&stage, round).await {
            Ok(()) => inspection::inspect(self, &stage).await,
            Err(violation) => Err(violation),
        };
        self.is_spoiled = inspected.is_err();
        let mut violations = inspected.unwrap_or_else(|violation| vec![violation]);

        // The hook cannot tell the lanes apart, so a panic may belong to a round of another lane.
        violations.extend(self.panics.take().into_iter().map(|message| Rule::Panic.because(message)));
        let history = std::mem::take(&mut *stage.history.borrow_mut());
        Ok(Played { violations, history })
    }

    fn next_stage(&mut self) -> Rc<Stage> {
        self.rounds += 1;
        Rc::new(Stage::new(
            self.servers.setup,
            Rc::clone(&self.instances),
            Rc::clone(&self.outside),
            self.admin.clone(),
            self.rounds - 1,
        ))
    }

    async fn run(&self, stage: &Rc<Stage>, round: &Round) -> Result<(), Violation> {
        let position = Position::outermost_in(self.servers.setup, round);
        let spawn = |(number, steps)| {
            tokio::task::spawn_local(run_program(Rc::clone(stage), number, steps, position.clone()))
        };
        let mut tasks: Vec<_> = round.programs.iter().cloned().enumerate().map(spawn).collect();

        if timeout(self.patience, join_all(&mut tasks)).await.is_ok() {
            return Ok(());
        }
        tasks.retain(|task| !task.is_finished());
        tasks.iter().for_each(JoinHandle::abort);
        let details = format!("{} of the programs have not ended", tasks.len());
        join_all(tasks).await;
        Err(Rule::Hang.because(details))
    }

    pub(crate) async fn close(&self) {
        let close_all = async {
            for instance in self.instances.iter() {
                instance.locks.close().await;
                instance.pool.close().await;
            }
            self.outside.locks.close().await;
            self.admin.close().await;
        };
        // A spoiled lane may have a connection that never returns.
        let _ = timeout(TIMEOUT, close_all).await;
    }
}

async fn connect(setup: &Setup, url: &str, store: Option<&str>) -> Result<Instance> {
    let proxy = if setup.has_proxy { Some(Rc::new(Proxy::start(url).await?)) } else { None };
    let url = proxy.as_ref().map_or_else(|| url.to_owned(), |proxy| proxy.url(url));
    let pool = Pool::new(setup, &url)?;

    let builder = || pool.locks(store).default_wait(WAIT).default_timeout(TIMEOUT);
    let locks = eventually(PATIENCE, async || Ok(builder().connect().await?)).await?;
    Ok(Instance { locks, pool, proxy })
}

fn schema(setup: &Setup) -> String {
    const EFFECTS: &str = "(round bigint, tag bigint, account bigint, PRIMARY KEY (round, tag))";

    // On MySQL, DDL would commit an open transaction, so zklock's tables must exist beforehand.
    let (first, fence, once) = match setup.dialect() {
        Dialect::Postgres => ("", fence_table_sql::<Postgres>(), once_table_sql::<Postgres>()),
        Dialect::MySql => ("", fence_table_sql::<MySql>(), once_table_sql::<MySql>()),
        Dialect::Sqlite => {
            ("PRAGMA journal_mode = WAL;", fence_table_sql::<Sqlite>(), once_table_sql::<Sqlite>())
        }
    };
    let fence = fence.trim_end().trim_end_matches(';');
    let once = once.trim_end().trim_end_matches(';');
    let engine = if setup.has_myisam_table() { "ENGINE = MyISAM" } else { "" };
    let accounts: Vec<_> = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect();
    let accounts = accounts.join(", ");

    format!(
        "{first} {fence}; {once};
        CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint);
        CREATE TABLE ledger {EFFECTS};
        CREATE TABLE notes {EFFECTS} {engine};
        CREATE TABLE scratch (id int);
        INSERT INTO accounts VALUES {accounts}"
    )
}

/// Repeats `attempt` until it succeeds. Returns its last error once `patience` has run out.
async fn eventually<T>(patience: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut last_error = anyhow!("the server has not replied");
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = error,
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let result = timeout(patience, attempts).await;
    result.map_err(|_| last_error)
}
