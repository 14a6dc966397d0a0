//! Many processes wait for a job. They poll only behind a hanging run, and only on a database server.

use rustix::process::Signal;
use zklock::sqlx::{self, SqlitePool};
use zklock_testkit::{MariaDb, Postgres, Proxy, wait_until};

use crate::support::{BINARY, DEADLINE, Running, Site, Store, finish_try};

const YEARLY: &str = "--once-per 366d --timeout 4m";
/// The options of a standby that polls at least once a second.
const FREQUENT: &str = "--once-per 4s --timeout 4m";
const MAX_QUEUED: usize = 16;

/// Starts a run that lasts until it is finished, and standbys whose programs exit with `code`.
async fn crowd(site: &Site, code: u8) -> (Running, Vec<Running>) {
    let mut holder = Running::start(site.run(YEARLY, "echo started; cat"));
    holder.line().await;
    let script = format!("echo >> ran; exit {code}");
    let queued = (0..MAX_QUEUED).map(|_| Running::start(site.run(YEARLY, &script))).collect();
    site.wait_for_queue(MAX_QUEUED + 1).await;
    (holder, queued)
}

/// Moves the start of the run to the year 2001, so that all standbys belong to a later period.
async fn backdate_run(site: &Site, store: Store) {
    let sql = "UPDATE zklock_permits SET permits = 1000000000000010000 WHERE path = 'job:/job'";
    match store {
        Store::Postgres => drop(Postgres::shared().await.unwrap().sql(&site.url, sql).await.unwrap()),
        Store::MariaDb => drop(MariaDb::shared().await.unwrap().sql(&site.url, sql).await.unwrap()),
        _ => {
            let url = format!("sqlite:{}", site.file("shop.db-locks").display());
            sqlx::query(sql).execute(&SqlitePool::connect(&url).await.unwrap()).await.unwrap();
        }
    }
}

/// Starts another standby, and checks whether it decides to poll.
async fn standby(site: &Site, options: &str, should_poll: bool) -> Running {
    let mut command = site.command("sh");
    command.arg("-c").arg(format!("exec '{BINARY}' run /job -v {options} -- sh -c 'echo >> ran' 2>&1"));
    let mut standby = Running::start(command);
    loop {
        let line = standby.line().await;
        let is_polling = line.contains("disconnects and polls");
        if is_polling || line.contains("waiting for lock") {
            assert_eq!(is_polling, should_poll, "{line}");
            return standby;
        }
    }
}

#[tokio::test]
async fn a_standby_polls_only_behind_a_hanging_run_on_a_server() {
    for (store, should_poll) in [(Store::Postgres, true), (Store::MariaDb, true), (Store::Sqlite, false)] {
        let site = Site::new(store).await;
        let (holder, queued) = crowd(&site, 0).await;
        let same_period = standby(&site, YEARLY, false).await;
        backdate_run(&site, store).await;
        let later_period = standby(&site, FREQUENT, should_poll).await;
        site.wait_for_queue(MAX_QUEUED + if should_poll { 2 } else { 3 }).await;

        for process in [holder, same_period, later_period].into_iter().chain(queued) {
            process.finish().await.expect_code(0);
        }
        assert_eq!(std::fs::read_to_string(site.file("ran")).unwrap(), "\n");
    }
}

#[tokio::test]
async fn polling_standbys_keep_their_exit_codes_and_outlast_an_outage() {
    let site = Site::new(Store::Postgres).await;
    let (holder, _queued) = crowd(&site, 3).await;
    backdate_run(&site, Store::Postgres).await;

    let stopped = standby(&site, YEARLY, true).await;
    stopped.signal(Signal::TERM);
    stopped.finish().await.expect_code(143);
    finish_try(|| site.run(&format!("{YEARLY} --wait 2s"), "true"))
        .await
        .expect_code(75)
        .expect_message("not granted within");

    let proxy = Proxy::start(&site.url).await.unwrap();
    let mut patient = standby(&site, &format!("{FREQUENT} --url {}", proxy.url(&site.url)), true).await;
    proxy.refuse();
    wait_until(DEADLINE, "the standby to disconnect", async || proxy.connections() == 0).await.unwrap();
    holder.finish().await.expect_code(0);
    while !patient.line().await.contains("polls again later") {}

    proxy.heal().unwrap();
    patient.finish().await.expect_code(122);
}

#[tokio::test]
async fn a_standby_polls_again_after_an_error_reply_but_not_forever() {
    let site = Site::new(Store::Postgres).await;
    let _crowd = crowd(&site, 0).await;
    backdate_run(&site, Store::Postgres).await;
    let mut polling = standby(&site, FREQUENT, true).await;

    let break_table = "ALTER TABLE zklock_permits RENAME permits TO renamed";
    Postgres::shared().await.unwrap().sql(&site.url, break_table).await.unwrap();
    while !polling.line().await.contains("has rejected a poll") {}
    polling.finish().await.expect_code(125);
}
