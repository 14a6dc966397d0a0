//! Calls stay right with and without the function `zklock_begin_v3`, and when it comes or goes.

use tokio::sync::oneshot;
use zklock::{
    Error, LockPath, Locks,
    sqlx::{self, PgConnection, PgPool, Postgres, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::PATIENCE;
use zklock_testkit::{Proxy, Request, until_answered, wait_until};

use super::{Outcome, database, name_of, touch};

const FUNCTIONS: &str = "SELECT count(*) FROM pg_proc WHERE proname = 'zklock_begin_v3'";

/// Returns the id of the transaction that first ran with `key`, and whether that transaction took its
/// lock itself.
#[zk_lock(
    path = "/payments/{key}",
    once(name = "pay", key = "{key}"),
    locks = locks,
    transactional,
    timeout = "1m",
    wait = "1m"
)]
async fn pay(locks: &Locks, key: &str, #[tx] tx: &mut PgConnection) -> Outcome<(i64, bool)> {
    let about = "SELECT txid_current(), current_setting('application_name') LIKE 'zk:%'";
    Ok(sqlx::query_as(about).fetch_one(tx).await?)
}

/// Pays with new keys until a call takes its lock inside its transaction, which only the function does.
async fn uses_the_function(locks: &Locks, prefix: &str) -> Outcome {
    let mut keys = (0..).map(|number| format!("{prefix}{number}"));
    let is_labelled = async || pay(locks, &keys.next().unwrap()).await.unwrap().1;
    Ok(wait_until(PATIENCE, "a transaction lock", is_labelled).await?)
}

fn released_tables() -> String {
    let (fence, once) = (zklock::fence_table_sql::<Postgres>(), zklock::once_table_sql::<Postgres>());
    format!("{} {fence}; {once}", zklock::lock_tables_sql::<Postgres>())
}

#[tokio::test]
async fn g14_a_migration_may_add_and_drop_the_function_beside_a_running_service() -> Outcome {
    let (server, url) = database().await?;
    server.sql(&url, &released_tables()).await?;
    let locks = Locks::database(PgPool::connect(&url).await?).migrate(false).await?;
    let without = pay(&locks, "without").await?;
    assert!(!without.1);
    assert_eq!(server.sql(&url, FUNCTIONS).await?, "0");

    server.sql(&url, zklock::begin_function_sql()).await?;
    uses_the_function(&locks, "a").await?;
    assert_eq!(pay(&locks, "without").await?, without);
    let key = "it's \\ € $$";
    let with = pay(&locks, key).await?;

    server.sql(&url, "DROP FUNCTION zklock_begin_v3").await?;
    assert_eq!(pay(&locks, key).await?, with);
    assert!(!pay(&locks, "new").await?.1);
    assert_eq!(server.sql(&url, FUNCTIONS).await?, "0");
    Ok(())
}

#[tokio::test]
async fn a_dropped_function_is_created_again_whichever_store_has_the_locks() -> Outcome {
    for is_in_memory in [false, true] {
        let (server, url) = database().await?;
        let store = if is_in_memory { "memory:" } else { &url };
        let locks = Locks::builder(store).pool(PgPool::connect(&url).await?).await?;
        let first = pay(&locks, "a").await?;
        for _ in 0..2 {
            let exists = async || {
                assert_eq!(pay(&locks, "a").await.unwrap(), first);
                server.sql(&url, FUNCTIONS).await.unwrap() == "1"
            };
            wait_until(PATIENCE, "the function", exists).await?;
            server.sql(&url, "DROP FUNCTION zklock_begin_v3").await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_role_needs_no_privilege_to_create_or_call_the_function() -> Outcome {
    let (server, url) = database().await?;
    let role = name_of(&url);
    let grants = format!(
        "CREATE ROLE {role} LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC; \
         GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}; GRANT USAGE ON zklock_ticket TO {role}"
    );
    server.sql(&url, &format!("{}; {grants}", released_tables())).await?;
    let login = url.replace("postgres@", &format!("{role}@"));
    assert!(!pay(&Locks::database(PgPool::connect(&login).await?).await?, "a").await?.1);
    assert_eq!(server.sql(&url, FUNCTIONS).await?, "0");

    server.sql(&url, zklock::begin_function_sql()).await?;
    let locks = Locks::database(PgPool::connect(&login).await?).await?;
    uses_the_function(&locks, "b").await?;
    server.sql(&url, "REVOKE EXECUTE ON FUNCTION zklock_begin_v3 FROM PUBLIC").await?;
    for key in ["c", "d"] {
        assert!(!pay(&locks, key).await?.1);
    }
    Ok(())
}

#[tokio::test]
async fn a_joined_call_on_an_existing_row_needs_no_privilege_to_insert() -> Outcome {
    let (_, url) = database().await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = Locks::builder("memory:").pool(pool).default_timeout(PATIENCE).await?;
    touch(&locks, 1).await?;

    let role = name_of(&url);
    let restrict =
        format!("CREATE ROLE {role}; GRANT SELECT, UPDATE ON zklock_fence TO {role}; SET LOCAL ROLE {role}");
    let token = async |tx: &mut PgConnection| -> Outcome<Vec<u8>> {
        Ok(sqlx::query_scalar("SELECT token FROM zklock_fence WHERE path = '/accounts/1'")
            .fetch_one(tx)
            .await?)
    };

    let body = async |tx: &mut PgConnection| {
        sqlx::raw_sql(sqlx::AssertSqlSafe(restrict)).execute(&mut *tx).await?;
        let before = token(tx).await?;
        assert!(locks.mutex("/accounts/1").transaction_on(tx, token).await? > before);
        Ok(())
    };
    Box::pin(locks.transaction(body)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_services_create_the_function_at_once() -> Outcome {
    let (server, url) = database().await?;
    server.sql(&url, &released_tables()).await?;
    let mut services = Vec::new();
    for _ in 0..4 {
        services.push(Locks::database(PgPool::connect(&url).await?).await?);
    }
    let mut calls = tokio::task::JoinSet::new();
    for (id, locks) in (0..).zip(services) {
        calls.spawn(async move { touch(&locks, id).await });
    }
    calls.join_all().await.into_iter().collect::<Outcome>()?;
    assert_eq!(server.sql(&url, FUNCTIONS).await?, "1");
    Ok(())
}

#[tokio::test]
async fn a_new_path_costs_no_more_requests_than_a_known_one() -> Outcome {
    for is_in_memory in [false, true] {
        let (_, url) = database().await?;
        let proxy = Proxy::start(&url).await?;
        let pool = PgPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await?;
        let locks = Locks::builder(if is_in_memory { "memory:" } else { &url }).pool(pool).await?;
        // The requests are BEGIN, the function, the body, the check and COMMIT. With another store, the first two
        // share a message. On a busy machine, an attempt can time out and cause more.
        let expected = if is_in_memory { 4 } else { 5 };
        let mut ids = 0..;
        let is_cheap = async || {
            let requests = proxy.count(Request::from(""));
            touch(&locks, ids.next().unwrap()).await.unwrap();
            requests.seen() == expected
        };
        wait_until(PATIENCE, "a call without further requests", is_cheap).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_pool_whose_default_level_has_a_snapshot_creates_new_rows_before_begin() -> Outcome {
    let (server, url) = database().await?;
    let level =
        format!("ALTER DATABASE {} SET default_transaction_isolation = 'repeatable read'", name_of(&url));
    server.sql(&url, &level).await?;
    let proxy = Proxy::start(&url).await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await?;
    let locks = Locks::builder("memory:").pool(pool).await?;
    touch(&locks, 0).await?;
    let calls = proxy.count(Request::from("zklock_begin_v3("));
    touch(&locks, 1).await?;
    assert_eq!(calls.seen(), 1);
    Ok(())
}

#[zk_lock(
    path = "/accounts/1",
    once(name = "charge", key = "{key}", same = "{card}"),
    locks = locks,
    transactional,
    timeout = "1m",
    wait = "1m"
)]
async fn charge(locks: &Locks, key: &str, card: &str, #[tx] _tx: &mut PgConnection) -> Outcome {
    Ok(())
}

#[tokio::test]
async fn an_idempotency_key_is_not_in_the_text_of_a_statement() -> Outcome {
    for is_in_memory in [false, true] {
        let (server, url) = database().await?;
        let trigger = "CREATE FUNCTION inspect() RETURNS trigger LANGUAGE plpgsql AS \
                       'BEGIN ASSERT strpos(current_query(), ''secret'') = 0; RETURN NEW; END'; \
                       CREATE TRIGGER inspect BEFORE INSERT ON zklock_once FOR EACH ROW EXECUTE FUNCTION inspect()";
        server.sql(&url, &format!("{}; {trigger}", released_tables())).await?;
        let store = if is_in_memory { "memory:" } else { &url };
        let locks = Locks::builder(store).pool(PgPool::connect(&url).await?).await?;
        charge(&locks, "secret-key", "secret-card").await?;
        assert_eq!(server.sql(&url, FUNCTIONS).await?, "1");
    }
    Ok(())
}

/// A trigger holds the insert back after it has read the floor. Meanwhile the floor rises, as it does
/// when a newer holder commits on the path and a sweep deletes that holder's row.
#[tokio::test]
async fn g02_a_floor_that_rises_during_the_insert_rejects_the_holder() -> Outcome {
    let (server, url) = database().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = Locks::builder("memory:").pool(pool.clone()).await?;
    touch(&locks, 0).await?;
    let trigger = "CREATE FUNCTION hold_back() RETURNS trigger LANGUAGE plpgsql AS \
                   'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END'; \
                   CREATE TRIGGER hold_back BEFORE INSERT ON zklock_fence FOR EACH ROW EXECUTE FUNCTION hold_back()";
    server.sql(&url, trigger).await?;
    let mut sweep = pool.begin_with("BEGIN; SELECT pg_advisory_xact_lock(1)").await?;
    let raise = async {
        is_waiting(&url).await?;
        let raise = r"UPDATE zklock_fence SET token = '\xfffe' WHERE path LIKE 'floor:%'";
        sqlx::raw_sql(raise).execute(&mut *sweep).await?;
        anyhow::Ok(sweep.commit().await?)
    };
    let (refused, raised) = tokio::join!(touch(&locks, 1), raise);
    raised?;
    let refused = refused.unwrap_err().downcast::<Error>()?;
    assert!(matches!(refused, Error::Fenced { .. }), "{refused}");
    Ok(())
}

/// Waits until a connection to the database is blocked by an advisory lock.
async fn is_waiting(url: &str) -> Outcome {
    let pool = PgPool::connect(url).await?;
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
    let has_waiter = async || sqlx::query_scalar::<_, i64>(waiting).fetch_one(&pool).await.unwrap() == 1;
    Ok(wait_until(PATIENCE, "a waiter", has_waiter).await?)
}

#[zk_lock(path = "/accounts/1", locks = locks, transactional, timeout = "2m")]
async fn meanwhile(
    locks: &Locks,
    work: impl Future<Output = Outcome> + Send,
    #[tx] _tx: &mut PgConnection,
) -> Outcome {
    work.await
}

#[zk_lock(path = "/accounts/1", locks = locks, transactional, wait = "0s")]
async fn try_once(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn the_first_call_of_a_process_does_not_wait_for_a_row_that_is_being_created() -> Outcome {
    let (server, url) = database().await?;
    let holder = Locks::database(PgPool::connect(&url).await?).await?;
    touch(&holder, 0).await?;
    let body = async {
        // Each attempt needs a new `Locks` and a new pool, so that its call is the first one.
        let first_call = || async {
            let pool = PgPool::connect(&url).await.expect("the server is running");
            try_once(&Locks::database(pool).await?).await
        };
        let busy = until_answered(first_call).await;
        assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");
        let blocked = "SELECT count(*) FROM pg_stat_activity \
                       WHERE datname = current_database() AND wait_event = 'transactionid' AND query LIKE '%zklock_fence%'";
        assert_eq!(server.sql(&url, blocked).await?, "0");
        Ok(())
    };
    meanwhile(&holder, body).await
}

#[tokio::test]
async fn an_adoption_waits_for_a_row_that_is_being_created() -> Outcome {
    adopt_beside_a_new_row(None, 2).await?;
    adopt_beside_a_new_row(Some(&LockPath::new("/accounts/1")?), 1).await
}

async fn adopt_beside_a_new_row(path: Option<&LockPath>, expected: u64) -> Outcome {
    let (_, url) = database().await?;
    let pool = PgPool::connect(&url).await?;
    let old = Locks::builder("memory:").pool(pool.clone()).await?;
    let new = Locks::database(pool.clone()).await?;
    touch(&old, 0).await?;
    let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
    let body = async {
        start.send(()).unwrap();
        Ok(finished.await?)
    };
    let adopt = async {
        started.await?;
        anyhow::Ok(new.adopt_fence(&pool, path).await?)
    };
    let watch = async {
        is_waiting(&url).await?;
        finish.send(()).unwrap();
        anyhow::Ok(())
    };
    let ((), adopted, ()) = tokio::try_join!(meanwhile(&old, body), adopt, watch)?;
    assert_eq!(adopted, expected);
    touch(&new, 1).await
}
