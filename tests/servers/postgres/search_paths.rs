//! Services with different search paths protect each other's writes, whichever of them starts first.

use tokio::task::JoinSet;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::log;
use zklock_testkit::Postgres;

use super::{Outcome, database, name_of};

/// A database with a ledger in `public`, and two roles that write it. The search path of `api` starts
/// with the schema `billing`, and `worker` has the default.
struct SharedLedger {
    server: &'static Postgres,
    url: String,
}

impl SharedLedger {
    /// Creates the database, and then runs `setup`, in which `API` stands for that role.
    async fn create(setup: &str) -> Outcome<Self> {
        let (server, url) = database().await?;
        let name = name_of(&url);
        let text = format!(
            "CREATE ROLE API LOGIN; CREATE ROLE WORKER LOGIN; ALTER ROLE API SET search_path = billing, public; \
             CREATE SCHEMA billing AUTHORIZATION API; GRANT CREATE ON SCHEMA public TO PUBLIC; \
             CREATE TABLE ledger (number int); GRANT ALL ON ledger TO PUBLIC; {setup}"
        );
        let text = text.replace("API", &format!("{name}_api")).replace("WORKER", &format!("{name}_worker"));
        server.sql(&url, &text.replace("SHOP", name)).await?;
        Ok(Self { server, url })
    }

    async fn pool(&self, role: &str) -> Outcome<PgPool> {
        Ok(PgPool::connect(&self.url.replace("postgres@", &format!("{}_{role}@", name_of(&self.url))))
            .await?)
    }

    async fn start(&self, role: &str) -> Outcome<Locks> {
        Ok(Locks::database(self.pool(role).await?).await?)
    }

    /// Creates all tables in `schema`, and lets both roles use them.
    async fn migrate(&self, schema: &str) -> Outcome {
        let text = format!(
            "SET search_path = {schema}; {} {}; {}; GRANT ALL ON ALL TABLES IN SCHEMA {schema} TO PUBLIC; \
             GRANT ALL ON ALL SEQUENCES IN SCHEMA {schema} TO PUBLIC",
            zklock::lock_tables_sql::<sqlx::Postgres>(),
            zklock::fence_table_sql::<sqlx::Postgres>(),
            zklock::once_table_sql::<sqlx::Postgres>(),
        );
        self.sql(&text).await.map(drop)
    }

    async fn sql(&self, text: &str) -> Outcome<String> {
        Ok(self.server.sql(&self.url, text).await?)
    }
}

/// Appends the next number to the ledger. Concurrent calls write no common row, so at REPEATABLE READ
/// only the lock keeps them from appending the same number.
async fn append(tx: &mut PgConnection) -> Outcome<i32> {
    let last: i32 = sqlx::query_scalar("SELECT count(*)::int FROM ledger").fetch_one(&mut *tx).await?;
    sqlx::query("INSERT INTO ledger VALUES ($1)").bind(last + 1).execute(tx).await?;
    Ok(last + 1)
}

#[zk_lock(
    path = "/ledger",
    once(name = "pay", key = "{key}"),
    locks = locks,
    transactional,
    timeout = "1m",
    wait = "1m"
)]
async fn pay(locks: &Locks, key: usize, #[tx] tx: &mut PgConnection) -> Outcome<i32> {
    append(tx).await
}

#[zk_lock(path = ["/a/{id}" for id in 0..count, "/ledger"], locks = locks, timeout = "1m", wait = "1m", transactional)]
async fn pay_all(locks: &Locks, count: usize, #[tx] tx: &mut PgConnection) -> Outcome<i32> {
    append(tx).await
}

async fn two_sets_of_tables_lose_no_update(setup: &str) -> Outcome {
    let ledger = SharedLedger::create(setup).await?;
    ledger.migrate("billing").await?;
    ledger.migrate("public").await?;
    let services = [ledger.start("api").await?, ledger.start("worker").await?];
    pay(&services[1], 100).await?;
    let mut calls = JoinSet::new();
    for (key, locks) in services.iter().cycle().take(30).cloned().enumerate() {
        calls.spawn(async move {
            if key % 3 == 0 { Box::pin(pay_all(&locks, key)).await } else { Box::pin(pay(&locks, key)).await }
        });
    }
    calls.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?;
    assert_eq!(ledger.sql("SELECT count(DISTINCT number) FROM ledger").await?, "31", "{setup}");
    Ok(())
}

#[tokio::test]
async fn g01_two_sets_of_tables_lose_no_update_at_any_isolation_level() -> Outcome {
    for level in ["read committed", "repeatable read", "serializable"] {
        let setup = format!("ALTER DATABASE SHOP SET default_transaction_isolation = '{level}'");
        two_sets_of_tables_lose_no_update(&setup).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g01_two_sets_of_tables_lose_no_update_without_the_function() -> Outcome {
    for level in ["read committed", "repeatable read"] {
        let setup = format!(
            "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC; \
             ALTER DATABASE SHOP SET default_transaction_isolation = '{level}'"
        );
        two_sets_of_tables_lose_no_update(&setup).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g14_services_that_share_the_lock_tables_share_their_keys() -> Outcome {
    for setup in ["", "REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT CREATE ON SCHEMA public TO WORKER"] {
        let ledger = SharedLedger::create(setup).await?;
        let worker = ledger.start("worker").await?;
        ledger
            .sql("GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC; GRANT ALL ON zklock_ticket TO PUBLIC")
            .await?;
        let api = ledger.start("api").await?;
        assert_eq!([pay(&api, 7).await?, pay(&worker, 7).await?], [1, 1], "{setup}");
        assert_eq!(ledger.sql("SELECT count(*) FROM pg_tables WHERE schemaname = 'billing'").await?, "0");
    }
    Ok(())
}

#[tokio::test]
async fn g14_tables_of_an_earlier_release_take_precedence_and_are_logged() -> Outcome {
    log::start();
    let tables = zklock::once_table_sql::<sqlx::Postgres>();
    let setup = format!(
        "ALTER SCHEMA billing RENAME TO SHOP; ALTER ROLE API SET search_path = SHOP, public; \
         SET ROLE API; SET search_path = SHOP; {tables}"
    );
    let ledger = SharedLedger::create(&setup).await?;
    ledger.migrate("public").await?;
    let (worker, api) = (ledger.start("worker").await?, ledger.start("api").await?);
    pay(&api, 7).await?;
    let schema = name_of(&ledger.url);
    assert_eq!(ledger.sql(&format!("SELECT count(*) FROM {schema}.zklock_once")).await?, "1");
    pay(&worker, 8).await?;
    assert_eq!(log::lines_with(&["do not share `once` keys", schema]).len(), 2);
    Ok(())
}

#[tokio::test]
async fn g14_tenants_with_a_schema_each_have_their_own_keys() -> Outcome {
    let setup = "CREATE SCHEMA other AUTHORIZATION WORKER; ALTER ROLE WORKER SET search_path = other; \
                 CREATE TABLE other.ledger (number int); GRANT ALL ON other.ledger TO WORKER; \
                 SET ROLE API; CREATE TABLE billing.ledger AS SELECT 1 AS number";
    let ledger = SharedLedger::create(setup).await?;
    let (one, other) = (ledger.start("api").await?, ledger.start("worker").await?);
    assert_eq!([pay(&one, 7).await?, pay(&other, 7).await?], [2, 1]);
    Ok(())
}

#[zk_lock(path = "/nightly", locks = locks, transactional, timeout = "1m")]
async fn around(locks: &Locks, inner: Option<Locks>, #[tx] tx: &mut PgConnection) -> Outcome {
    append(tx).await?;
    match inner {
        Some(inner) => tokio::spawn(nightly(inner)).await?,
        None => Ok(()),
    }
}

#[zk_lock(path = "/nightly", locks = locks, transactional, timeout = "20s")]
async fn nightly(locks: Locks, #[tx] tx: &mut PgConnection) -> Outcome {
    append(tx).await.map(drop)
}

#[tokio::test]
async fn tenants_with_a_lock_store_each_do_not_wait_for_each_other() -> Outcome {
    let ledger = SharedLedger::create("").await?;
    let fence = zklock::fence_table_sql::<sqlx::Postgres>();
    ledger.sql(&format!("{fence}; SET search_path = billing; {fence}; GRANT ALL ON zklock_fence, public.zklock_fence TO PUBLIC")).await?;
    let folder = tempfile::tempdir()?;
    let mut tenants = Vec::new();
    for role in ["api", "worker"] {
        let store = format!("sqlite:{}?mode=rwc", folder.path().join(role).display());
        let locks = Locks::builder(&store).pool(ledger.pool(role).await?).await?;
        around(&locks, None).await?;
        tenants.push(locks);
    }
    around(&tenants[0], Some(tenants[1].clone())).await
}
