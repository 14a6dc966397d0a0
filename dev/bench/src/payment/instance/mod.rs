//! One instance of a payment service, on each database. `with_zklock` and `by_hand` have its payments.

mod by_hand;
mod with_zklock;

use std::{
    convert::identity,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use zklock::{
    Locks,
    sqlx::{
        self, AssertSqlSafe, Pool, pool::PoolOptions, query, query_scalar, raw_sql,
        sqlite::SqliteConnectOptions,
    },
};

use super::workload::{ACCOUNTS, Payment, Style, unused_number};
use crate::measure::Contestant;

/// The usual size of an instance's pool.
pub(super) const CONNECTIONS: u32 = 20;

/// Whether a pool tests a connection before it hands that connection out, which is sqlx's default.
pub(crate) static PINGS: AtomicBool = AtomicBool::new(true);

/// The time limit for waiting and for holding. It is long so that a stall of the machine does not
/// end the benchmark.
const LIMIT: Duration = Duration::from_mins(2);

/// The tables in which the baselines record idempotency keys and the periods of jobs.
const RECORD_TABLES: &str = "
    CREATE TABLE requests (
        request_key varchar(100) PRIMARY KEY,
        fingerprint varchar(100) NOT NULL,
        result text NOT NULL,
        expires_at bigint NOT NULL
    );
    CREATE INDEX requests_expires_at ON requests (expires_at);
    CREATE TABLE job_runs (job varchar(100), period_number bigint, PRIMARY KEY (job, period_number))";

/// A pool and a `Locks`.
pub(super) trait Instance: Clone + Send + Sync + 'static {
    /// Whether the application's transaction can hold a lock, provided that its database stores the locks.
    const HAS_TAKEOVER: bool;

    /// Connects to the database at `url`, which also stores the locks unless there is another `store`.
    async fn connect(url: &str, store: Option<&str>, connections: u32) -> anyhow::Result<Self>;
    async fn close(self);
    /// Creates the accounts and the tables of the baselines, and returns the version of the server.
    async fn set_up(&self) -> anyhow::Result<String>;
    /// Returns the sum of the one column that `select` returns.
    async fn sum(&self, select: &'static str) -> anyhow::Result<i64>;
    /// Returns the sum of all accounts.
    async fn total(&self) -> anyhow::Result<i64> {
        self.sum("SELECT cents FROM accounts").await
    }
    fn pay(self, contestant: Contestant, payment: Payment)
    -> impl Future<Output = anyhow::Result<()>> + Send;
    /// Calls a `once_per` job, which waits for `time` and then pays a cent to account 1.
    fn call_job(self, number: u32, time: Duration) -> impl Future<Output = anyhow::Result<()>> + Send;
    fn locks(&self) -> &Locks;
}

/// Defines the [`Instance`] of one database. `$first` and `$second` are the database's placeholders, and `$configure`
/// adjusts the options of its connections.
macro_rules! instance {
    (
        $name:ident, $database:ty, $connection:ty, placeholders: $first:literal $second:literal,
        begin: $begin:literal, table: $table:literal, version: $version:literal,
        configure: $configure:path, takeover: $takeover:literal
    ) => {
        #[derive(Clone)]
        pub(super) struct $name {
            pool: Pool<$database>,
            locks: Locks,
        }

        impl Instance for $name {
            const HAS_TAKEOVER: bool = $takeover;

            async fn connect(url: &str, store: Option<&str>, connections: u32) -> anyhow::Result<Self> {
                let options = $configure(url.parse()?);
                let pool = PoolOptions::<$database>::new()
                    .max_connections(connections)
                    .test_before_acquire(PINGS.load(Ordering::Relaxed))
                    .connect_with(options)
                    .await?;
                let builder = match store {
                    Some(store) => Locks::builder(store).pool(pool.clone()),
                    None => Locks::database(pool.clone()),
                };
                let locks = builder.default_timeout(LIMIT).default_wait(LIMIT).await?;
                Ok(Self { pool, locks })
            }

            async fn close(self) {
                self.locks.close().await;
                self.pool.close().await;
            }

            async fn set_up(&self) -> anyhow::Result<String> {
                let rows: Vec<_> = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect();
                let text = format!(
                    "CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL) {table}; \
                     CREATE TABLE locked_keys (id bigint PRIMARY KEY) {table}; \
                     CREATE TABLE fences (id bigint PRIMARY KEY, token bigint NOT NULL, commits bigint NOT NULL) \
                         {table}; \
                     {RECORD_TABLES}; \
                     INSERT INTO accounts VALUES {}; \
                     INSERT INTO fences SELECT id, 0, 0 FROM accounts",
                    rows.join(", "),
                    table = $table,
                );
                raw_sql(AssertSqlSafe(text)).execute(&self.pool).await?;
                Ok(query_scalar($version).fetch_one(&self.pool).await?)
            }

            async fn sum(&self, select: &'static str) -> anyhow::Result<i64> {
                let values: Vec<i64> = query_scalar(select).fetch_all(&self.pool).await?;
                Ok(values.iter().sum())
            }

            async fn pay(self, contestant: Contestant, payment: Payment) -> anyhow::Result<()> {
                match (contestant, payment.style) {
                    (Contestant::Zklock, Style::Plain | Style::Fenced | Style::Slow(_))
                    | (Contestant::Baseline, Style::Retry) => self.fair(payment).await,
                    (Contestant::Baseline, Style::Nested | Style::Checkout) => self.nested_by_hand(payment).await,
                    (Contestant::Baseline, Style::LongList(length)) => self.long_list_by_hand(payment, length).await,
                    (Contestant::Baseline, Style::Idempotent) => self.once_by_hand(payment).await.map(drop),
                    (Contestant::Baseline, Style::Job) => self.payout_by_hand(payment).await,
                    (Contestant::Baseline, _) => self.by_hand(payment).await,
                    (Contestant::Zklock, Style::Retry) => self.retried(payment).await,
                    (Contestant::Zklock, Style::UntilCommit) => self.until_commit(payment).await,
                    (Contestant::Zklock, Style::Guard) => self.guarded(payment).await,
                    (Contestant::Zklock, Style::Nested) => self.outer(payment).await,
                    (Contestant::Zklock, Style::Checkout) => self.checkout(payment, unused_number()).await,
                    (Contestant::Zklock, Style::LongList(length)) => self.long_list(payment, length).await,
                    (Contestant::Zklock, Style::Joined) => self.joined(payment).await,
                    (Contestant::Zklock, Style::Unlocked) => self.unlocked(payment).await,
                    (Contestant::Zklock, Style::Job) => self.payout(payment, payment.key).await,
                    (Contestant::Zklock, Style::Unfair) => self.unfair(payment).await,
                    (Contestant::Zklock, Style::Once | Style::Idempotent) => {
                        self.once(payment, payment.request).await.map(drop)
                    }
                    (Contestant::Zklock, Style::Transfer) => self.transfer(payment).await,
                }
            }

            async fn call_job(self, number: u32, time: Duration) -> anyhow::Result<()> {
                self.job(number, time).await
            }

            fn locks(&self) -> &Locks {
                &self.locks
            }
        }

        impl $name {
            const BEGIN: &str = $begin;
            const READ: &str = concat!("SELECT cents FROM accounts WHERE id = ", $first);
            const WRITE: &str = concat!("UPDATE accounts SET cents = ", $first, " WHERE id = ", $second);

            async fn body(tx: &mut $connection, read: &'static str, payment: Payment) -> anyhow::Result<()> {
                for (account, change) in changes(payment) {
                    let cents = Self::read(tx, read, account).await?;
                    if !payment.pause.is_zero() {
                        tokio::time::sleep(payment.pause).await;
                    }
                    Self::write(tx, account, cents + change).await?;
                }
                Ok(())
            }

            async fn read(tx: &mut $connection, read: &'static str, account: i64) -> sqlx::Result<i64> {
                query_scalar(read).bind(account).fetch_one(tx).await
            }

            async fn write(tx: &mut $connection, account: i64, cents: i64) -> sqlx::Result<()> {
                query(Self::WRITE).bind(cents).bind(account).execute(tx).await.map(drop)
            }
        }
    };
}

instance!(
    OnPostgres, sqlx::Postgres, sqlx::PgConnection, placeholders: "$1" "$2",
    begin: "BEGIN", table: "WITH (fillfactor = 50)",
    version: "SELECT split_part(version(), ' ', 2)", configure: identity, takeover: true
);
instance!(
    OnMariaDb, sqlx::MySql, sqlx::MySqlConnection, placeholders: "?" "?",
    begin: "BEGIN", table: "ENGINE = InnoDB",
    version: "SELECT SUBSTRING_INDEX(VERSION(), '-', 1)", configure: identity, takeover: false
);
instance!(
    OnSqlite, sqlx::Sqlite, sqlx::SqliteConnection, placeholders: "?" "?",
    begin: "BEGIN IMMEDIATE", table: "WITHOUT ROWID",
    version: "SELECT sqlite_version()", configure: with_long_busy_timeout, takeover: false
);

/// With sqlx's default of 5 s, a backlog would fail the hand-written payments with "database is locked".
fn with_long_busy_timeout(options: SqliteConnectOptions) -> SqliteConnectOptions {
    options.busy_timeout(LIMIT)
}

/// Returns each account of a payment with the change of its balance. The accounts are in ascending
/// order, because transfers that lock their rows by hand would otherwise deadlock.
fn changes(payment: Payment) -> Vec<(i64, i64)> {
    let mut changes = vec![(payment.account.into(), 1)];
    if payment.style == Style::Transfer {
        changes.push((payment.payer.into(), -1));
        changes.sort_unstable();
    }
    changes
}
