//! Starts a shop on a new database, and reads and writes its accounts.

use sea_orm::{ActiveModelTrait, ConnectionTrait, Database, DbErr, EntityTrait, QueryOrder, Set};
use sea_orm_shop::{Shop, account};
use tempfile::TempDir;
use zklock::{
    LockDatabase, SeaOrmDatabase,
    sqlx::{self, AssertSqlSafe, MySql, Postgres, Sqlite},
};

/// A database that the tests run on.
pub(crate) trait Tested: SeaOrmDatabase + LockDatabase {
    /// A statement that runs for a long time without using the processor, if the database has one.
    const SLEEP: Option<&'static str>;

    /// Runs `sql` through sqlx, without SeaORM.
    async fn run(connection: &mut Self::Connection, sql: String);
}

macro_rules! tested {
    ($database:ty, $sleep:expr) => {
        impl Tested for $database {
            const SLEEP: Option<&'static str> = $sleep;

            async fn run(connection: &mut Self::Connection, sql: String) {
                sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await.unwrap();
            }
        }
    };
}

tested!(Postgres, Some("SELECT pg_sleep(600)"));
tested!(MySql, Some("SELECT SLEEP(600)"));
tested!(Sqlite, None);

pub(crate) async fn postgres_url() -> String {
    zklock_testkit::Postgres::shared().await.unwrap().create_database("shop").await.unwrap()
}

pub(crate) async fn postgres() -> (Shop<Postgres>, Option<TempDir>) {
    (start(&postgres_url().await).await, None)
}

pub(crate) async fn mariadb() -> (Shop<MySql>, Option<TempDir>) {
    let server = zklock_testkit::MariaDb::shared().await.unwrap();
    (start(&server.create_database("shop").await.unwrap()).await, None)
}

pub(crate) async fn sqlite() -> (Shop<Sqlite>, Option<TempDir>) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display());
    (start(&url).await, Some(folder))
}

pub(crate) async fn start<DB: Tested>(url: &str) -> Shop<DB> {
    Shop::start(Database::connect(url).await.unwrap()).await.unwrap()
}

/// Inserts an empty account. The tests use accounts as markers of which writes were committed.
pub(crate) async fn insert(id: i64, db: &impl ConnectionTrait) -> Result<(), DbErr> {
    account::ActiveModel { id: Set(id), balance: Set(0) }.insert(db).await.map(drop)
}

/// Returns the SQL that does the same as `insert`.
pub(crate) fn insert_sql(id: i64) -> String {
    format!("INSERT INTO accounts (id, balance) VALUES ({id}, 0)")
}

/// Returns the ids of all accounts in ascending order.
pub(crate) async fn ids(db: &impl ConnectionTrait) -> Vec<i64> {
    let accounts = account::Entity::find().order_by_asc(account::Column::Id).all(db).await.unwrap();
    accounts.iter().map(|account| account.id).collect()
}

pub(crate) fn declined() -> DbErr {
    DbErr::Custom("declined".to_owned())
}
