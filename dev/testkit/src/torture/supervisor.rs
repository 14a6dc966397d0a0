use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use super::args::{HolderArgs, SupervisorArgs};
use super::calls::{self, Work};
use super::event::{Event, Outcome};
use super::faults::holders::Targets;
use super::faults::{self, operations, stalls};
use super::history::{self, History, Increment, Violation};
use super::holder;
use super::log::Follower;
use super::paths::{ACCOUNTS, PATHS};
use super::processes::Holders;
use super::random::Random;
use super::record::Record;
use super::report::{print_violations, report_each_minute, save_history, summary};
use super::store::contender::Contender;
use super::store::{Kind, Store};
use crate::error::Error;
use crate::proxy::Proxy;
use crate::random::random;
use crate::sql::Postgres;
use crate::wait::wait_until;

/// The time limit for locking a path after the faults have ended. The locks of a killed process are
/// only freed after its session timeout, and the machine may be busy.
const PROGRESS: Duration = Duration::from_secs(30);

/// Runs the whole test, prints the results, and returns a failure code if there were violations.
pub(super) async fn run(supervision: SupervisorArgs) -> Result<ExitCode, Error> {
    let seed = supervision.seed;
    let given = supervision.logs.clone();
    let logs = given.unwrap_or_else(|| std::env::temp_dir().join(format!("torture-{seed}-{:08x}", random())));
    fs::create_dir_all(&logs).map_err(Error::io(format!("creating {}", logs.display())))?;
    println!("seed {seed}, for {:?}, logs in {}", supervision.time, logs.display());

    let servers = Servers::start(supervision.store).await?;
    let record = Record::new(supervision.time);
    tokio::select! {
        done = torture(&supervision, &servers, &record, &logs) => done,
        never = stalls::watch(&servers.store, &record) => never,
    }
}

async fn torture(
    supervision: &SupervisorArgs,
    servers: &Servers,
    record: &Record,
    logs: &Path,
) -> Result<ExitCode, Error> {
    let seed = supervision.seed;
    let mut follower = Follower::default();
    let first = servers.holding(seed, supervision.tasks);
    let mut holders = Holders::start(supervision.processes, &first, logs.to_owned())?;
    tokio::try_join!(
        servers.inject_faults(Random::new(seed, &[u64::MAX, 0]), record),
        faults::holders::inject_faults(
            &mut holders,
            servers.targets(),
            Random::new(seed, &[u64::MAX, 1]),
            record
        ),
        servers.operate(supervision.operations, Random::new(seed, &[u64::MAX, 2]), record),
        report_each_minute(record, logs),
    )?;
    servers.store.heal()?;
    servers.sql.heal()?;

    println!("the faults are over");
    holders.drain(record).await;
    servers.look_for_leftovers(record).await?;
    let last = logs.join("end.jsonl");
    progress(HolderArgs { name: "end".into(), log: last.clone(), ..first }, record).await?;
    holders.close(record).await;
    servers.look_for_leftovers(record).await?;

    holders.register_logs(&mut follower);
    follower.add(last);
    follower.catch_up().map_err(Error::io("reading the logs"))?;
    let history = servers.history(follower.events, record).await?;
    save_history(logs, &history).map_err(Error::io("writing to the logs"))?;
    let mut violations = record.violations();
    violations.extend(history::check(&history));
    println!("{}", summary(&history.events, history.increments.len(), record));
    print_violations(&violations, seed);
    if violations.is_empty() {
        if supervision.logs.is_none() {
            let _ = fs::remove_dir_all(logs);
        }
        return Ok(ExitCode::SUCCESS);
    }
    println!("the logs are kept in {}", logs.display());
    Ok(ExitCode::FAILURE)
}

/// The servers of a run: a lock store, and a database with one counter per lock path.
#[derive(Debug)]
struct Servers {
    /// Declared first so that it is dropped before `postgres`, which may store the locks.
    store: Store,
    postgres: Postgres,
    url: String,
    /// The proxy in front of the database.
    sql: Proxy,
}

impl Servers {
    async fn start(store: Kind) -> Result<Self, Error> {
        let postgres = Postgres::builder().setting("track_commit_timestamp", "on").start().await?;
        let url = postgres.create_database("torture").await?;
        let mut tables = String::from(
            "CREATE TABLE counter (path text PRIMARY KEY, value bigint NOT NULL);
             CREATE TABLE increment (id bigserial, path text, value bigint, token text, op text);",
        );
        for path in PATHS.map(|(path, _)| path).into_iter().chain(ACCOUNTS) {
            // Writing to a `String` cannot fail.
            let _ = write!(tables, "INSERT INTO counter VALUES ('{path}', 0);");
        }
        postgres.sql(&url, &tables).await?;
        let sql = Proxy::start(&url).await?;
        let store = Store::start(store, (&postgres, &url)).await?;
        Ok(Self { store, postgres, url, sql })
    }

    fn holding(&self, seed: u64, tasks: usize) -> HolderArgs {
        HolderArgs {
            name: String::new(),
            locks: self.store.url(),
            postgres: self.sql.url(&self.url),
            direct: self.url.clone(),
            log: PathBuf::new(),
            seed,
            number: 0,
            generation: 0,
            tasks,
        }
    }

    /// Injects faults into the lock store until the run's time is up.
    async fn inject_faults(&self, random: Random, record: &Record) -> Result<(), Error> {
        match &self.store {
            Store::ZooKeeper(ensemble) => {
                faults::zookeeper::inject_faults(ensemble, &self.url, random, record).await
            }
            Store::Tables(tables) => faults::tables::inject_faults(tables, random, record).await,
        }
    }

    /// Imitates routine work on the lock store until the run's time is up, if `is_wanted` is set.
    async fn operate(&self, is_wanted: bool, random: Random, record: &Record) -> Result<(), Error> {
        match &self.store {
            Store::Tables(tables) if is_wanted => {
                Box::pin(operations::inject_faults(tables, (&self.postgres, &self.url), random, record)).await
            }
            _ => Ok(()),
        }
    }

    fn targets(&self) -> Targets<'_> {
        Targets { store: &self.store, postgres: &self.postgres, sql: &self.sql }
    }

    /// Checks that no queue entry and no open transaction remains once all holders are idle. Waits
    /// for them to disappear, because those of a killed process remain until its session times out.
    async fn look_for_leftovers(&self, record: &Record) -> Result<(), Error> {
        const SOON: Duration = Duration::from_secs(15);

        let mut left = Vec::new();
        let gone = wait_until(SOON, "queue entries to disappear", async || {
            match self.store.contenders().await {
                Ok(found) => left = found,
                Err(_) => return false,
            }
            left.is_empty()
        });
        if gone.await.is_err() {
            for Contender { node, process: owner, .. } in left {
                record.violation(Violation::Orphan { node, owner });
            }
        }
        let mut open = String::new();
        let ended = wait_until(SOON, "transactions to end", async || {
            let asked = "SELECT pid, state, xact_start, query FROM pg_stat_activity \
                         WHERE datname = current_database() AND xact_start IS NOT NULL \
                         AND pid <> pg_backend_pid() AND backend_type = 'client backend'";
            match self.postgres.sql(&self.url, asked).await {
                Ok(found) => open = found,
                Err(_) => return false,
            }
            open.is_empty()
        });
        if ended.await.is_err() {
            record.violation(Violation::OpenTransaction { what: open });
        }
        Ok(())
    }

    /// Returns the rows of a query on PostgreSQL, followed by those of a query on MariaDB or MySQL if
    /// the run has such a server. The columns are separated by `|`.
    async fn rows(&self, on_postgres: &str, on_mysql: &str) -> Result<String, Error> {
        let mut rows = self.postgres.sql(&self.url, on_postgres).await?;
        if let Store::Tables(tables) = &self.store
            && let Some(more) = tables.host.mysql(&tables.direct, on_mysql).await?
        {
            rows = format!("{rows}\n{}", more.replace('\t', "|"));
        }
        Ok(rows.trim().to_owned())
    }

    async fn history(&self, events: Vec<Event>, record: &Record) -> Result<History, Error> {
        let wrong =
            |answer: &str| Error::Answer { asked: "the history query".into(), answer: answer.to_owned() };
        let asked =
            "SELECT path, value, token, op FROM increment ORDER BY pg_xact_commit_timestamp(xmin), id";
        // The increments of one path wait for each other, so their ids are in commit order.
        let on_mysql = "SELECT path, value, token, op FROM accounts.increment ORDER BY id";
        let mut increments = Vec::new();
        for line in self.rows(asked, on_mysql).await?.lines() {
            let fields: Vec<_> = line.split('|').collect();
            let [path, value, token, op] = fields[..] else { return Err(wrong(line)) };
            increments.push(Increment {
                path: path.to_owned(),
                value: value.parse().map_err(|_| wrong(line))?,
                token: token.to_owned(),
                op: op.to_owned(),
            });
        }
        let mut counters = BTreeMap::new();
        // An account on MariaDB or MySQL replaces its unused counter on PostgreSQL.
        for line in self.rows("SELECT * FROM counter", "SELECT * FROM accounts.counter").await?.lines() {
            let (path, value) = line.split_once('|').ok_or_else(|| wrong(line))?;
            counters.insert(path.to_owned(), value.parse().map_err(|_| wrong(line))?);
        }
        Ok(History {
            events,
            increments,
            counters,
            faults: record.windows(),
            freed_by_database: self.store.has_counters(),
        })
    }
}

/// Checks that every path can still be locked and its counter incremented.
async fn progress(holding: HolderArgs, record: &Record) -> Result<(), Error> {
    let runner = holder::open(&holding).await?;
    for (number, path) in PATHS.into_iter().chain(ACCOUNTS.map(|path| (path, true))).enumerate() {
        let start = Instant::now();
        let mut tries = 0;
        loop {
            tries += 1;
            let outcome =
                calls::run(&runner, Work::plain(format!("end-{number}-{tries}"), path, runner.has_ttl)).await;
            if outcome == Outcome::Ok {
                break;
            }
            if start.elapsed() > PROGRESS {
                let what = format!("{} could not be locked within {PROGRESS:?}: {outcome:?}", path.0);
                record.violation(Violation::NoProgress { what });
                break;
            }
        }
    }
    runner.locks.close().await;
    Ok(())
}
