use std::{path::PathBuf, time::Duration};

use clap::{Parser, ValueEnum};

use crate::{
    contestant::Contestant,
    servers::{Setup, Size},
    workload::{Store, Workload},
};

/// Compares zklock with raw ZooKeeper requests and with other lock libraries, on servers that it
/// starts itself.
///
/// Each contestant runs once per round, so background load affects all of them alike. The report
/// shows medians over the rounds. Ratios are calculated within each round.
///
/// `all` takes up to half an hour on two otherwise idle cores. It writes the headline results to
/// docs/benchmarks.md and the complete tables to target/benchmark-tables.md. A single workload
/// takes a few minutes and prints its tables. For a quick run, try `paths --rounds 1 --skip kazoo`.
#[derive(Debug, Parser)]
#[command(name = "zklock-bench", arg_required_else_help = true)]
pub(crate) struct Args {
    /// The workload to run.
    #[arg(value_enum)]
    what: What,

    /// How many times each contestant runs [default: 7 for `payment`, 3 for `limits`, otherwise 5].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,

    /// The duration of each run, in seconds [default: 0.25 for `payment`, 3 for `limits`, otherwise
    /// 1.5].
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,

    /// A peer to skip. Can be repeated. The benchmark fails if a peer that is not skipped cannot
    /// start.
    #[arg(long, value_name = "PEER", value_parser = peer)]
    skip: Vec<String>,

    /// The number of ZooKeeper servers [default: both for `all`, otherwise one].
    #[arg(long)]
    servers: Option<Servers>,

    /// Whether the servers flush each transaction to disk [default: both for `all`, otherwise on].
    #[arg(long)]
    fsync: Option<Fsync>,

    /// A store for `payment` or `limits`. Can be repeated [default: the four databases for
    /// `payment`, otherwise all stores].
    ///
    /// For `payment`, `zookeeper` adds a contestant on PostgreSQL that has its locks in ZooKeeper.
    #[arg(long, value_delimiter = ',')]
    store: Vec<Store>,

    /// The length of the long queue in `limits`. The short queue has a tenth of this length.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..))]
    waiters: u32,

    /// The number of locks that `limits` holds while it lists them.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    locks: u32,

    /// Where to write the report [default: docs/benchmarks.md and docs/payments.md for `all`,
    /// otherwise no file].
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The options of a run, with all defaults filled in.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) workloads: Vec<Workload>,
    pub(crate) rounds: usize,
    pub(crate) time: Duration,
    pub(crate) skip: Vec<String>,
    pub(crate) setups: Vec<Setup>,
    pub(crate) out: Option<PathBuf>,
    pub(crate) stores: Vec<Store>,
    pub(crate) waiters: usize,
    pub(crate) locks: usize,
    /// The number of rounds and the duration of a run in the `payment` workload. It has many more
    /// runs than the other workloads, so they are shorter by default, even under `all`.
    pub(crate) payment_rounds: (usize, Duration),
    /// The output file of the `payment` workload, which has its own page.
    pub(crate) payments_out: Option<PathBuf>,
    /// Whether all workloads run. If so, setups other than `Setup::MAIN` are shortened to save
    /// time.
    all: bool,
}

impl Plan {
    /// Returns `true` if `setup` is measured with shorter runs and fewer contestants.
    pub(crate) fn is_brief_on(&self, setup: Setup) -> bool {
        self.all && setup != Setup::MAIN
    }

    pub(crate) fn workloads_on(&self, setup: Setup) -> impl Iterator<Item = Workload> {
        let brief = self.is_brief_on(setup);
        self.workloads.iter().copied().filter(move |workload| !brief || workload.is_on_all_setups())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    All,
    One(Workload),
}

impl ValueEnum for What {
    fn value_variants<'a>() -> &'a [Self] {
        const ALL: [What; Workload::ALL.len() + 1] = {
            let mut all = [What::All; Workload::ALL.len() + 1];
            let mut i = 0;
            while i < Workload::ALL.len() {
                all[i + 1] = What::One(Workload::ALL[i]);
                i += 1;
            }
            all
        };
        &ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(match self {
            Self::All => clap::builder::PossibleValue::new("all").help("all workloads below"),
            Self::One(workload) => clap::builder::PossibleValue::new(workload.word()).help(workload.about()),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Servers {
    One,
    Three,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fsync {
    On,
    Off,
    Both,
}

impl Args {
    pub(crate) fn into_plan(self) -> Plan {
        let all = self.what == What::All;
        let servers = self.servers.unwrap_or(if all { Servers::Both } else { Servers::One });
        let fsync = self.fsync.unwrap_or(if all { Fsync::Both } else { Fsync::On });
        let sizes: &[_] = match servers {
            Servers::One => &[Size::One],
            Servers::Three => &[Size::Three],
            Servers::Both => &[Size::One, Size::Three],
        };
        let fsyncs: &[_] = match fsync {
            Fsync::On => &[true],
            Fsync::Off => &[false],
            Fsync::Both => &[true, false],
        };
        let setups = sizes.iter().flat_map(|&size| fsyncs.iter().map(move |&fsync| Setup { size, fsync }));
        let (out, payments_out) = match self.what {
            What::All => {
                let out = self.out.unwrap_or_else(|| "docs/benchmarks.md".into());
                (Some(out.clone()), Some(out.with_file_name("payments.md")))
            }
            What::One(Workload::Payment) => (None, self.out),
            What::One(_) => (self.out, None),
        };
        let rounds_or = |rounds, millis| {
            (self.rounds.unwrap_or(rounds) as usize, self.seconds.unwrap_or(Duration::from_millis(millis)))
        };
        let is_limits = self.what == What::One(Workload::Limits);
        let (rounds, time) = if is_limits { rounds_or(3, 3000) } else { rounds_or(5, 1500) };
        let stores = match self.what {
            _ if !self.store.is_empty() => self.store,
            What::One(Workload::Payment) => Store::DATABASES.to_vec(),
            _ => Store::value_variants().to_vec(),
        };
        Plan {
            workloads: match self.what {
                What::All => Workload::ALL.to_vec(),
                What::One(workload) => vec![workload],
            },
            rounds,
            time,
            payment_rounds: rounds_or(7, 250),
            skip: self.skip,
            setups: setups.collect(),
            all,
            out,
            payments_out,
            stores,
            waiters: self.waiters as usize,
            locks: self.locks as usize,
        }
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|error| format!("{error}"))?;
    match Duration::try_from_secs_f64(seconds) {
        Ok(time) if !time.is_zero() => Ok(time),
        Ok(_) => Err("the duration must be greater than zero".into()),
        Err(error) => Err(error.to_string()),
    }
}

fn peer(word: &str) -> Result<String, String> {
    let mut known: Vec<_> = Contestant::ALL.into_iter().filter_map(Contestant::peer).collect();
    known.dedup();
    known
        .contains(&word)
        .then(|| word.to_owned())
        .ok_or_else(|| format!("unknown peer; use one of {}", known.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(line: &str) -> Result<Plan, clap::Error> {
        Args::try_parse_from(format!("zklock-bench {line}").split_whitespace()).map(Args::into_plan)
    }

    #[test]
    fn all_is_everything_and_a_single_workload_is_quick() {
        let all = plan("all").unwrap();
        assert_eq!((all.workloads.len(), all.setups.len()), (Workload::ALL.len(), 4));
        assert!(all.out.is_some());
        let one = plan("paths --rounds 1 --seconds 0.5 --skip client-lock").unwrap();
        assert_eq!(one.workloads, [Workload::Paths]);
        assert_eq!(one.setups, [Setup { size: Size::One, fsync: true }]);
        assert_eq!((one.rounds, one.time), (1, Duration::from_millis(500)));
        assert_eq!((one.skip, one.out), (vec!["client-lock".to_owned()], None));
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for wrong in
            ["", "dance", "paths --rounds 0", "paths --seconds 0", "paths --skip raw", "paths --skip x"]
        {
            assert!(plan(wrong).is_err(), "{wrong}");
        }
    }
}
