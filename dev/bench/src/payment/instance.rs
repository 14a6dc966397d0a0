//! One instance of a payment service, on each database.

use std::{
    convert::identity,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use zklock::{
    Locks,
    sqlx::{
        self, AssertSqlSafe, Pool, pool::PoolOptions, query, query_scalar, raw_sql,
        sqlite::SqliteConnectOptions,
    },
    zk_lock,
};

use super::workload::{ACCOUNTS, LONG_LIST, Payment, Style, unused_number};
use crate::measure::Contestant;

/// The usual size of an instance's pool.
pub(super) const CONNECTIONS: u32 = 20;

/// Whether a pool tests a connection before it hands that connection out, which is sqlx's default.
pub(crate) static PINGS: AtomicBool = AtomicBool::new(true);

/// The time limit for waiting and for holding. It is long so that a stall of the machine does not
/// end the benchmark.
const LIMIT: Duration = Duration::from_mins(2);

/// A pool and a `Locks`.
pub(super) trait Instance: Clone + Send + Sync + 'static {
    /// Whether the application's transaction can hold a lock, provided that its database stores the locks.
    const HAS_TAKEOVER: bool;

    /// Connects to the database at `url`, which also stores the locks unless there is another `store`.
    async fn connect(url: &str, store: Option<&str>, connections: u32) -> anyhow::Result<Self>;
    async fn close(self);
    /// Creates the accounts, and returns the version of the server.
    async fn set_up(&self) -> anyhow::Result<String>;
    /// Returns the sum of all accounts.
    async fn total(&self) -> anyhow::Result<i64>;
    fn pay(self, contestant: Contestant, payment: Payment)
    -> impl Future<Output = anyhow::Result<()>> + Send;
    /// Calls a `once_per` job, which waits for `time` and then pays a cent to account 1.
    fn call_job(self, number: u32, time: Duration) -> impl Future<Output = anyhow::Result<()>> + Send;
    fn locks(&self) -> &Locks;
}

/// Defines the [`Instance`] of one database. This is a macro because `#[zk_lock]` needs the concrete
/// connection type. `$first` and `$second` are the database's placeholders, and `$configure` adjusts the options
/// of its connections.
macro_rules! instance {
    (
        $name:ident, $database:ty, $connection:ty, placeholders: $first:literal $second:literal,
        begin: $begin:literal, lock: $lock:literal, table: $table:literal, version: $version:literal,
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
                     INSERT INTO accounts VALUES {}",
                    rows.join(", "),
                    table = $table,
                );
                raw_sql(AssertSqlSafe(text)).execute(&self.pool).await?;
                Ok(query_scalar($version).fetch_one(&self.pool).await?)
            }

            async fn total(&self) -> anyhow::Result<i64> {
                let cents: Vec<i64> = query_scalar("SELECT cents FROM accounts").fetch_all(&self.pool).await?;
                Ok(cents.iter().sum())
            }

            async fn pay(self, contestant: Contestant, payment: Payment) -> anyhow::Result<()> {
                match (contestant, payment.style) {
                    (Contestant::Zklock, Style::Plain | Style::Slow(_))
                    | (Contestant::Baseline, Style::Retry) => self.fair(payment).await,
                    (Contestant::Baseline, Style::Nested | Style::Checkout) => self.nested_by_hand(payment).await,
                    (Contestant::Baseline, Style::LongList) => self.long_list_by_hand(payment).await,
                    (Contestant::Baseline, _) => self.by_hand(payment).await,
                    (Contestant::Zklock, Style::Retry) => self.retried(payment).await,
                    (Contestant::Zklock, Style::UntilCommit) => self.until_commit(payment).await,
                    (Contestant::Zklock, Style::Guard) => self.guarded(payment).await,
                    (Contestant::Zklock, Style::Nested) => self.outer(payment).await,
                    (Contestant::Zklock, Style::Checkout) => self.checkout(payment, unused_number()).await,
                    (Contestant::Zklock, Style::LongList) => self.long_list(payment).await,
                    (Contestant::Zklock, Style::Unfair) => self.unfair(payment).await,
                    (Contestant::Zklock, Style::Once) => self.once(payment, unused_number()).await,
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
            const READ: &str = concat!("SELECT cents FROM accounts WHERE id = ", $first);
            const LOCKING_READ: &str = concat!("SELECT cents FROM accounts WHERE id = ", $first, $lock);
            const WRITE: &str = concat!("UPDATE accounts SET cents = ", $first, " WHERE id = ", $second);
            const LOCK_NEW_KEY: &str = concat!("INSERT INTO locked_keys VALUES (", $first, ")");
            const LOCK_RANGE: &str =
                concat!("SELECT id FROM accounts WHERE id >= ", $first, " AND id < ", $second, " ORDER BY id", $lock);

            async fn by_hand(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with($begin).await?;
                Self::body(&mut tx, Self::LOCKING_READ, payment).await?;
                Ok(tx.commit().await?)
            }

            /// Takes the same two locks as the nested calls. A key without a row can only be locked by inserting one.
            async fn nested_by_hand(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with($begin).await?;
                query(Self::LOCK_NEW_KEY).bind(i64::from(unused_number())).execute(&mut *tx).await?;
                if payment.key != payment.account {
                    query(Self::LOCK_NEW_KEY).bind(i64::from(payment.key)).execute(&mut *tx).await?;
                }
                Self::body(&mut tx, Self::LOCKING_READ, payment).await?;
                Ok(tx.commit().await?)
            }

            async fn long_list_by_hand(&self, payment: Payment) -> anyhow::Result<()> {
                let Range { start, end } = listed_accounts(payment);
                let mut tx = self.pool.begin_with($begin).await?;
                query(Self::LOCK_RANGE).bind(i64::from(start)).bind(i64::from(end)).execute(&mut *tx).await?;
                Self::body(&mut tx, Self::READ, payment).await?;
                Ok(tx.commit().await?)
            }

            async fn long_list(&self, payment: Payment) -> anyhow::Result<()> {
                let paths = listed_accounts(payment).map(|account| format!("/accounts/{account}"));
                let body = async |tx: &mut $connection| Self::body(tx, Self::READ, payment).await;
                self.locks.all(paths).transaction(body).await
            }

            async fn until_commit(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with($begin).await?;
                self.locks.mutex(format!("/accounts/{}", payment.key)).until_commit(&mut tx).await?;
                Self::body(&mut tx, Self::READ, payment).await?;
                Ok(tx.commit().await?)
            }

            #[zk_lock(path = "/accounts/{payment.key}", locks = self.locks, transactional)]
            async fn fair(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", retry = 3, locks = self.locks, transactional)]
            async fn retried(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", locks = self.locks)]
            async fn guarded(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with($begin).await?;
                Self::body(&mut tx, Self::READ, payment).await?;
                Ok(tx.commit().await?)
            }

            #[zk_lock(path = "/orders/{payment.key}", locks = self.locks, transactional(isolation = "read committed"))]
            async fn outer(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                self.inner(payment, tx).await
            }

            #[zk_lock(path = "/orders/{order}", retry = 3, locks = self.locks, transactional(isolation = "read committed"))]
            async fn checkout(&self, payment: Payment, order: u32, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                self.inner(payment, tx).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", locks = self.locks, transactional)]
            async fn inner(&self, payment: Payment, #[tx(join)] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", fair = false, locks = self.locks, transactional)]
            async fn unfair(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(
                path = "/accounts/{payment.key}",
                once(name = "once", key = "{key}", skip(payment)),
                locks = self.locks,
                transactional
            )]
            async fn once(&self, payment: Payment, key: u32, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(
                path = ["/accounts/{payment.payer}", "/accounts/{payment.key}"], locks = self.locks, transactional
            )]
            async fn transfer(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(
                path = "/jobs/report/{number}",
                once_per = "366d",
                skip(time),
                timeout = "5m",
                locks = self.locks
            )]
            async fn job(&self, number: u32, time: Duration) -> anyhow::Result<()> {
                tokio::time::sleep(time).await;
                self.by_hand(Payment::to(1, Style::Plain)).await
            }

            async fn body(tx: &mut $connection, read: &'static str, payment: Payment) -> anyhow::Result<()> {
                for (account, change) in changes(payment) {
                    let cents: i64 = query_scalar(read).bind(account).fetch_one(&mut *tx).await?;
                    if !payment.pause.is_zero() {
                        tokio::time::sleep(payment.pause).await;
                    }
                    query(Self::WRITE).bind(cents + change).bind(account).execute(&mut *tx).await?;
                }
                Ok(())
            }
        }
    };
}

instance!(
    OnPostgres, sqlx::Postgres, sqlx::PgConnection, placeholders: "$1" "$2",
    begin: "BEGIN", lock: " FOR UPDATE", table: "WITH (fillfactor = 50)",
    version: "SELECT split_part(version(), ' ', 2)", configure: identity, takeover: true
);
instance!(
    OnMariaDb, sqlx::MySql, sqlx::MySqlConnection, placeholders: "?" "?",
    begin: "BEGIN", lock: " FOR UPDATE", table: "ENGINE = InnoDB",
    version: "SELECT SUBSTRING_INDEX(VERSION(), '-', 1)", configure: identity, takeover: false
);
instance!(
    OnSqlite, sqlx::Sqlite, sqlx::SqliteConnection, placeholders: "?" "?",
    begin: "BEGIN IMMEDIATE", lock: "", table: "WITHOUT ROWID",
    version: "SELECT sqlite_version()", configure: with_long_busy_timeout, takeover: false
);

/// With sqlx's default of 5 s, a backlog would fail the hand-written payments with "database is locked".
fn with_long_busy_timeout(options: SqliteConnectOptions) -> SqliteConnectOptions {
    options.busy_timeout(LIMIT)
}

/// Returns the accounts of a long list, which include that of the payment.
fn listed_accounts(payment: Payment) -> Range<u32> {
    let first = payment.account / LONG_LIST * LONG_LIST;
    first..first + LONG_LIST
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
