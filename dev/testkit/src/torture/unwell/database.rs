//! The server of a run, and the database of one round as its administrator sees it.

use std::str::FromStr;
use std::time::Duration;

use zklock::sqlx::{self, pool::PoolOptions};

use super::checks::Stored;
use super::plan::{ALL_ACCOUNTS, LONG_LIMIT, MOVES};
use super::sql::Pool;
use crate::error::Error;
use crate::proxy::Proxy;
use crate::sql::{MariaDb, MySql, PgBouncer, Postgres};
use crate::torture::args::DatabaseKind;

/// A running server, and the pooler in front of it.
pub(super) enum Server {
    Postgres(Option<Box<PgBouncer>>, Box<Postgres>),
    MariaDb(Box<MariaDb>),
    MySql(Box<MySql>),
}

impl Server {
    /// Starts a server with the user `app`. The faults affect only that user.
    pub(super) async fn start(kind: DatabaseKind) -> Result<Self, Error> {
        const MYSQL_USER: &str = "CREATE USER app@'127.0.0.1'; GRANT ALL ON *.* TO app@'127.0.0.1'";
        const POSTGRES_USER: &str = "CREATE USER app; ALTER USER postgres SET statement_timeout = 0";
        const NO_MYSQL: Error =
            Error::NotInstalled { what: "MySQL", how: "set `MYSQL_BIN` to the folder of `mysqld`" };

        Ok(match kind {
            DatabaseKind::Postgres | DatabaseKind::PgBouncer => {
                let server = Postgres::start().await?;
                server.sql(&server.url(), POSTGRES_USER).await?;
                let has_pooler = kind == DatabaseKind::PgBouncer;
                let pooler = if has_pooler { Some(PgBouncer::start(&server, 40).await?) } else { None };
                Self::Postgres(pooler.map(Box::new), Box::new(server))
            }
            DatabaseKind::MariaDb => {
                let server = MariaDb::start().await?;
                server.sql(&server.url(), MYSQL_USER).await?;
                Self::MariaDb(Box::new(server))
            }
            DatabaseKind::MySql => {
                let server = MySql::start().await?.ok_or(NO_MYSQL)?;
                server.sql(&server.url(), MYSQL_USER).await?;
                Self::MySql(Box::new(server))
            }
        })
    }
}

pub(super) struct Database {
    pub(super) kind: DatabaseKind,
    /// The address for the services, which leads through `proxy`.
    pub(super) url: String,
    pub(super) proxy: Proxy,
    /// The administrator's connection, which no fault affects.
    pub(super) admin: Pool,
}

impl Database {
    /// Creates a database with empty accounts.
    pub(super) async fn create(server: &Server) -> Result<Self, Error> {
        let (kind, admin_url) = match server {
            Server::Postgres(None, server) => (DatabaseKind::Postgres, server.create_database("shop").await?),
            Server::Postgres(_, server) => (DatabaseKind::PgBouncer, server.create_database("shop").await?),
            Server::MariaDb(server) => (DatabaseKind::MariaDb, server.create_database("shop").await?),
            Server::MySql(server) => (DatabaseKind::MySql, server.create_database("shop").await?),
        };
        let admin = if kind.is_postgres() {
            Pool::Postgres(connect(&admin_url)?)
        } else {
            Pool::MySql(connect(&admin_url)?)
        };

        admin.query("CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint)").await?;
        admin.query("CREATE TABLE ledger (call_id bigint, account bigint)").await?;
        for account in ALL_ACCOUNTS {
            admin.query(&format!("INSERT INTO accounts VALUES ({account}, 0)")).await?;
        }
        create_moves(&admin).await?;
        if kind.is_postgres() {
            admin
                .query("GRANT ALL ON SCHEMA public TO app; GRANT ALL ON accounts, ledger, moves TO app")
                .await?;
        }

        let proxy = Proxy::start(&admin_url).await?;
        let mut url = proxy.url(&admin_url).replace("//postgres@", "//app@").replace("//root@", "//app@");
        if let Server::Postgres(Some(pooler), _) = server {
            proxy.redirect(&format!("127.0.0.1:{}", pooler.port()));
            url += "?statement-cache-capacity=0";
        }
        Ok(Self { kind, url, proxy, admin })
    }

    /// Waits for `future`, and returns `None` if it hangs.
    ///
    /// The deadline is about a minute on an idle machine. It counts pauses and round trips, so it
    /// grows if this process or the server is slow.
    pub(super) async fn wait_for<T>(&self, future: impl Future<Output = T>) -> Result<Option<T>, Error> {
        let mut future = Box::pin(future);
        for _ in 0..600 {
            if let Ok(value) = tokio::time::timeout(Duration::from_millis(100), &mut future).await {
                return Ok(Some(value));
            }
            self.admin.query("SELECT 1").await?;
        }
        Ok(None)
    }

    /// Describes the open transactions and the advisory locks of the services.
    pub(super) async fn leftovers(&self) -> Result<Vec<String>, Error> {
        const POSTGRES: &str = "SELECT concat(state, ' after ', query) FROM pg_stat_activity \
            WHERE datname = current_database() AND usename = 'app' \
            AND (state LIKE 'idle in%' OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory'))";
        const MYSQL: &str = "SELECT CONCAT('a transaction with ', trx_rows_locked, ' row locks') \
            FROM information_schema.INNODB_TRX JOIN information_schema.PROCESSLIST ON id = trx_mysql_thread_id \
            WHERE db = DATABASE() AND user = 'app'";

        self.admin.query(if self.kind.is_postgres() { POSTGRES } else { MYSQL }).await
    }

    pub(super) async fn stored(&self) -> Result<Stored, Error> {
        let balances = self.pairs("SELECT CONCAT(id, ' ', balance) FROM accounts").await?;
        let mut stored = Stored { balances, ..Stored::default() };
        for (call, account) in
            self.pairs("SELECT CONCAT(call_id, ' ', account) FROM ledger ORDER BY account").await?
        {
            stored.ledger.entry(call).or_default().push(account);
        }
        Ok(stored)
    }

    async fn pairs<A: FromStr, B: FromStr>(&self, query: &str) -> Result<Vec<(A, B)>, Error> {
        let parse = |row: String| {
            let pair = row.split_once(' ').and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
            pair.ok_or_else(|| Error::Answer { asked: query.to_owned(), answer: row })
        };
        self.admin.query(query).await?.into_iter().map(parse).collect()
    }
}

/// Creates the table for long reads. With more than three columns, an abandoned PREPARE could not
/// make sqlx panic.
async fn create_moves(admin: &Pool) -> Result<(), Error> {
    admin.query("CREATE TABLE moves (id int PRIMARY KEY, parent int, item text)").await?;

    let rows: Vec<_> = (0..MOVES).map(|id| format!("({id}, NULL, 'item {id}')")).collect();
    admin.query(&format!("INSERT INTO moves VALUES {}", rows.join(", "))).await.map(drop)
}

fn connect<DB: sqlx::Database>(url: &str) -> Result<sqlx::Pool<DB>, Error> {
    let options = PoolOptions::new().acquire_timeout(LONG_LIMIT);
    options.connect_lazy(url).map_err(Error::other("parsing the database URL"))
}
