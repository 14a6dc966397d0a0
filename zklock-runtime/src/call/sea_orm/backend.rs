//! Runs SeaORM's statements on each type of sqlx connection, and finds the pool behind a
//! `DatabaseConnection`.

use sea_orm::{
    DatabaseConnection, DatabaseConnectionType, DbBackend, ExecResult, QueryResult, Statement, Values,
};
use sea_query_sqlx::SqlxValues;
use sqlx::{AssertSqlSafe, Pool, query::Query};

use crate::{
    error::Error,
    transaction::{BoxFuture, Database},
};

/// Returns the sqlx pool behind a SeaORM connection, to pass to `Locks::database` or
/// `LocksBuilder::pool`. SeaORM and zklock then share the pool's connections and settings.
///
/// ```no_run
/// # use zklock_runtime as zklock;
/// # async fn connect(db: sea_orm::DatabaseConnection) -> Result<(), zklock::Error> {
/// let pool = zklock::sea_orm_pool::<sqlx::Postgres>(&db)?;
/// zklock::Locks::database(pool).await?.install();
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Returns [`Error::Config`] if `db` is connected to another type of database than `DB`, is
/// disconnected, or is a mock or a proxy.
pub fn sea_orm_pool<DB: SeaOrmDatabase>(db: &DatabaseConnection) -> Result<Pool<DB>, Error> {
    DB::orm_pool(db).cloned().ok_or_else(|| {
        Error::config(format!(
            "zklock needs a SeaORM connection to {}, but got `{:?}`; connect with \
             `sea_orm::Database::connect`, and name the same type of database in `sea_orm_pool::<..>`",
            DB::NAME,
            db.inner,
        ))
    })
}

/// A database on which SeaORM can use zklock's transactions: `sqlx::Postgres`, `sqlx::MySql` or
/// `sqlx::Sqlite`. Each needs the cargo feature of the same name.
///
/// This trait is sealed and cannot be implemented outside zklock.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not known to be a database that zklock supports",
    note = "name `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, and turn on zklock's feature of that name",
    note = "in a generic function, add the bound `{Self}: zklock::SeaOrmDatabase`"
)]
pub trait SeaOrmDatabase: Database + Backend {}

#[diagnostic::do_not_recommend]
impl<DB: Database + Backend> SeaOrmDatabase for DB {}

/// The operations that sqlx and SeaORM implement separately for each database.
pub trait Backend: sqlx::Database {
    /// SeaORM's name for this database.
    #[doc(hidden)]
    const BACKEND: DbBackend;

    /// Returns the pool of `db`, or `None` if `db` has no pool for this database.
    #[doc(hidden)]
    fn orm_pool(db: &DatabaseConnection) -> Option<&Pool<Self>>;

    /// Runs a prepared statement that returns no rows.
    #[doc(hidden)]
    fn orm_execute(connection: &mut Self::Connection, statement: Statement) -> Reply<'_, ExecResult>;

    /// Runs SQL without preparing it.
    #[doc(hidden)]
    fn orm_execute_text(connection: &mut Self::Connection, sql: String) -> Reply<'_, ExecResult>;

    /// Runs a prepared statement and returns its first row.
    #[doc(hidden)]
    fn orm_query_one(
        connection: &mut Self::Connection,
        statement: Statement,
    ) -> Reply<'_, Option<QueryResult>>;

    /// Runs a prepared statement and returns all its rows.
    #[doc(hidden)]
    fn orm_query_all(connection: &mut Self::Connection, statement: Statement) -> Reply<'_, Vec<QueryResult>>;
}

type Reply<'c, T> = BoxFuture<'c, sqlx::Result<T>>;

macro_rules! backend {
    ($feature:literal, $database:ident, $variant:ident, $get_pool:ident) => {
        #[cfg(feature = $feature)]
        impl Backend for sqlx::$database {
            const BACKEND: DbBackend = DbBackend::$database;

            fn orm_pool(db: &DatabaseConnection) -> Option<&Pool<Self>> {
                // SeaORM's getter panics for every other variant.
                matches!(db.inner, DatabaseConnectionType::$variant(_)).then(|| db.$get_pool())
            }

            fn orm_execute(connection: &mut Self::Connection, statement: Statement) -> Reply<'_, ExecResult> {
                Box::pin(async move { Ok(query::<Self>(statement).execute(connection).await?.into()) })
            }

            fn orm_execute_text(connection: &mut Self::Connection, sql: String) -> Reply<'_, ExecResult> {
                let done = sqlx::Executor::execute(connection, AssertSqlSafe(sql));
                Box::pin(async move { Ok(done.await?.into()) })
            }

            fn orm_query_one(
                connection: &mut Self::Connection,
                statement: Statement,
            ) -> Reply<'_, Option<QueryResult>> {
                Box::pin(async move {
                    Ok(query::<Self>(statement).fetch_optional(connection).await?.map(QueryResult::from))
                })
            }

            fn orm_query_all(
                connection: &mut Self::Connection,
                statement: Statement,
            ) -> Reply<'_, Vec<QueryResult>> {
                Box::pin(async move {
                    let rows = query::<Self>(statement).fetch_all(connection).await?;
                    Ok(rows.into_iter().map(QueryResult::from).collect())
                })
            }
        }
    };
}

backend!("postgres", Postgres, SqlxPostgresPoolConnection, get_postgres_connection_pool);
backend!("mysql", MySql, SqlxMySqlPoolConnection, get_mysql_connection_pool);
backend!("sqlite", Sqlite, SqlxSqlitePoolConnection, get_sqlite_connection_pool);

fn query<DB: sqlx::Database>(statement: Statement) -> Query<'static, DB, SqlxValues>
where
    SqlxValues: sqlx::IntoArguments<DB>,
{
    let values = statement.values.unwrap_or(Values(Vec::new()));
    sqlx::query_with(AssertSqlSafe(statement.sql), SqlxValues(values))
}
