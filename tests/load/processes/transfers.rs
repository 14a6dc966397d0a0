//! Many concurrent tasks transfer money between the same accounts, in both directions.

use std::{
    env,
    sync::Arc,
    time::{Duration, Instant},
};

use zklock::{
    Error,
    sqlx::{self, PgConnection},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, Random,
    child::{Child, say},
    process::{DATABASE, Process, SESSION, URL},
    shared_store::Store,
    size,
};

zklock_fixtures::on_every_shared_store! {
    g10_transfers_in_both_directions_neither_stall_nor_lose_money
}

const PROCESSES: usize = 4;
const ACCOUNTS: i64 = 10;
const CENTS: i64 = 1_000;
/// This deadline only catches hangs, so it is long enough for any machine.
const WATCHDOG: Duration = Duration::from_mins(3);

/// Returns the number of tasks in each process.
fn task_count() -> usize {
    size(10, 25)
}

/// Returns how long the test runs. Set `ZKLOCK_TRANSFERS` to a number of seconds for a longer run.
fn time() -> Outcome<Duration> {
    Ok(Duration::from_secs(env::var("ZKLOCK_TRANSFERS").map_or(Ok(2), |seconds| seconds.parse())?))
}

async fn g10_transfers_in_both_directions_neither_stall_nor_lose_money(store: Store) -> Outcome {
    let storage = store.create("transfers").await?;
    let process = Process::open(&storage.url, &storage.database, Duration::from_secs(10)).await?;
    for text in [
        "CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL)",
        "CREATE TABLE moves (id bigserial PRIMARY KEY)",
    ] {
        sqlx::query(text).execute(&process.pool).await?;
    }
    let fill = "INSERT INTO accounts SELECT id, $2 FROM generate_series(1, $1) id";
    sqlx::query(fill).bind(ACCOUNTS).bind(CENTS).execute(&process.pool).await?;
    let settings = [(URL, storage.url.as_str()), (DATABASE, &storage.database), (SESSION, "10000")];
    let children =
        (0..PROCESSES).map(|_| Child::start("transfer", &settings)).collect::<Outcome<Vec<_>>>()?;
    let watchdog = time()? + WATCHDOG;
    let reported = tokio::task::spawn_blocking(move || {
        let mut moved = 0;
        for child in children {
            moved += child.says_within(watchdog, "moved")?.parse::<i64>()?;
            child.ends()?;
        }
        Outcome::Ok(moved)
    })
    .await??;
    let sum: i64 =
        sqlx::query_scalar("SELECT sum(cents)::bigint FROM accounts").fetch_one(&process.pool).await?;
    let moves: i64 = sqlx::query_scalar("SELECT count(*) FROM moves").fetch_one(&process.pool).await?;
    println!("{moves} transfers");
    assert_eq!(sum, ACCOUNTS * CENTS, "money was lost or made");
    assert_eq!(moves, reported, "the stored and the reported transfers differ");
    assert!(moves >= i64::try_from(PROCESSES * task_count())?, "a task made no transfer");
    process.locks.close().await;
    Ok(())
}

#[zk_lock(
    path = ["/accounts/{from}", "/accounts/{to}"], timeout = "60s", wait = wait, locks = process.locks, transactional
)]
async fn transfer(
    process: &Process,
    from: i64,
    to: i64,
    cents: i64,
    wait: Option<Duration>,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Problem> {
    sqlx::query("INSERT INTO moves DEFAULT VALUES").execute(&mut *tx).await?;
    for (account, change) in [(from, -cents), (to, cents)] {
        // The read and the write are separate, so only the locks prevent lost updates.
        let text = "SELECT cents FROM accounts WHERE id = $1";
        let before: i64 = sqlx::query_scalar(text).bind(account).fetch_one(&mut *tx).await?;
        let text = "UPDATE accounts SET cents = $2 WHERE id = $1";
        sqlx::query(text).bind(account).bind(before + change).execute(&mut *tx).await?;
    }
    Ok(())
}

/// Runs in a child process. Each task makes transfers until the time is up, and at least one.
pub(crate) async fn child() -> Outcome {
    let process = Arc::new(Process::of_child().await?);
    let until = Instant::now() + time()?;
    let mut tasks = Vec::new();
    for task in 0..task_count() {
        let process = process.clone();
        tasks.push(tokio::spawn(async move {
            let mut random = Random::new();
            let mut account = || i64::try_from(random.below(ACCOUNTS.unsigned_abs())).map(|id| id + 1);
            let mut moved = 0;
            while moved == 0 || Instant::now() < until {
                // Some tasks use a short `wait`. They must not get `Busy` before that time has
                // passed.
                let wait = (task % 5 == 0 && moved > 0).then_some(Duration::from_millis(20));
                let asked = Instant::now();
                match transfer(&process, account()?, account()?, 7, wait).await {
                    Ok(()) => moved += 1,
                    Err(Problem::Lock(Error::Busy { .. }))
                        if wait.is_some_and(|wait| asked.elapsed() >= wait) => {}
                    // The store was silent for a second, and the short wait ended meanwhile.
                    Err(Problem::Lock(Error::Unavailable { waited, .. }))
                        if wait.is_some() && waited >= Duration::from_secs(1) => {}
                    Err(problem) => return Err(problem.into()),
                }
            }
            Outcome::Ok(moved)
        }));
    }
    let mut moved = 0;
    for task in tasks {
        moved += task.await??;
    }
    say(&format!("moved {moved}"));
    process.locks.close().await;
    Ok(())
}
