use std::path::PathBuf;
use std::time::Duration;

use super::store::Kind;

pub(super) const USAGE: &str = "\
usage: torture [--minutes N] [--seed S] [--processes P] [--tasks T] [--store STORE] [--logs FOLDER]
               [--operations]
       torture --unwell DATABASE [--minutes N] [--seed S] [--fault FAULT]

Runs processes that take zklock's locks and write to PostgreSQL, injects random faults, and checks
the processes' logs for broken promises.

  --minutes N     how long to inject faults, for example 0.5 (default: 2)
  --seed S        the seed for the faults and operations (default: a random seed, which is printed)
  --processes P   the number of processes that take locks (default: 3)
  --tasks T       the number of tasks per process (default: 6)
  --store STORE   the lock store: zookeeper (three servers, the default), postgres (the database that
                  the processes write to), mariadb, mysql (MariaDB if MySQL is not installed), sqlite
                  or redis
  --logs FOLDER   where to keep the logs (default: a temporary folder that is removed on success)
  --operations    also restore a dump, truncate the lock tables, make the server read-only, and fail
                  Redis over and back (ZooKeeper has its own operator faults, which are always on)

With --unwell, makes locked calls of every form on a database that stays up, but is slow or
interrupts statements. Each fault runs with the locks in that database and on ZooKeeper.

  DATABASE        postgres, pgbouncer, mariadb or mysql
  --fault FAULT   inject only one fault: cancel, time-limit, interrupt, slow-link or split";

/// The parsed command line, which selects the role of this process.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Args {
    Supervisor(SupervisorArgs),
    /// Run as a lock-holding process. The supervisor starts these.
    Holder(HolderArgs),
    Unwell(UnwellArgs),
    Help,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SupervisorArgs {
    pub(super) time: Duration,
    pub(super) seed: u64,
    pub(super) processes: usize,
    pub(super) tasks: usize,
    pub(super) store: Kind,
    pub(super) logs: Option<PathBuf>,
    pub(super) operations: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HolderArgs {
    pub(super) name: String,
    /// The URL of the lock store.
    pub(super) locks: String,
    /// The URL of the database, through the proxy that injects faults.
    pub(super) postgres: String,
    /// The URL of the database, bypassing the proxy.
    pub(super) direct: String,
    pub(super) log: PathBuf,
    pub(super) seed: u64,
    /// The index of this holder. `generation` counts how often the holder has been restarted.
    pub(super) number: u64,
    pub(super) generation: u64,
    pub(super) tasks: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UnwellArgs {
    pub(super) time: Duration,
    pub(super) seed: u64,
    pub(super) database: DatabaseKind,
    /// The only fault to inject, or `None` for all.
    pub(super) fault: Option<Fault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DatabaseKind {
    Postgres,
    PgBouncer,
    MariaDb,
    MySql,
}

impl DatabaseKind {
    pub(super) fn is_postgres(self) -> bool {
        matches!(self, Self::Postgres | Self::PgBouncer)
    }
}

/// A fault of the run with `--unwell`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// A tool keeps running `pg_cancel_backend` or `KILL QUERY`.
    Cancel,
    /// The server has a tiny time limit for statements.
    TimeLimit,
    /// Messages fail between two of their statements.
    Interrupt,
    /// A round trip takes 70, 160 or 300 ms.
    SlowLink,
    /// Replies arrive in pieces, and calls abandon long replies halfway.
    Split,
}

impl Fault {
    pub(super) const ALL: [Self; 5] =
        [Self::Cancel, Self::TimeLimit, Self::Interrupt, Self::SlowLink, Self::Split];
}

impl Args {
    pub(super) fn parse(args: impl IntoIterator<Item = String>, drawn: u64) -> Result<Self, String> {
        let args = Vec::from_iter(args);
        if args.iter().any(|word| word == "--help" || word == "-h") {
            return Ok(Self::Help);
        }
        if args.iter().any(|word| word == "--unwell") {
            return UnwellArgs::parse(args.into_iter(), drawn).map(Self::Unwell);
        }

        let mut args = args.into_iter().peekable();
        if args.next_if(|word| word == HolderArgs::WORD).is_some() {
            return HolderArgs::parse(args).map(Self::Holder);
        }
        let mut supervision = SupervisorArgs {
            time: Duration::from_mins(2),
            seed: drawn,
            processes: 3,
            tasks: 6,
            store: Kind::ZooKeeper,
            logs: None,
            operations: false,
        };
        while let Some(name) = args.next() {
            if name == "--operations" {
                supervision.operations = true;
                continue;
            }
            let value = args.next().ok_or_else(|| format!("{name} needs a value"))?;
            match name.as_str() {
                "--minutes" => supervision.time = minutes(&value)?,
                "--seed" => supervision.seed = number(&name, &value)?,
                "--processes" => supervision.processes = number(&name, &value)?,
                "--tasks" => supervision.tasks = number(&name, &value)?,
                "--store" => supervision.store = value.parse()?,
                "--logs" => supervision.logs = Some(value.into()),
                _ => return Err(format!("unknown option {name}")),
            }
        }
        Ok(Self::Supervisor(supervision))
    }
}

impl UnwellArgs {
    fn parse(mut args: impl Iterator<Item = String>, seed: u64) -> Result<Self, String> {
        let mut this =
            Self { time: Duration::from_mins(2), seed, database: DatabaseKind::Postgres, fault: None };
        while let Some(name) = args.next() {
            let value = args.next().ok_or_else(|| format!("{name} needs a value"))?;
            match (name.as_str(), value.as_str()) {
                ("--minutes", _) => this.time = minutes(&value)?,
                ("--seed", _) => this.seed = number(&name, &value)?,
                ("--unwell", "postgres") => this.database = DatabaseKind::Postgres,
                ("--unwell", "pgbouncer") => this.database = DatabaseKind::PgBouncer,
                ("--unwell", "mariadb") => this.database = DatabaseKind::MariaDb,
                ("--unwell", "mysql") => this.database = DatabaseKind::MySql,
                ("--fault", "cancel") => this.fault = Some(Fault::Cancel),
                ("--fault", "time-limit") => this.fault = Some(Fault::TimeLimit),
                ("--fault", "interrupt") => this.fault = Some(Fault::Interrupt),
                ("--fault", "slow-link") => this.fault = Some(Fault::SlowLink),
                ("--fault", "split") => this.fault = Some(Fault::Split),
                _ => return Err(format!("the run with --unwell does not accept {name} {value}")),
            }
        }
        Ok(this)
    }
}

impl HolderArgs {
    const WORD: &str = "holder";

    /// Returns the command-line arguments that start this holder.
    pub(super) fn to_args(&self) -> Vec<String> {
        let numbers =
            [self.seed, self.number, self.generation, self.tasks as u64].map(|number| number.to_string());
        let log = self.log.to_string_lossy().into_owned();
        let texts = [Self::WORD, &self.name, &self.locks, &self.postgres, &self.direct].map(str::to_owned);
        texts.into_iter().chain([log]).chain(numbers).collect()
    }

    fn parse(args: impl Iterator<Item = String>) -> Result<Self, String> {
        let args: Vec<_> = args.collect();
        let [name, locks, postgres, direct, log, seed, holder, generation, tasks] = args.as_slice() else {
            return Err("only the supervisor can start a holder".into());
        };
        Ok(Self {
            name: name.clone(),
            locks: locks.clone(),
            postgres: postgres.clone(),
            direct: direct.clone(),
            log: log.into(),
            seed: number("seed", seed)?,
            number: number("holder", holder)?,
            generation: number("generation", generation)?,
            tasks: number("tasks", tasks)?,
        })
    }
}

fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = number("--minutes", text)?;
    Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| format!("--minutes {text}: {error}"))
}

fn number<N: std::str::FromStr<Err: std::fmt::Display>>(name: &str, text: &str) -> Result<N, String> {
    text.parse().map_err(|error| format!("{name} {text}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Args, String> {
        Args::parse(line.split_whitespace().map(str::to_owned), 7)
    }

    #[test]
    fn reads_what_the_usage_says() {
        let Ok(Args::Supervisor(given)) = parse("--minutes 0.5 --seed 3 --processes 2 --store sqlite") else {
            panic!()
        };
        assert_eq!((given.time, given.seed, given.processes), (Duration::from_secs(30), 3, 2));
        assert_eq!(given.store, Kind::Sqlite);
        let Ok(Args::Supervisor(default)) = parse("") else { panic!() };
        assert_eq!((default.time, default.seed), (Duration::from_mins(2), 7));
        let Ok(Args::Supervisor(flagged)) = parse("--operations --seed 3") else { panic!() };
        assert!(flagged.operations && flagged.seed == 3 && !default.operations);
        for wrong in ["--minutes", "--minutes x", "--minutes -1", "--fast 1", "--store x", "holder"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_unwell_run_has_its_own_options() {
        let expected = UnwellArgs {
            time: Duration::from_mins(1),
            seed: 7,
            database: DatabaseKind::MariaDb,
            fault: Some(Fault::SlowLink),
        };
        assert_eq!(parse("--minutes 1 --unwell mariadb --fault slow-link"), Ok(Args::Unwell(expected)));
        for wrong in ["--unwell", "--unwell redis", "--unwell mysql --store redis", "--fault cancel"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_holder_reads_what_it_is_given() {
        let holding = HolderArgs {
            name: "p1.2".into(),
            locks: "zk://h:1,h:2/c".into(),
            postgres: "postgres://u@h:3/d".into(),
            direct: "postgres://u@h:4/d".into(),
            log: "/tmp/a b".into(),
            seed: u64::MAX,
            number: 1,
            generation: 2,
            tasks: 4,
        };
        assert_eq!(Args::parse(holding.to_args(), 0), Ok(Args::Holder(holding)));
    }
}
