//! PostgreSQL with TLS, client certificates and passwords.

use std::{fs, process::Command, time::Duration};

use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions};
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::jobs::{YEAR, runs, yearly};
use zklock_testkit::{Certificates, Postgres, SECURED_PASSWORD, SecuredPostgres, wait_until};

use crate::{DEADLINE, builder, despite_timeouts, expect_mistake, without};

/// The server lets `app` in only with TLS, so each of zklock's connections either has the pool's
/// settings or fails.
#[tokio::test]
async fn locks_work_and_mistakes_are_named() {
    let postgres = SecuredPostgres::start().await.unwrap();
    mistakes_are_named(&postgres).await;
    no_error_quotes_the_key(&postgres).await;
    the_mode_verify_ca_finds_a_provider(&postgres);

    let pool = PgPoolOptions::new().acquire_timeout(DEADLINE).connect(&postgres.url()).await.unwrap();
    let locks = Locks::database(pool.clone()).connect_timeout(DEADLINE).grace(DEADLINE).await.unwrap();
    an_overrun_is_stopped(&locks, &pool).await;

    postgres.server.restart().await.unwrap();
    let can_lock = async || locks.mutex("/a").acquire().await.is_ok();
    wait_until(DEADLINE, "a lock after the restart", can_lock).await.unwrap();
    despite_timeouts(async || locks.admin().list("/", None, 1).await).await.unwrap();
    locks.close().await;
}

async fn mistakes_are_named(postgres: &SecuredPostgres) {
    let (url, foreign) = (postgres.url(), Certificates::create().unwrap());
    let with_foreign = |url: &str, name| url.replace(&postgres.certificates.file(name), &foreign.file(name));
    let plain = Postgres::shared().await.unwrap().url();
    for (url, kind, cause) in [
        (with_foreign(&url, "ca.pem"), "config", "invalid peer certificate"),
        (url.replace("localhost", "127.0.0.1"), "config", "not valid for name"),
        (without(&url, &["sslcert", "sslkey"]), "refused", "requires a valid client certificate"),
        (url.replace("/ca.pem", "/missing.pem"), "config", "missing.pem\": No such file"),
        (url.replace("/client.key", "/client.pem"), "config", "no keys found"),
        (
            url.replace(SECURED_PASSWORD, &format!("{SECURED_PASSWORD}x")),
            "refused",
            "password authentication failed",
        ),
        (url.replace("verify-full", "disable"), "refused", "no encryption"),
        (format!("{plain}?sslmode=require"), "config", "does not support TLS"),
    ] {
        assert_eq!(expect_mistake(&url, cause).await.kind(), kind, "{url}");
    }
    let url = url.replace("/app?", "/postgres?");
    let error = builder(&url).await.unwrap_err();
    assert!(error.to_string().contains("permission denied") && !error.is_retryable(), "{error}");

    // The locks are elsewhere, and only the transaction's pool has the wrong authority.
    let pool = PgPool::connect_lazy(&with_foreign(&url, "ca.pem")).unwrap();
    let error = hang(&Locks::builder("memory:").pool(pool).await.unwrap(), DEADLINE).await.unwrap_err();
    assert!(error.to_string().contains("invalid peer certificate") && error.kind() == "config", "{error}");
}

async fn no_error_quotes_the_key(postgres: &SecuredPostgres) {
    let with_key = |key: &str| postgres.url().replace(&postgres.certificates.file("client.key"), key);
    // `expect_mistake` checks that the password, which here stands for the key, is not shown.
    let key = format!("-----BEGIN PRIVATE KEY-----{SECURED_PASSWORD}-----END PRIVATE KEY-----");
    expect_mistake(&with_key(&key), "takes the path of a file").await;

    let file = postgres.certificates.file("one-line.key");
    for ending in ["", "\\n"] {
        fs::write(&file, format!("{key}{ending}")).unwrap();
        let connecting = expect_mistake(&with_key(&file), "line breaks").await;
        let pool = PgPool::connect_lazy(&with_key(&file)).unwrap();
        let calling = hang(&Locks::builder("memory:").pool(pool).await.unwrap(), DEADLINE).await.unwrap_err();
        // The parser would print the line as a list of bytes, in which 45 is a dash.
        let shown = format!("{connecting} {connecting:?} {calling} {calling:?}");
        assert!(!shown.contains("45, 45") && !shown.contains(SECURED_PASSWORD), "{shown}");
    }
}

#[zk_lock(path = "/hang", transactional, locks = locks, timeout = timeout)]
async fn hang(locks: &Locks, timeout: Duration, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = sqlx::raw_sql("INSERT INTO writes VALUES (1); SELECT pg_sleep(600)").execute(tx).await;
    Ok(())
}

async fn an_overrun_is_stopped(locks: &Locks, pool: &PgPool) {
    sqlx::raw_sql("CREATE TABLE writes (id SERIAL)").execute(pool).await.unwrap();
    let error = hang(locks, Duration::from_secs(5)).await.unwrap_err();
    assert!(matches!(error, Error::Overrun { rolled_back: true, .. }), "{error:?}");
    let count =
        "SELECT (SELECT count(*) FROM writes) + count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    assert_eq!(sqlx::query_scalar::<_, i64>(count).fetch_one(pool).await.unwrap(), 0);
}

#[tokio::test]
async fn a_wrong_certificate_during_a_reconnect_is_an_outage_for_a_job() {
    let postgres = SecuredPostgres::start().await.unwrap();
    let locks = builder(&postgres.url()).await.unwrap();
    let restart_with = async |certificates: &Certificates| {
        let parts = ["server.key", "server.pem"].map(|name| fs::read(certificates.file(name)).unwrap());
        fs::write(postgres.certificates.file("postgres.pem"), parts.concat()).unwrap();
        postgres.server.restart().await.unwrap();
    };

    restart_with(&Certificates::create().unwrap()).await;
    wait_until(DEADLINE, "the end of the connection", async || !locks.health().is_ready()).await.unwrap();
    let impatient = locks.mutex("/job").timeout(None).wait(Duration::from_secs(1)).once_per(YEAR);
    let error = runs(impatient).await.unwrap_err();
    assert!(error.kind() == "unavailable" && error.is_retryable(), "{error:?}");

    restart_with(&postgres.certificates).await;
    assert!(runs(yearly(&locks, "/job")).await.unwrap());
}

#[tokio::test]
async fn a_server_certificate_that_is_an_authority_is_named() {
    let postgres = SecuredPostgres::start().await.unwrap();
    let parts = ["ca.key", "ca.pem"].map(|name| fs::read(postgres.certificates.file(name)).unwrap());
    fs::write(postgres.certificates.file("postgres.pem"), parts.concat()).unwrap();
    postgres.server.restart().await.unwrap();

    expect_mistake(&postgres.url().replace("verify-full", "require"), "has `CA:TRUE`").await;
}

/// Runs the next test in a new process, in which no provider has been installed yet.
fn the_mode_verify_ca_finds_a_provider(postgres: &SecuredPostgres) {
    let url = postgres.url().replace("verify-full", "verify-ca").replace("localhost", "127.0.0.1");
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child
        .args(["--ignored", "postgres::connects_in_a_new_process"])
        .env(CHILD_URL, url)
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

const CHILD_URL: &str = "ZKLOCK_TEST_SECURED_URL";

#[tokio::test]
#[ignore = "the entry point of a child process"]
async fn connects_in_a_new_process() {
    if let Ok(url) = std::env::var(CHILD_URL) {
        builder(&url).await.unwrap().close().await;
    }
}
