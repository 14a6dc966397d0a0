//! Measures how the cost of waiting grows with the number of instances.
//!
//! Each instance has one task, and all tasks pay to one account, call one job or wait to read. If every waiter made
//! work for the store at every handover, the rates would fall as instances are added.
//!
//! Each rate is a single run on a new database, after a warm-up that lets the queue reach its steady state. Beside
//! a job or readers, one more task makes hand-written payments, and the figure is its rate relative to the rate
//! while the instances are idle. A run with 100 instances may need more than 1,024 open files (`ulimit -n`).

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Context as _;
use tokio::{sync::oneshot, task::JoinSet, time::sleep};
use zklock_testkit::{MariaDb, Postgres, Redis};

use super::{
    check_total,
    instance::{Instance, OnMariaDb, OnPostgres},
    workload::{Payment, Style},
};
use crate::{
    curator::{self, Curator},
    measure::{Contestant, Plan, Rows, percentile, repeat},
    report::{Summary, number, print_header, print_row},
};

/// The size of each instance's pool.
const CONNECTIONS: u32 = 4;

/// The time for which a payment waits between its read and its write.
const PAYMENT_TIME: Duration = Duration::from_millis(10);

const JOB_TIME: Duration = Duration::from_secs(3);

/// How many jobs follow the first one, for which each instance also opens a connection.
const LATER_JOBS: u32 = 3;

const CURATOR_ROW: &str = "Curator with JDBC";
const READERS_ROW: &str = "readers behind a writer";

pub(crate) async fn postgres(
    sizes: &[u32],
    rows: &Rows,
    plan: Plan,
    jobs: &mut Summary,
) -> anyhow::Result<()> {
    let server = Postgres::builder().fsync(true).max_connections(connection_limit(sizes)).start().await?;
    let create_database = async || Ok(server.create_database("bench").await?);
    measure::<OnPostgres>("PostgreSQL", create_database, sizes, rows, plan, jobs).await
}

pub(crate) async fn mariadb(
    sizes: &[u32],
    rows: &Rows,
    plan: Plan,
    jobs: &mut Summary,
) -> anyhow::Result<()> {
    let server = MariaDb::builder().fsync(true).max_connections(connection_limit(sizes)).start().await?;
    let create_database = async || Ok(server.create_database("bench").await?);
    measure::<OnMariaDb>("MariaDB", create_database, sizes, rows, plan, jobs).await
}

/// Returns a limit that has room for the pools, for zklock's own connections and for those of JDBC.
fn connection_limit(sizes: &[u32]) -> u32 {
    // On MariaDB, zklock opens listeners only while half of the limit is unused.
    2 * (50 + sizes.iter().max().unwrap_or(&0) * 2 * CONNECTIONS)
}

/// Prints the table of one database, and adds its rows to `jobs`. Each run of zklock gets a new database,
/// because a fence row accepts only one lock store, and a job runs only once.
async fn measure<I: Instance>(
    database: &str,
    create_database: impl AsyncFn() -> anyhow::Result<String>,
    sizes: &[u32],
    selected: &Rows,
    plan: Plan,
    jobs: &mut Summary,
) -> anyhow::Result<()> {
    let zookeeper = curator::start_server().await?;
    let redis = Redis::start(&[]).await?;
    redis.backdate(&redis.url())?;

    // `scripts/draw-charts` finds the table by the name of its first column.
    let mut columns = vec![format!("payments/s on {database}")];
    columns.extend(sizes.iter().copied().map(column_name));
    let title = format!("One key by the number of instances on {database}, in single runs");
    print_header(&title, &columns.iter().map(String::as_str).collect::<Vec<_>>());

    // Curator runs first, because it also warms up the ZooKeeper server.
    let mut curator_rates = None;
    if selected.includes(CURATOR_ROW) {
        let url = create_database().await?;
        curator_rates = Some(pay_with_curator::<I>(zookeeper.connect_string(), &url, sizes, plan).await?);
    }

    let rows = [
        // The unused locks of the baseline are in memory, so that they send no heartbeats.
        ("by hand", Contestant::Baseline, Style::Plain, Some("memory:".to_owned())),
        ("`transactional`, locks in the database", Contestant::Zklock, Style::Plain, None),
        ("`until_commit`, locks in the database", Contestant::Zklock, Style::UntilCommit, None),
        ("`transactional`, locks in Redis", Contestant::Zklock, Style::Plain, Some(redis.url())),
        ("`transactional`, locks on ZooKeeper", Contestant::Zklock, Style::Plain, Some(zookeeper.url())),
    ];
    let supported = rows.into_iter().filter(|row| I::HAS_TAKEOVER || row.2 != Style::UntilCommit);
    for (name, contestant, style, store) in supported.filter(|row| selected.includes(row.0)) {
        let mut rates = Vec::new();
        for &size in sizes {
            let instances =
                start::<I>(size, CONNECTIONS, &create_database().await?, store.as_deref()).await?;
            let rate = pay_to_one_account(&instances, contestant, style, plan).await;
            rates.push(number(rate.with_context(|| format!("{name}, {size} instances"))?));
            close(instances).await;
        }
        print_row(name, &rates);
    }
    if let Some(rates) = curator_rates {
        print_row(CURATOR_ROW, &rates);
    }

    for &size in sizes {
        if selected.includes("first job") || selected.includes("later jobs") {
            let instances = start::<I>(size, CONNECTIONS, &create_database().await?, None).await?;
            let mut ratios = Vec::new();
            for job in 0..=LATER_JOBS {
                let ratio = pay_beside_job(&instances, job).await;
                ratios.push(ratio.with_context(|| format!("a job on {size} instances"))?);
            }

            let first = ratios.remove(0);
            let later = percentile(ratios, 50);
            jobs.add(&format!("{database}, first job"), &column_name(size), number(first));
            jobs.add(&format!("{database}, later jobs"), &column_name(size), number(later));
            close(instances).await;
        }

        if selected.includes(READERS_ROW) {
            let instances = start::<I>(size, CONNECTIONS, &create_database().await?, None).await?;
            let ratio = pay_beside_readers(&instances).await.with_context(|| format!("{size} readers"))?;
            jobs.add(&format!("{database}, {READERS_ROW}"), &column_name(size), number(ratio));
            close(instances).await;
        }
    }
    Ok(())
}

fn column_name(size: u32) -> String {
    format!("{size} instances")
}

/// Returns Curator's payments per second for each of `sizes`.
async fn pay_with_curator<I: Instance>(
    connect_string: &str,
    url: &str,
    sizes: &[u32],
    plan: Plan,
) -> anyhow::Result<Vec<String>> {
    let accounts = I::connect(url, Some("memory:"), CONNECTIONS).await?;
    accounts.set_up().await?;

    // The server and Curator are slow until their JVMs have compiled the busy code.
    let mut curator = Curator::start(connect_string, Some(url))?;
    curator.run(1, 20, 20, Duration::ZERO, Duration::ZERO..plan.time * 30).await?;

    let mut rates = Vec::new();
    for &size in sizes {
        let before = accounts.total().await?;
        let (run, calls) = curator.run(size, 1, 1, PAYMENT_TIME, counted_time(size, plan)).await?;
        check_total(&accounts, before, calls as usize, Contestant::Baseline).await?;
        rates.push(number(run.rate));
    }

    accounts.close().await;
    Ok(rates)
}

/// Returns the part of a run in which calls count. All tasks start at once, so a queue has its steady
/// state only after each instance has had a turn and has queued again.
fn counted_time(size: u32, plan: Plan) -> Range<Duration> {
    let warm_up = Duration::from_secs(1) + Duration::from_millis(40) * size;
    warm_up..warm_up + plan.time * 7
}

/// Connects `size` instances, each with a pool of this many `connections`, and creates the accounts.
pub(super) async fn start<I: Instance>(
    size: u32,
    connections: u32,
    url: &str,
    store: Option<&str>,
) -> anyhow::Result<Vec<I>> {
    let first = I::connect(url, store, connections).await?;
    first.set_up().await?;

    let mut instances = vec![first];
    for _ in 1..size {
        instances.push(I::connect(url, store, connections).await?);
    }
    Ok(instances)
}

pub(super) async fn close(instances: Vec<impl Instance>) {
    for instance in instances {
        instance.close().await;
    }
}

/// Returns the payments per second that all instances make together.
async fn pay_to_one_account(
    instances: &[impl Instance],
    contestant: Contestant,
    style: Style,
    plan: Plan,
) -> anyhow::Result<f64> {
    // The first call of an instance checks the schema and prepares statements.
    for instance in instances {
        instance.clone().pay(contestant, Payment::to(0, style)).await?;
    }

    let size = u32::try_from(instances.len())?;
    let Range { start: warm_up, end } = counted_time(size, plan);
    let payment = Payment { pause: PAYMENT_TIME, ..Payment::to(0, style) };
    let before = instances[0].total().await?;
    let payments = Arc::new(AtomicU32::new(0));

    let callers: Arc<[_]> = instances.into();
    let counter = payments.clone();
    let started = Instant::now();
    let pay = move |caller: u32, _| {
        let instance = callers[caller as usize].clone();
        let counter = counter.clone();
        async move {
            instance.pay(contestant, payment).await?;
            if (warm_up..end).contains(&started.elapsed()) {
                counter.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        }
    };
    let run = repeat(size, end, pay).await?;

    check_total(&instances[0], before, run.millis.len(), contestant).await?;
    Ok(f64::from(payments.load(Ordering::Relaxed)) / end.saturating_sub(warm_up).as_secs_f64())
}

/// Returns the rate of hand-written payments while all instances call one job, relative to the rate
/// while the instances are idle.
async fn pay_beside_job(instances: &[impl Instance], job: u32) -> anyhow::Result<f64> {
    let call_job = async {
        let calls: JoinSet<_> =
            instances.iter().cloned().map(|instance| instance.call_job(job, JOB_TIME)).collect();
        calls.join_all().await.into_iter().collect()
    };

    // The job makes one payment, so the sum also shows that it has run exactly once.
    pay_beside(&instances[0], call_job, 1).await
}

/// Returns the same ratio while each instance waits for a read lock, behind a writer that takes as long
/// as a job.
async fn pay_beside_readers(instances: &[impl Instance]) -> anyhow::Result<f64> {
    let read = async {
        let writer = instances[0].locks().write("/prices").acquire().await?;
        let readers: JoinSet<_> = instances
            .iter()
            .map(|instance| instance.locks().read("/prices"))
            .map(|lock| async { lock.acquire().await.map(drop) })
            .collect();

        sleep(JOB_TIME).await;
        drop(writer);
        Ok(readers.join_all().await.into_iter().collect::<Result<(), _>>()?)
    };

    pay_beside(&instances[0], read, 0).await
}

/// Returns the rate of hand-written payments during `work`, relative to the rate before and after it.
/// `work` itself makes this many `payments`.
async fn pay_beside(
    payer: &impl Instance,
    work: impl Future<Output = anyhow::Result<()>>,
    payments: usize,
) -> anyhow::Result<f64> {
    let before = payer.total().await?;
    let rest = async || {
        sleep(JOB_TIME / 2).await;
        Ok(())
    };

    let calm_before = pay_during(payer, rest()).await?;
    let beside_work = pay_during(payer, work).await?;
    let calm_after = pay_during(payer, rest()).await?;

    let deposits = calm_before.count + beside_work.count + calm_after.count + payments;
    check_total(payer, before, deposits, Contestant::Zklock).await?;
    Ok(beside_work.rate / f64::midpoint(calm_before.rate, calm_after.rate))
}

struct Payments {
    count: usize,
    rate: f64,
}

/// Makes hand-written payments until `work` has ended. They run in a task, as they would in a service.
/// On the main thread, each reply would have to wake a second thread.
async fn pay_during(
    payer: &impl Instance,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Payments> {
    let payer = payer.clone();
    let (running, stop) = oneshot::channel::<()>();
    let payments = tokio::spawn(async move {
        let started = Instant::now();
        let mut count = 0;
        while !running.is_closed() {
            payer.clone().pay(Contestant::Baseline, Payment::to(0, Style::Plain)).await?;
            count += 1;
        }
        anyhow::Ok(Payments { count, rate: count as f64 / started.elapsed().as_secs_f64() })
    });

    work.await?;
    drop(stop);
    payments.await?
}
