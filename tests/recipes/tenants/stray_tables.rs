//! Setups in which instances can keep different `zklock_once` tables, with their refusal and their repair.

use sqlx::{
    AssertSqlSafe, PgConnection, PgPool,
    postgres::{PgConnectOptions, PgPoolOptions},
};
use zklock::{Locks, zk_lock};
use zklock_fixtures::{Outcome, PATIENCE};
use zklock_testkit::Postgres;

use super::{migrated, transaction_tables};

const MERGE_TENANTS: &str = include_str!("../../../docs/operating/merge-tenants.sql");
const CONVERT_KEYS: &str = include_str!("../../../docs/operating/convert-tenant-keys.sql");

/// Runs the script's two statements one by one, as `psql --file` does, and returns the keys that it prints.
async fn merge_tenants(server: &Postgres, url: &str) -> Outcome<String> {
    let (merge, find_doubles) = MERGE_TENANTS.rsplit_once("\n\n").ok_or("the script has one part")?;
    server.sql(url, merge).await?;
    Ok(server.sql(url, find_doubles).await?)
}

tokio::task_local! {
    /// The `search_path` that the pool's hooks set for the current request.
    static PATH: String;
}

async fn set_path(connection: &mut PgConnection) -> sqlx::Result<()> {
    let path = PATH.try_with(String::clone).unwrap_or_else(|_| "public".to_owned());
    sqlx::query("SELECT set_config('search_path', $1, false)").bind(path).execute(connection).await.map(drop)
}

async fn instance_with_hooks(url: &str) -> Outcome<Locks> {
    let options = PgPoolOptions::new()
        .after_connect(|connection, _| Box::pin(set_path(connection)))
        .before_acquire(|connection, _| Box::pin(async { set_path(connection).await.map(|()| true) }));
    Ok(Locks::database(options.connect(url).await?).default_timeout(PATIENCE).await?)
}

/// Returns the id of the payment.
#[zk_lock(
    path = "/{tenant}/payments",
    once(name = "pay", key = "{tenant} {key}"),
    locks = locks,
    transactional
)]
async fn pay(locks: &Locks, tenant: &str, key: &str, #[tx] tx: &mut PgConnection) -> Outcome<i64> {
    Ok(sqlx::query_scalar("INSERT INTO payments DEFAULT VALUES RETURNING id").fetch_one(tx).await?)
}

/// Pays through a pool with hooks. `rest` follows the tenant's schema on the path.
async fn pay_with_path(locks: &Locks, tenant: &str, rest: &str, key: &str) -> Outcome<i64> {
    PATH.scope(format!("{tenant}{rest}"), Box::pin(pay(locks, tenant, key))).await
}

/// Creates a schema with a table of payments, and runs `more` in it.
async fn add_tenant(url: &str, tenant: &str, more: &str) -> Outcome {
    let text = format!(
        "CREATE SCHEMA {tenant}; SET search_path = {tenant}; CREATE TABLE payments (id bigserial); {more}"
    );
    Postgres::shared().await?.sql(url, &text).await?;
    Ok(())
}

#[track_caller]
fn assert_refused(result: &Outcome<i64>, kept_table: &str) {
    let error = format!("{result:?}");
    assert!(error.contains(kept_table) && error.contains("the key could run twice"), "{error}");
}

#[tokio::test]
async fn a_table_for_each_tenant_behind_one_pool_is_refused_and_can_be_merged() -> Outcome {
    let server = Postgres::shared().await?;
    let url = migrated(server).await?;
    for tenant in ["tenant_a", "tenant_b"] {
        add_tenant(&url, tenant, &transaction_tables()).await?;
    }

    let [one, other] = [instance_with_hooks(&url).await?, instance_with_hooks(&url).await?];
    assert_eq!(pay_with_path(&one, "tenant_a", ", public", "twice").await?, 1);
    assert_eq!(pay_with_path(&other, "tenant_b", ", public", "once").await?, 1);
    assert_refused(&pay_with_path(&other, "tenant_a", ", public", "twice").await, "tenant_b.zklock_once");

    // This instance makes its first call outside a request, and so keeps the table in `public`.
    let third = instance_with_hooks(&url).await?;
    third.mutex("/start").transaction(async |_: &mut PgConnection| Outcome::Ok(())).await?;
    assert_eq!(pay_with_path(&third, "tenant_a", ", public", "twice").await?, 2);
    assert_eq!(pay_with_path(&third, "tenant_a", ", public", "once").await?, 3);
    tokio::join!(one.close(), other.close(), third.close());

    // The second run stands for a repeat after an interruption.
    merge_tenants(server, &url).await?;
    let doubles = merge_tenants(server, &url).await?;
    assert!(doubles.lines().count() == 1 && doubles.contains("tenant_a twice"), "{doubles}");

    let [one, other] = [instance_with_hooks(&url).await?, instance_with_hooks(&url).await?];
    assert_eq!(pay_with_path(&one, "tenant_b", ", public", "once").await?, 1);
    assert_eq!(pay_with_path(&other, "tenant_a", ", public", "once").await?, 3);
    assert_eq!(pay_with_path(&one, "tenant_a", ", public", "new").await?, 4);
    assert_eq!(pay_with_path(&other, "tenant_a", ", public", "new").await?, 4);
    Ok(())
}

#[tokio::test]
async fn a_tenant_with_all_tables_of_its_own_keeps_its_converted_keys_and_its_jobs() -> Outcome {
    const INSERT: &str = "INSERT INTO payments DEFAULT VALUES RETURNING id";

    #[zk_lock(
        path = "/accounts/{account}",
        once(name = "pay", key = "{key}", skip(account), scope = "/accounts/{}"),
        locks = locks,
        transactional
    )]
    async fn old_pay(locks: &Locks, account: i64, key: &str, #[tx] tx: &mut PgConnection) -> Outcome<i64> {
        Ok(sqlx::query_scalar(INSERT).fetch_one(tx).await?)
    }

    #[zk_lock(
        path = "/tenants/{tenant}/accounts/{account}",
        once(name = "pay", key = "{tenant} {key}", skip(account), scope = "/accounts/{}"),
        locks = locks,
        transactional
    )]
    async fn new_pay(
        locks: &Locks,
        tenant: u32,
        account: i64,
        key: &str,
        #[tx] tx: &mut PgConnection,
    ) -> Outcome<i64> {
        Ok(sqlx::query_scalar(INSERT).fetch_one(tx).await?)
    }

    #[zk_lock(path = "/tenants/7/bill", once_per = "366d", skip(runs), timeout = "5m", locks = locks)]
    async fn bill(locks: &Locks, runs: &mut u32) -> Outcome {
        *runs += 1;
        Ok(())
    }

    let server = Postgres::shared().await?;
    let url = migrated(server).await?;
    let tables = format!("{}; {}", zklock::lock_tables_sql::<sqlx::Postgres>(), transaction_tables());
    add_tenant(&url, "tenant_7", &tables).await?;
    let connect = async |path: &str| {
        let options = url.parse::<PgConnectOptions>()?.options([("search_path", path)]);
        Outcome::Ok(Locks::database(PgPool::connect_with(options).await?).default_timeout(PATIENCE).await?)
    };

    let key = r"a key with \ in it";
    let mut runs = 0;
    let old = connect("tenant_7").await?;
    assert_eq!(Box::pin(old_pay(&old, 1, key)).await?, 1);
    Box::pin(bill(&old, &mut runs)).await?;
    old.close().await;

    server.sql(&url, CONVERT_KEYS).await?;
    merge_tenants(server, &url).await?;

    let new = connect("tenant_7,public").await?;
    assert_eq!(Box::pin(new_pay(&new, 7, 1, key)).await?, 1);
    assert_eq!(Box::pin(new_pay(&new, 7, 1, "another key")).await?, 2);
    Box::pin(bill(&new, &mut runs)).await?;
    assert_eq!(runs, 1);

    let tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'tenant_7'";
    assert_eq!(server.sql(&url, tables).await?, "payments");
    Ok(())
}

#[tokio::test]
async fn a_hook_that_keeps_public_on_the_path_is_safe_even_if_the_first_tenant_is_dropped() -> Outcome {
    let server = Postgres::shared().await?;
    let url = migrated(server).await?;
    add_tenant(&url, "leaving", "").await?;
    add_tenant(&url, "staying", "").await?;

    let [one, other] = [instance_with_hooks(&url).await?, instance_with_hooks(&url).await?];
    assert_eq!(pay_with_path(&one, "leaving", ", public", "a").await?, 1);
    assert_eq!(pay_with_path(&other, "staying", ", public", "a").await?, 1);
    assert_eq!(pay_with_path(&other, "leaving", ", public", "a").await?, 1);

    server.sql(&url, "DROP SCHEMA leaving CASCADE").await?;
    assert_eq!(pay_with_path(&one, "staying", ", public", "a").await?, 1);

    // This path lacks the pool's table, but the login's path leads to it. The body still gets its own path.
    assert_eq!(pay_with_path(&one, "staying", "", "b").await?, 2);
    Ok(())
}

#[tokio::test]
async fn a_restart_cures_a_pool_whose_tables_were_dropped_with_a_tenant() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("dropped").await?;
    add_tenant(&url, "first", "").await?;
    add_tenant(&url, "second", "").await?;

    let locks = instance_with_hooks(&url).await?;
    pay_with_path(&locks, "first", "", "a").await?;
    pay_with_path(&locks, "second", "", "a").await?;

    server.sql(&url, "DROP SCHEMA first CASCADE").await?;
    let error = pay_with_path(&locks, "second", "", "b").await.unwrap_err();
    assert!(error.to_string().contains("restart the service"), "{error}");
    assert_eq!(pay_with_path(&instance_with_hooks(&url).await?, "second", "", "b").await?, 2);
    Ok(())
}

#[zk_lock(path = "/{tenant}/orders", locks = locks, transactional)]
async fn order(locks: &Locks, tenant: &str, first: &str, #[tx] tx: &mut PgConnection) -> Outcome<i64> {
    sqlx::raw_sql(AssertSqlSafe(first)).execute(&mut *tx).await?;
    pay_joined(locks, tenant, tx).await
}

#[zk_lock(
    path = "/{tenant}/payments",
    once(name = "pay_joined", key = "{tenant}"),
    locks = locks,
    transactional
)]
async fn pay_joined(locks: &Locks, tenant: &str, #[tx(join)] tx: &mut PgConnection) -> Outcome<i64> {
    Ok(sqlx::query_scalar("INSERT INTO payments DEFAULT VALUES RETURNING id").fetch_one(tx).await?)
}

#[tokio::test]
async fn a_joined_call_refuses_a_new_table_in_front_of_that_of_its_pool() -> Outcome {
    let url = migrated(Postgres::shared().await?).await?;
    let pool = PgPool::connect(&format!("{url}?options=-c%20search_path=late,public")).await?;
    let locks = Locks::builder("memory:").pool(pool).default_timeout(PATIENCE).await?;

    let sign_up =
        format!("CREATE SCHEMA late; CREATE TABLE payments (id bigserial); {}", transaction_tables());
    assert_refused(&order(&locks, "late", &sign_up).await, "public.zklock_once");
    Ok(())
}
