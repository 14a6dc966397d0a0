//! Presents a transaction of any library as one type, so that the suite is compiled only once.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::pin::Pin;

use diesel_async::{
    AnsiTransactionManager, AsyncConnection as _, AsyncPgConnection, TransactionManager as _,
};
use sea_orm::TransactionTrait as _;
use tokio_postgres::NoTls;
use zklock::{SqlError, SqlTransaction};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type Reply = Result<Option<String>, SqlError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    Sqlx,
    OldSqlx,
    Diesel,
    TokioPostgres,
    Deadpool,
    SeaOrm,
}

impl Library {
    /// Connects to `url` and begins a transaction. Where a transaction borrows its client, the client is
    /// leaked, and its connection ends with the test's runtime.
    pub(crate) fn begin(self, url: &str) -> Boxed<'_, Tx> {
        Box::pin(async move {
            let plain = url.split('?').next().unwrap();
            Tx(match self {
                Self::Sqlx => Box::new(sqlx::PgPool::connect(url).await.unwrap().begin().await.unwrap()),
                Self::OldSqlx => {
                    Box::new(sqlx_0_8::PgPool::connect(url).await.unwrap().begin().await.unwrap())
                }
                Self::SeaOrm => {
                    Box::new(sea_orm::Database::connect(url).await.unwrap().begin().await.unwrap())
                }
                Self::Diesel => {
                    let mut connection = AsyncPgConnection::establish(plain).await.unwrap();
                    connection.set_prepared_statement_cache_size(diesel::connection::CacheSize::Disabled);
                    AnsiTransactionManager::begin_transaction(&mut connection).await.unwrap();
                    Box::new(connection)
                }
                Self::TokioPostgres => {
                    Box::new(Box::leak(Box::new(client(plain).await)).transaction().await.unwrap())
                }
                Self::Deadpool => {
                    let manager = deadpool_postgres::Manager::new(plain.parse().unwrap(), NoTls);
                    let pool = deadpool_postgres::Pool::builder(manager).build().unwrap();
                    Box::new(Box::leak(Box::new(pool.get().await.unwrap())).transaction().await.unwrap())
                }
            })
        })
    }
}

pub(crate) async fn client(url: &str) -> tokio_postgres::Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

pub(crate) struct Tx(Box<dyn Adapter>);

impl Tx {
    pub(crate) async fn run(&mut self, sql: &str) {
        self.query_text(sql, &[]).await.unwrap();
    }

    /// Commits, and begins the next transaction on the same connection.
    pub(crate) async fn commit(&mut self) {
        self.run("COMMIT").await;
        self.run("BEGIN").await;
    }

    pub(crate) async fn value(&mut self, expression: &str) -> String {
        let sql = format!("SELECT concat(({expression}), $1::text) AS value");
        self.query_text(&sql, &[""]).await.unwrap().unwrap()
    }

    pub(crate) async fn count(&mut self) -> i64 {
        self.value("SELECT n FROM counter").await.parse().unwrap()
    }

    /// Adds one to the counter in a way that loses an update if two transactions overlap.
    pub(crate) async fn increment(&mut self) -> i64 {
        let next = self.count().await + 1;
        self.run(&format!("UPDATE counter SET n = {next}")).await;
        next
    }
}

impl SqlTransaction for Tx {
    async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Reply {
        self.0.query(sql, parameters).await
    }

    fn is_known_open(&mut self) -> bool {
        assert!(self.0.is_open());
        true
    }
}

trait Adapter: Send {
    fn query<'a>(&'a mut self, sql: &'a str, parameters: &'a [&'a str]) -> Boxed<'a, Reply>;
    fn is_open(&mut self) -> bool;
}

impl<T: SqlTransaction> Adapter for T {
    fn query<'a>(&'a mut self, sql: &'a str, parameters: &'a [&'a str]) -> Boxed<'a, Reply> {
        Box::pin(self.query_text(sql, parameters))
    }

    fn is_open(&mut self) -> bool {
        self.is_known_open()
    }
}
