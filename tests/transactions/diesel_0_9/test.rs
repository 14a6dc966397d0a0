//! `until_commit` with diesel-async 0.9 and diesel 2.3, in a build whose sqlx has no TLS.

use std::{
    error::Error,
    io,
    sync::{Mutex, PoisonError},
};

use diesel_async::{AsyncConnection as _, AsyncPgConnection, SimpleAsyncConnection as _};
use zklock::{Locks, is_retryable};
use zklock_testkit::{Postgres, SecuredPostgres};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

#[tokio::test]
async fn locks_work_and_errors_are_classified_without_their_codes() -> Outcome {
    let url = Postgres::shared().await?.create_database("diesel").await?;
    let locks = Locks::builder(&url).default_timeout(None).await?;
    let (mut one, mut other) =
        (AsyncPgConnection::establish(&url).await?, AsyncPgConnection::establish(&url).await?);
    assert_eq!(locks.mutex("/a").until_commit(&mut one).await.unwrap_err().kind(), "config");

    one.batch_execute("CREATE TABLE orders AS SELECT 1 AS id").await?;
    one.batch_execute("BEGIN; UPDATE orders SET id = 2").await?;
    let first = locks.mutex("/a").until_commit(&mut one).await?;
    for conflict in ["SELECT FROM orders FOR UPDATE NOWAIT", "SET LOCAL lock_timeout = 1; DELETE FROM orders"]
    {
        assert!(is_retryable(&other.batch_execute(conflict).await.unwrap_err()), "{conflict}");
    }
    assert!(!is_retryable(&other.batch_execute("SELECT 1 / 0").await.unwrap_err()));
    other.batch_execute("BEGIN").await?;
    assert!(!matches!(locks.mutex("/a").try_until_commit(&mut other).await, Ok(Some(_))));
    one.batch_execute("COMMIT; BEGIN READ ONLY").await?;
    assert!(locks.mutex("/a").until_commit(&mut other).await? > first);
    assert!(!is_retryable(&locks.mutex("/b").until_commit(&mut one).await.unwrap_err()));
    Ok(())
}

#[test]
fn synchronous_diesel_works_without_error_codes() -> Outcome {
    use diesel::{Connection as _, PgConnection, connection::SimpleConnection as _};
    use zklock::blocking::wait;

    let url = wait(wait(Postgres::shared())?.create_database("diesel"))?;
    let lock = wait(Locks::builder(&url))?.mutex("/a").timeout(None);
    let (mut one, mut other) = (PgConnection::establish(&url)?, PgConnection::establish(&url)?);
    assert_eq!(wait(lock.clone().until_commit(&mut one)).unwrap_err().kind(), "config");
    one.transaction(|one| {
        wait(lock.until_commit(one))?;
        assert!(is_retryable(&other.batch_execute("BEGIN; LOCK zklock_fence NOWAIT").unwrap_err()));
        Ok(())
    })
}

#[tokio::test]
async fn missing_tls_is_reported() -> Outcome {
    tracing_subscriber::fmt().with_writer(|| Log).init();
    let warnings = || String::from_utf8_lossy(&LOG.lock().unwrap()).matches("`sqlx-tls`").count();
    let secured = SecuredPostgres::start().await?;
    let url = secured.server.url();
    let url = url.split('?').next().unwrap();

    let error = Locks::connect(&format!("{url}?sslmode=require")).await.unwrap_err();
    assert!(error.to_string().contains("`sqlx-tls`"), "{error}");
    Locks::connect(&format!("{url}?sslmode=disable")).await?;
    assert_eq!(warnings(), 0);

    let locks = Locks::builder(url).default_timeout(None).await?;
    let mut connection = AsyncPgConnection::establish(url).await?;
    for path in ["/a", "/b"] {
        connection.batch_execute("BEGIN").await?;
        locks.mutex(path).until_commit(&mut connection).await?;
        connection.batch_execute("COMMIT").await?;
    }
    assert_eq!(warnings(), 1);
    Ok(())
}

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Log;

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
