//! Tests `#[tx(join)]` in each form of function, on a real database.

use async_trait::async_trait;
use tempfile::TempDir;
use tracing::instrument;
use zklock::{
    Error, Guard, Locks, Source,
    sqlx::{self, Sqlite, SqliteConnection, SqlitePool, Transaction, sqlite::SqliteConnectOptions},
    zk_lock,
};

type Result<T = ()> = anyhow::Result<T>;

pub(crate) struct Ledger {
    pub(crate) pool: SqlitePool,
    pub(crate) locks: Locks,
    _folder: TempDir,
}

impl Ledger {
    pub(crate) async fn new() -> Result<Self> {
        let folder = TempDir::new()?;
        let options = SqliteConnectOptions::new().filename(folder.path().join("db")).create_if_missing(true);
        let pool = SqlitePool::connect_with(options).await?;
        sqlx::query("CREATE TABLE entries (id INTEGER)").execute(&pool).await?;
        let locks = Locks::builder("memory:").pool(pool.clone()).default_timeout(None).await?;
        Ok(Self { pool, locks, _folder: folder })
    }

    pub(crate) async fn entries(&self) -> Result<Vec<i64>> {
        Ok(sqlx::query_scalar("SELECT id FROM entries ORDER BY id").fetch_all(&self.pool).await?)
    }
}

/// Inserts `id`, and then fails if it is negative.
pub(crate) async fn insert(id: i64, tx: &mut SqliteConnection) -> Result {
    sqlx::query("INSERT INTO entries VALUES (?)").bind(id).execute(tx).await?;
    anyhow::ensure!(id >= 0, "declined");
    Ok(())
}

pub(crate) const fn send<T: Send>(value: T) -> T {
    value
}

/// Declares a test in which `$call` must insert `$id` through `$source`, whether that is a pool or a transaction.
macro_rules! begins_or_joins {
    ($name:ident, |$ledger:ident, $id:ident, $source:ident| $call:expr) => {
        #[tokio::test]
        async fn $name() -> Result {
            let $ledger = Ledger::new().await?;
            let ($id, $source) = (1, &$ledger.pool);
            send($call).await?;

            let abandoned =
                $ledger.locks.mutex("/outer").transaction(async |tx: &mut SqliteConnection| -> Result {
                    let ($id, $source) = (2, tx);
                    send($call).await?;
                    anyhow::bail!("abandoned")
                });
            assert_eq!(abandoned.await.unwrap_err().to_string(), "abandoned");

            let committed =
                $ledger.locks.mutex("/outer").transaction(async |tx: &mut SqliteConnection| -> Result {
                    let ($id, $source) = (3, &mut *tx);
                    send($call).await?;
                    let ($id, $source) = (-4, tx);
                    assert_eq!(send($call).await.unwrap_err().to_string(), "declined");
                    Ok(())
                });
            committed.await?;

            assert_eq!($ledger.entries().await?, [1, 3]);
            Ok(())
        }
    };
}

#[zk_lock(path = "/entries/{id}", locks = locks, transactional)]
async fn first(#[tx(join)] tx: &mut SqliteConnection, locks: &Locks, id: i64) -> Result {
    insert(id, tx).await
}

begins_or_joins!(in_a_function, |ledger, id, source| first(source, &ledger.locks, id));

/// The parameter has the name of one of the macro's own variables.
#[zk_lock(path = "/entries/{id}", locks = locks, transactional, retry = 3)]
async fn generic<'a, DB: zklock::Database<Connection = SqliteConnection>>(
    locks: &'a Locks,
    #[guard] guard: &Guard,
    #[tx(join)] source: &'a mut Transaction<'_, DB>,
    id: i64,
    _database: std::marker::PhantomData<fn() -> DB>,
) -> Result {
    guard.check()?;
    insert(id, source).await
}

begins_or_joins!(with_generics_and_a_guard, |ledger, id, source| {
    generic::<Sqlite>(&ledger.locks, source, id, std::marker::PhantomData)
});

impl Ledger {
    #[zk_lock(path = "/entries/{id}", locks = self.locks, transactional, retry = 3, once(name = "join", key = "{id}"))]
    #[instrument(skip(self, tx))]
    async fn add_once(&self, id: i64, #[tx(join)] tx: &mut SqliteConnection) -> Result {
        insert(id, tx).await
    }

    #[zk_lock(path = "/batches", locks = self.locks, transactional)]
    async fn add_two(&self, ids: [i64; 2], #[tx(join)] tx: &mut SqliteConnection) -> Result {
        first(&mut *tx, &self.locks, ids[0]).await?;
        first(tx, &self.locks, ids[1]).await
    }

    #[zk_lock(path = "/flaky", locks = self.locks, transactional, retry = 3, retry_if = always)]
    async fn fail(&self, runs: &mut u32, #[tx(join)] _tx: &mut SqliteConnection) -> Result {
        *runs += 1;
        anyhow::bail!("declined")
    }

    #[zk_lock(path = "/nothing", locks = self.locks, transactional)]
    async fn ignore(&self, #[tx(join)] _: &mut SqliteConnection) -> Result {
        Ok(())
    }

    #[zk_lock(path = "/outer", locks = self.locks, transactional)]
    async fn pass_the_pool(&self, #[tx] _tx: &mut SqliteConnection) -> Result {
        self.ignore(&self.pool).await
    }
}

fn always(_: &anyhow::Error) -> bool {
    true
}

begins_or_joins!(in_a_method_with_retry_and_once, |ledger, id, source| ledger.add_once(id, source));

trait Native {
    fn add<'a>(&self, id: i64, tx: impl Source<'a, Sqlite>) -> impl Future<Output = Result> + Send;
}

#[async_trait]
trait Boxed: Sync {
    fn locks(&self) -> &Locks;

    async fn add_boxed(&self, tx: impl Source<'_, Sqlite>, id: &i64) -> Result;

    #[zk_lock(path = "/entries/{id}", locks = self.locks(), transactional, retry = 3)]
    async fn add_by_default(&self, id: i64, #[tx(join)] tx: &mut SqliteConnection) -> Result {
        insert(id, tx).await
    }
}

impl Native for Ledger {
    #[zk_lock(path = "/entries/{id}", locks = self.locks, transactional)]
    async fn add(&self, id: i64, #[tx(join)] tx: &mut Transaction<'_, Sqlite>) -> Result {
        insert(id, tx).await
    }
}

#[async_trait]
impl Boxed for Ledger {
    fn locks(&self) -> &Locks {
        &self.locks
    }

    #[zk_lock(path = "/entries/{id}", locks = self.locks, transactional)]
    async fn add_boxed(&self, #[tx(join)] tx: &mut Transaction<'_, Sqlite>, id: &i64) -> Result {
        insert(*id, tx).await
    }
}

begins_or_joins!(in_a_trait, |ledger, id, source| ledger.add(id, source));
begins_or_joins!(with_async_trait, |ledger, id, source| ledger.add_boxed(source, &id));
begins_or_joins!(in_a_default_method, |ledger, id, source| ledger.add_by_default(id, source));

#[tokio::test]
async fn a_call_passes_its_transaction_on() -> Result {
    let ledger = Ledger::new().await?;
    ledger.add_two([1, 2], &ledger.pool).await?;
    ledger.add_two([3, -4], &ledger.pool).await.unwrap_err();
    assert_eq!(ledger.entries().await?, [1, 2]);
    Ok(())
}

#[tokio::test]
async fn a_key_is_the_same_with_a_pool_and_with_a_transaction() -> Result {
    let ledger = Ledger::new().await?;
    ledger.add_once(1, &ledger.pool).await?;

    let repeat = async |tx: &mut SqliteConnection| ledger.add_once(1, tx).await;
    ledger.locks.mutex("/outer").transaction(repeat).await?;
    assert_eq!(ledger.entries().await?, [1]);
    Ok(())
}

#[tokio::test]
async fn only_a_call_that_begins_is_repeated() -> Result {
    let ledger = Ledger::new().await?;
    let mut runs = 0;
    ledger.fail(&mut runs, &ledger.pool).await.unwrap_err();
    assert_eq!(runs, 4);

    let mut runs = 0;
    let joining = async |tx: &mut SqliteConnection| ledger.fail(&mut runs, tx).await;
    ledger.locks.mutex("/outer").transaction(joining).await.unwrap_err();
    assert_eq!(runs, 1);
    Ok(())
}

#[tokio::test]
async fn a_pool_inside_a_transaction_gets_the_advice_to_pass_that_transaction() -> Result {
    let ledger = Ledger::new().await?;
    let error: Error = ledger.pass_the_pool().await.unwrap_err().downcast()?;
    assert!(matches!(error, Error::NestedTransaction { .. }), "{error}");
    assert!(error.to_string().contains("`#[tx(join)]`"), "{error}");
    Ok(())
}

#[cfg(feature = "_all-tests")]
mod with_sea_orm {
    use sea_orm::{ConnectionTrait as _, DatabaseConnection};
    use zklock::{Locks, SeaOrmTx, sqlx::Sqlite, zk_lock};

    use super::{Ledger, Result, send};

    #[zk_lock(path = "/entries/{id}", locks = locks, transactional, retry = 3)]
    async fn add(locks: &Locks, id: i64, #[tx(join)] db: &SeaOrmTx<'_, Sqlite>) -> Result {
        db.execute_unprepared(&format!("INSERT INTO entries VALUES ({id})")).await?;
        anyhow::ensure!(id >= 0, "declined");
        Ok(())
    }

    #[zk_lock(path = "/batches", locks = locks, transactional)]
    async fn add_two(locks: &Locks, ids: [i64; 2], #[tx(join)] db: &mut SeaOrmTx<'_, Sqlite>) -> Result {
        add(locks, ids[0], &mut *db).await?;
        add(locks, ids[1], db).await
    }

    #[tokio::test]
    async fn a_call_begins_or_joins() -> Result {
        let ledger = Ledger::new().await?;
        let db = DatabaseConnection::from(ledger.pool.clone());
        send(add(&ledger.locks, 1, &db)).await?;
        send(add_two(&ledger.locks, [2, 3], &db)).await?;
        add_two(&ledger.locks, [4, -5], &db).await.unwrap_err();
        assert_eq!(ledger.entries().await?, [1, 2, 3]);
        Ok(())
    }
}
