//! The three layouts of `docs/guides/tenants.md`: a schema per tenant, row-level security, and a database per tenant.
//!
//! An administrator first creates zklock's tables in `public`, and grants them to the service's role. For `sign_up`,
//! that role also needs `GRANT CREATE ON DATABASE`.
//!
//! - With a schema per tenant, each body first selects its schema until the transaction ends. A pool's hooks or URL can
//!   also select it. End every `search_path` with `public`, and keep no tenant's table there, because the calls of a
//!   dropped tenant would use it.
//! - With row-level security, each body first sets the variable that `row_security.sql` reads. Put no policy on zklock's
//!   tables, which zklock uses before the body starts.
//! - With a database per tenant, the main database stores the locks, and `transactional(pool = pool)` selects the tenant's
//!   pool. Prepare each database with `zklock schema postgres --tables fence,once,function | psql "$TENANT_URL"`. Let zklock
//!   begin the tenants' transactions, because your own can hold locks only in the main database.
//!
//! A `Locks` for each tenant isolates tenants on separate servers, but costs a thread and a connection each. To evict such
//! a tenant, await `shutdown`, and then close its pool.
//!
//! To remove a tenant, stop its requests and jobs, and then drop its schema or database. Refuse the requests of an
//! unknown tenant before the call, because a client can take the body's database error for a temporary one. A repeat
//! still gets its stored result until `keep` has passed, and another `sign_up` returns `Ok` without creating anything.

use std::time::Duration;

use anyhow::{Context as _, Result};
use sqlx::{AssertSqlSafe, PgConnection, PgPool, postgres::PgPoolOptions};
use tokio::sync::Semaphore;
use zklock::{Locks, zk_lock};

pub(crate) async fn connect(url: &str) -> Result<(PgPool, Locks)> {
    let pool = PgPoolOptions::new().max_connections(20).acquire_timeout(Duration::from_secs(2));
    let pool = pool.connect(url).await?;
    let locks = Locks::database(pool.clone()).default_timeout(Duration::from_secs(10)).migrate(false).await?;
    Ok((pool, locks))
}

/// Adds `cents` to an account, and returns its new balance.
async fn add(tx: &mut PgConnection, account: i64, cents: u32) -> Result<i64> {
    let update = sqlx::query_scalar("UPDATE accounts SET cents = cents + $1 WHERE id = $2 RETURNING cents");
    update.bind(i64::from(cents)).bind(account).fetch_optional(tx).await?.context("no such account")
}

/// Selects the tenant's schema until the transaction ends.
async fn select_schema(tx: &mut PgConnection, tenant: u32) -> Result<()> {
    let path = format!("tenant_{tenant}, public");
    sqlx::query("SELECT set_config('search_path', $1, true)").bind(path).execute(tx).await?;
    Ok(())
}

#[zk_lock(
    path = "/tenants/{tenant}/sign-up",
    once(name = "sign_up", key = "{tenant}"),
    locks = locks,
    transactional
)]
pub(crate) async fn sign_up(locks: &Locks, tenant: u32, #[tx] tx: &mut PgConnection) -> Result<()> {
    let create = format!(
        "CREATE SCHEMA tenant_{tenant}
            CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL)
            CREATE TABLE invoices (created timestamptz NOT NULL DEFAULT now())"
    );
    sqlx::query(AssertSqlSafe(create)).execute(&mut *tx).await?;

    select_schema(tx, tenant).await?;
    sqlx::query("INSERT INTO accounts VALUES (1, 0)").execute(tx).await?;
    Ok(())
}

#[zk_lock(
    path = "/tenants/{tenant}/accounts/{account}",
    once(name = "deposit_in_schema", key = "{tenant} {account} {key}", same = "{cents}", keep = "30d"),
    retry = 3,
    locks = locks,
    transactional
)]
pub(crate) async fn deposit_in_schema(
    locks: &Locks,
    tenant: u32,
    account: i64,
    key: &str,
    cents: u32,
    #[tx] tx: &mut PgConnection,
) -> Result<i64> {
    select_schema(tx, tenant).await?;
    add(tx, account, cents).await
}

#[zk_lock(
    path = "/tenants/{tenant}/accounts/{account}",
    once(name = "deposit_in_row", key = "{tenant} {account} {key}", same = "{cents}", keep = "30d"),
    retry = 3,
    locks = locks,
    transactional
)]
pub(crate) async fn deposit_in_row(
    locks: &Locks,
    tenant: u32,
    account: i64,
    key: &str,
    cents: u32,
    #[tx] tx: &mut PgConnection,
) -> Result<i64> {
    let select = sqlx::query("SELECT set_config('app.tenant', $1, true)").bind(tenant.to_string());
    select.execute(&mut *tx).await?;
    add(tx, account, cents).await
}

/// A tenant with its own database. To evict it, close its pool. Its keys stay in its database, so it can be opened
/// again at any time.
pub(crate) struct Tenant {
    pub(crate) id: u32,
    pub(crate) pool: PgPool,
    /// Limits the tenant's open calls. A repeat after a refusal is safe, so respond with 429 or 503. If you also set
    /// `max_calls`, make it several times as large as this limit.
    pub(crate) permits: Semaphore,
}

impl Tenant {
    pub(crate) fn open(id: u32, url: &str) -> Result<Self> {
        let pool = PgPoolOptions::new().max_connections(4).acquire_timeout(Duration::from_secs(2));
        Ok(Self { id, pool: pool.connect_lazy(url)?, permits: Semaphore::new(16) })
    }

    pub(crate) async fn deposit(&self, locks: &Locks, account: i64, key: &str, cents: u32) -> Result<i64> {
        let _permit = self.permits.try_acquire().context("this tenant has too many open requests")?;
        deposit_in_database(locks, &self.pool, self.id, account, key, cents).await
    }
}

#[zk_lock(
    path = "/tenants/{tenant}/accounts/{account}",
    once(name = "deposit_in_database", key = "{tenant} {account} {key}", same = "{cents}", keep = "30d"),
    retry = 3,
    locks = locks,
    transactional(pool = pool)
)]
async fn deposit_in_database(
    locks: &Locks,
    pool: &PgPool,
    tenant: u32,
    account: i64,
    key: &str,
    cents: u32,
    #[tx] tx: &mut PgConnection,
) -> Result<i64> {
    add(tx, account, cents).await
}

#[zk_lock(path = "/tenants/{tenant}/jobs/bill", once_per = "1d", skip(pool), timeout = "10m", locks = locks)]
pub(crate) async fn bill(locks: &Locks, pool: &PgPool, tenant: u32) -> Result<()> {
    let mut tx = pool.begin().await?;
    select_schema(&mut tx, tenant).await?;
    sqlx::query("INSERT INTO invoices DEFAULT VALUES").execute(&mut *tx).await?;
    Ok(tx.commit().await?)
}
