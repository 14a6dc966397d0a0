//! `zklock run --once-per`, and what `zklock show` prints about such a job.

use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;
use zklock::sqlx::{self, AssertSqlSafe, SqlitePool};
use zklock_testkit::{MariaDb, Postgres, Proxy, ZooKeeper, wait_until};

use crate::support::{DEADLINE, Running, STUBBORN, Site, Store, finish, finish_try, is_alive};

on_every_store!(other_hosts_exit_with_zero_after_a_success, a_damaged_record_stops_the_job_until_it_is_reset,);

/// Returns a command for a job whose period outlasts the test.
fn job(site: &Site, options: &str, script: &str) -> Command {
    site.run(&format!("--once-per 366d --timeout 1h {options}"), script)
}

async fn expect_last_run(site: &Site, attempt: u32, outcome: &str) {
    let text = finish(site.zklock("show /job")).await.expect_code(0).stdout;
    assert!(text.ends_with(&format!(" ago, attempt {attempt}, {outcome}\n")), "{text}");
    let json = finish(site.zklock("show /job --json")).await.expect_code(0).stdout;
    let job = &serde_json::from_str::<Value>(&json).unwrap()["job"];
    assert!(job["attempt"] == attempt && job["outcome"] == outcome && job["started_ms"].is_u64(), "{json}");
}

async fn other_hosts_exit_with_zero_after_a_success(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(job(&site, "", "echo started; cat"));
    holder.line().await;
    let standby = Running::start(job(&site, "", "touch repeated"));
    site.wait_for_queue(2).await;
    expect_last_run(&site, 1, "running").await;
    holder.finish().await.expect_code(0);
    // cron would mail any output.
    assert_eq!(standby.finish().await.expect_code(0).stderr, "");
    assert_eq!(finish(job(&site, "", "touch repeated")).await.expect_code(0).stderr, "");
    assert!(!site.file("repeated").exists());
    expect_last_run(&site, 1, "succeeded").await;
}

#[tokio::test]
async fn a_job_that_has_used_up_its_attempts_has_its_own_exit_code() {
    let site = Site::new(Store::Sqlite).await;
    finish(job(&site, "", "exit 3")).await.expect_code(3);
    finish(job(&site, "-E 0", "true")).await.expect_code(122).expect_message("has failed");
    finish(job(&site, "--attempts 2", "exit 4")).await.expect_code(4);
    finish(job(&site, "--attempts 2 --json", "true")).await.expect_code(122).expect_message("job failed");
    expect_last_run(&site, 2, "failed").await;
}

#[tokio::test]
async fn a_program_that_exits_with_zero_after_its_timeout_has_not_succeeded() {
    let site = Site::new(Store::Sqlite).await;
    let script = "trap 'exit 0' TERM; sleep 600 & wait";
    finish(site.run("--once-per 366d --timeout 300ms", script)).await.expect_code(124);
    expect_last_run(&site, 1, "interrupted").await;
    finish(job(&site, "", "true")).await.expect_code(122).expect_message("was interrupted");
}

#[tokio::test]
async fn a_program_whose_remaining_processes_are_stopped_has_not_succeeded() {
    let site = Site::new(Store::Sqlite).await;
    finish(job(&site, "--linger 100ms", "sleep 600 &")).await.expect_code(124).expect_message("--linger");
    expect_last_run(&site, 1, "interrupted").await;
}

#[tokio::test]
async fn a_program_that_exits_with_zero_after_sigterm_has_not_succeeded() {
    let site = Site::new(Store::Sqlite).await;
    let script = "trap 'exit 0' TERM; echo started; while :; do sleep 1; done";
    let mut holder = Running::start(job(&site, "", script));
    holder.line().await;
    holder.signal(Signal::TERM);
    holder.finish().await.expect_code(143).expect_message("counts as interrupted");
    expect_last_run(&site, 1, "interrupted").await;
}

#[tokio::test]
async fn a_standby_takes_over_from_a_killed_host_and_logs_the_interruption() {
    let site = Site::new(Store::Sqlite).await;
    let mut holder = Running::start(job(&site, "--attempts 2", STUBBORN));
    holder.line().await;
    let standby = Running::start(job(&site, "--attempts 2", "true"));
    site.wait_for_queue(2).await;
    holder.signal(Signal::KILL);
    holder.finish().await;
    standby.finish().await.expect_code(0).expect_message("the last run of this job was interrupted");
    expect_last_run(&site, 2, "succeeded").await;
}

#[tokio::test]
async fn a_job_that_loses_its_lock_is_killed() {
    let site = Site::new(Store::Sqlite).await;
    let mut holder = Running::start(job(&site, "", STUBBORN));
    let processes = holder.line().await;
    finish(site.zklock("break /job --yes")).await.expect_code(0);
    holder.finish().await.expect_code(123);
    assert!(!processes.split(' ').any(is_alive));
    expect_last_run(&site, 1, "interrupted").await;
}

#[tokio::test]
async fn a_host_that_stops_waiting_uses_no_attempt() {
    let site = Site::new(Store::Sqlite).await;
    let mut holder = Running::start(job(&site, "--attempts 2", "echo started; cat; exit 3"));
    holder.line().await;
    let standby = Running::start(job(&site, "--attempts 2", "true"));
    site.wait_for_queue(2).await;
    standby.signal(Signal::TERM);
    standby.finish().await.expect_code(143);
    finish_try(|| job(&site, "--attempts 2 -n", "true")).await.expect_code(75);
    holder.finish().await.expect_code(3);
    expect_last_run(&site, 1, "failed").await;
}

#[tokio::test]
async fn the_program_gets_the_start_of_its_period() {
    let site = Site::new(Store::Sqlite).await;
    let script = "echo ${ZKLOCK_PERIOD_START-none}";
    assert_eq!(finish(site.run("", script)).await.expect_code(0).stdout, "none\n");

    let printed = finish(job(&site, "", script)).await.expect_code(0).stdout;
    let json = finish(site.zklock("jobs --json")).await.expect_code(0).stdout;
    let started =
        serde_json::from_str::<Value>(&json).unwrap()["jobs"][0]["started_ms"].as_u64().unwrap() / 1000;
    assert_eq!(printed, format!("{}\n", started - started % (366 * 86_400)));
}

#[tokio::test]
async fn a_signal_ends_the_wait_for_an_outcome_that_cannot_be_stored() {
    let mut site = Site::new(Store::Postgres).await;
    site.locks().await.close().await;
    let refuse_outcomes = "\
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE lock_not_available; END'; \
        CREATE TRIGGER refuse BEFORE UPDATE ON zklock_permits FOR EACH ROW EXECUTE FUNCTION refuse()";
    Postgres::shared().await.unwrap().sql(&site.url, refuse_outcomes).await.unwrap();
    let proxy = Proxy::start(&site.url).await.unwrap();
    site.url = proxy.url(&site.url);
    let writes = proxy.count("INSERT INTO zklock_permits");

    let holder = Running::start(job(&site, "", "true"));
    wait_until(DEADLINE, "the outcome to be sent again", async || writes.seen() >= 3).await.unwrap();
    holder.signal(Signal::TERM);
    holder.finish().await.expect_code(0).expect_message("could not be stored");
}

async fn a_damaged_record_stops_the_job_until_it_is_reset(store: Store) {
    let site = Site::new(store).await;
    finish(job(&site, "", "true")).await.expect_code(0);
    change_record(&site, store, Some("-7")).await;
    finish(job(&site, "", "true")).await.expect_code(125).expect_message("damaged");
    let shown = finish(site.zklock("show /job")).await.expect_code(0).expect_message("damaged");
    assert_eq!(shown.stdout, "/job is free\n");
    change_record(&site, store, None).await;
    assert_eq!(finish(job(&site, "", "echo ran")).await.expect_code(0).stdout, "ran\n");
}

/// Overwrites the record of `/job` with `value`, or resets the record with the client of its store.
async fn change_record(site: &Site, store: Store, value: Option<&str>) {
    let sql = match value {
        Some(value) => format!("UPDATE zklock_permits SET permits = {value} WHERE path = 'job:/job'"),
        None => "DELETE FROM zklock_permits WHERE path = 'job:/job'".to_owned(),
    };
    match store {
        Store::Postgres => drop(Postgres::shared().await.unwrap().sql(&site.url, &sql).await.unwrap()),
        Store::MariaDb => drop(MariaDb::shared().await.unwrap().sql(&site.url, &sql).await.unwrap()),
        Store::Sqlite => {
            let url = format!("sqlite:{}", site.file("shop.db-locks").display());
            let pool = SqlitePool::connect(&url).await.unwrap();
            sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await.unwrap();
            pool.close().await;
        }
        Store::Redis => {
            let mut client = redis::Client::open(site.url.as_str()).unwrap();
            let arguments = ["zklock:permits", "job:/job", value.unwrap_or("0")];
            redis::cmd("HSET").arg(&arguments).exec(&mut client).unwrap();
        }
        Store::ZooKeeper => {
            let server = ZooKeeper::shared().await.unwrap();
            let node = format!("{}/job/_c_job", site.url.strip_prefix(&server.url()).unwrap());
            assert!(server.delete_node(&node).await.unwrap());
            if let Some(value) = value {
                server.create_node(&node, value.as_bytes()).await.unwrap();
            }
        }
    }
}
