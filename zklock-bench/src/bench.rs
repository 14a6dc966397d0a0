use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};

use crate::{
    args::Plan,
    contestant::Contestant,
    launch::Launch,
    processors::CpuTime,
    protocol::{Cycles, Order, Shape},
    report,
    results::{Case, Metric, Results, Sample, Topic},
    running::Process,
    servers::{Servers, Setup, SideServer},
    team::Team,
    together, warm_up,
    workload::Workload,
};

pub(crate) fn main(plan: &Plan) -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()?.block_on(run(plan))
}

async fn run(plan: &Plan) -> anyhow::Result<()> {
    let (begun, processors) = (Instant::now(), CpuTime::now());
    let mut results = Results::default();
    for &setup in &plan.setups {
        let mut bench = Bench {
            plan,
            setup,
            servers: Servers::start(setup).await?,
            sides: BTreeMap::new(),
            launch: Launch::default(),
            teams: BTreeMap::new(),
            results: &mut results,
        };
        if plan.workloads_on(setup).any(Workload::is_on_servers) {
            let seconds = warm_up::run(&mut bench).await?;
            eprintln!("{setup}: warmed up for {seconds} s");
        }
        for workload in plan.workloads_on(setup) {
            // Stop the processes that this workload does not use, because even idle ones disturb
            // the measurement.
            bench.teams.retain(|(_, processes), _| *processes == workload.processes());
            workload.run(&mut bench).await.with_context(|| format!("{workload}, {setup}"))?;
        }
    }
    let took = begun.elapsed();
    let steal = CpuTime::now().zip(processors).map(|(now, then)| now.steal_since(then));
    match &plan.out {
        Some(out) => report::write(out, &results, plan, took, steal)?,
        None if matches!(plan.workloads[..], [Workload::Payment | Workload::Redis | Workload::Limits]) => {}
        None => print!("{}\n{}", report::text(&results), report::summary(&results)),
    }
    eprintln!("finished in {} s; steal time: {}", took.as_secs(), report::steal(steal));
    Ok(())
}

/// The servers and contestant processes of one setup, and the methods with which workloads measure
/// them.
pub(crate) struct Bench<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) setup: Setup,
    /// The contestants' processes. They start on first use and are reused, because a JVM needs time
    /// to warm up. This field precedes `servers` so that the processes are stopped first.
    teams: BTreeMap<(Contestant, usize), Team>,
    pub(crate) servers: Servers,
    sides: BTreeMap<Contestant, SideServer>,
    launch: Launch,
    results: &'a mut Results,
}

impl Bench<'_> {
    pub(crate) fn case(&self, topic: Topic, size: usize) -> Case {
        Case { topic, setup: self.setup, size }
    }

    /// Returns the duration of one run.
    pub(crate) fn time(&self) -> Duration {
        if self.is_brief() { self.plan.time / 2 } else { self.plan.time }
    }

    /// Returns `true` if this setup is measured with shorter runs and fewer contestants.
    pub(crate) fn is_brief(&self) -> bool {
        self.plan.is_brief_on(self.setup)
    }

    pub(crate) fn round_count(&self) -> usize {
        if self.is_brief() { self.plan.rounds.min(3) } else { self.plan.rounds }
    }

    /// Calls `run` once per round for each participating contestant, and records the samples. The
    /// order of the contestants rotates between rounds.
    pub(crate) async fn rounds(
        &mut self,
        case: Case,
        contestants: &[Contestant],
        run: impl AsyncFnMut(&mut Self, Contestant) -> anyhow::Result<Sample>,
    ) -> anyhow::Result<()> {
        self.some_rounds(self.round_count(), case, contestants, run).await
    }

    /// Like `rounds`, but runs at most the given number of rounds.
    pub(crate) async fn some_rounds(
        &mut self,
        rounds: usize,
        case: Case,
        contestants: &[Contestant],
        run: impl AsyncFnMut(&mut Self, Contestant) -> anyhow::Result<Sample>,
    ) -> anyhow::Result<()> {
        self.in_turn(rounds.min(self.round_count()), contestants, run, |bench, round, contestant, sample| {
            bench.add(case, round, contestant, &sample);
        })
        .await
    }

    /// Like `rounds`, but runs exactly the given number of rounds and does not print each one.
    ///
    /// Use many short rounds for small differences that changes in the machine's speed would
    /// otherwise hide.
    pub(crate) async fn short_rounds(
        &mut self,
        rounds: usize,
        case: Case,
        contestants: &[Contestant],
        run: impl AsyncFnMut(&mut Self, Contestant) -> anyhow::Result<Sample>,
    ) -> anyhow::Result<()> {
        self.in_turn(rounds, contestants, run, |bench, _, contestant, sample| {
            bench.results.add(case, contestant, &sample);
        })
        .await?;
        eprintln!("{case} | {rounds} short rounds");
        Ok(())
    }

    async fn in_turn(
        &mut self,
        rounds: usize,
        contestants: &[Contestant],
        mut run: impl AsyncFnMut(&mut Self, Contestant) -> anyhow::Result<Sample>,
        mut add: impl FnMut(&mut Self, usize, Contestant, Sample),
    ) -> anyhow::Result<()> {
        let mut contestants: Vec<_> =
            contestants.iter().copied().filter(|contestant| self.takes_part(*contestant)).collect();
        for round in 1..=rounds {
            for &contestant in &contestants {
                let sample = run(self, contestant).await.with_context(|| contestant.to_string())?;
                add(self, round, contestant, sample);
            }
            if !contestants.is_empty() {
                contestants.rotate_left(1);
            }
        }
        Ok(())
    }

    /// Prints and records the sample of one contestant in one round.
    pub(crate) fn add(&mut self, case: Case, round: usize, contestant: Contestant, sample: &Sample) {
        progress(case, round, contestant, sample);
        self.results.add(case, contestant, sample);
    }

    fn takes_part(&self, contestant: Contestant) -> bool {
        let skipped = contestant.peer().is_some_and(|peer| self.plan.skip.iter().any(|skip| skip == peer));
        // Redis, etcd and PostgreSQL run as single servers with fsync, so they are only comparable
        // with the main setup.
        let elsewhere = !contestant.is_on_zookeeper() && self.setup != Setup::MAIN;
        let in_brief = contestant.peer().is_none_or(|peer| peer == "curator");
        !skipped && !elsewhere && (in_brief || !self.is_brief()) && SideServer::is_installed(contestant)
    }

    /// Returns the team of `processes` processes for a contestant, and starts it if necessary.
    pub(crate) async fn team(
        &mut self,
        contestant: Contestant,
        processes: usize,
    ) -> anyhow::Result<&mut Team> {
        if !self.teams.contains_key(&(contestant, processes)) {
            let team = self.start(contestant, processes).await?;
            self.teams.insert((contestant, processes), team);
        }
        self.teams.get_mut(&(contestant, processes)).context("the team is missing after it was started")
    }

    /// Starts and warms up a new team that no earlier run has used.
    pub(crate) async fn start(&mut self, contestant: Contestant, processes: usize) -> anyhow::Result<Team> {
        let address = self.address(contestant).await?;
        let mut commands = Vec::new();
        for number in 1..=processes {
            let command = self.launch.command(contestant, &address).await?;
            commands.push((format!("{contestant}, process {number} of {processes}"), command));
        }
        let starting = commands.into_iter().map(|(name, command)| Process::start(name, command));
        let processes = together::all(starting).await.into_iter().collect::<anyhow::Result<_>>()?;
        let mut team = Team { address, processes };
        team.warm_up(contestant, self.is_brief()).await?;
        Ok(team)
    }

    async fn address(&mut self, contestant: Contestant) -> anyhow::Result<String> {
        if contestant.is_on_zookeeper() {
            return self.servers.chroot(contestant).await;
        }
        let side = match self.sides.entry(contestant) {
            Entry::Occupied(side) => side.into_mut(),
            Entry::Vacant(place) => place.insert(SideServer::start(contestant).await?),
        };
        Ok(side.address().to_owned())
    }

    /// Makes all processes of a team acquire and release locks concurrently for one run.
    pub(crate) async fn cycles(
        &mut self,
        contestant: Contestant,
        processes: usize,
        shape: Shape,
        tasks: usize,
    ) -> anyhow::Result<Sample> {
        self.cycles_for(self.time(), contestant, processes, shape, tasks).await
    }

    /// Like `cycles`, but runs for the given `time`.
    pub(crate) async fn cycles_for(
        &mut self,
        time: Duration,
        contestant: Contestant,
        processes: usize,
        shape: Shape,
        tasks: usize,
    ) -> anyhow::Result<Sample> {
        let millis = u64::try_from(time.as_millis())?.max(1);
        self.team(contestant, processes).await?;
        let before = self.servers.requests().await?;
        let all: Vec<Cycles> =
            self.team(contestant, processes).await?.ask(Order::Cycles { shape, tasks, millis }).await?;
        let requests = self.servers.requests().await? - before;
        ensure!(all.iter().all(|one| one.in_order != Some(false)), "the lock was not granted in FIFO order");
        let cycles: u64 = all.iter().map(|one| one.count).sum();
        let nanos = all.iter().map(|one| one.nanos).max().unwrap_or(0);
        // With several processes, report the latency of the slowest one.
        let micros = |of: fn(&Cycles) -> u64| all.iter().map(of).max().unwrap_or(0) as f64 / 1e3;
        let mut sample = vec![
            (Metric::CyclesPerSecond, cycles as f64 / (nanos as f64 / 1e9)),
            (Metric::AcquireP50, micros(|one| one.acquire_p50)),
            (Metric::AcquireP99, micros(|one| one.acquire_p99)),
        ];
        if contestant.is_on_zookeeper() {
            sample.push((Metric::RequestsPerCycle, requests as f64 / cycles as f64));
        }
        Ok(sample)
    }
}

/// Prints one sample to stderr as a progress report.
fn progress(case: Case, round: usize, contestant: Contestant, sample: &Sample) {
    let values: Vec<_> = sample
        .iter()
        .map(|(metric, value)| format!("{} {}", metric.name(), report::number(*value)))
        .collect();
    eprintln!("{case} | round {round} | {contestant}: {}", values.join("; "));
}
