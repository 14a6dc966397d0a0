//! Calls that run in the transaction of their caller.

use sea_orm::{DbErr, TransactionSession, TransactionTrait};
use sea_orm_shop::Shop;
use zklock::{SeaOrmTx, sqlx::Transaction, zk_lock};

use crate::{
    savepoints::call,
    support::{Tested, declined, ids, insert, insert_sql},
};

/// The inner calls of these tests. Joining a connection of sqlx needs its concrete type, so these functions cannot be
/// generic.
pub(crate) trait Joins: Tested {
    /// Inserts `id` through SeaORM in a joined call, which fails afterwards if `id` is negative.
    async fn with_sea_orm(id: i64, outer: &mut Self::Connection) -> Result<(), DbErr>;

    /// Does the same as `with_sea_orm` through sqlx.
    async fn with_sqlx(id: i64, outer: &mut Self::Connection) -> Result<(), DbErr>;

    /// Inserts `id` in a locked call that uses its caller's transaction without joining it.
    async fn without_joining(id: i64, db: &mut SeaOrmTx<'_, Self>) -> Result<(), DbErr>;
}

macro_rules! joins {
    ($database:ident, $connection:ident) => {
        impl Joins for zklock::sqlx::$database {
            async fn with_sea_orm(id: i64, outer: &mut zklock::sqlx::$connection) -> Result<(), DbErr> {
                #[zk_lock(path = "/accounts/{id}", timeout = "60s", transactional)]
                async fn join(
                    id: i64,
                    #[tx(join)] db: &mut SeaOrmTx<'_, zklock::sqlx::$database>,
                ) -> Result<(), DbErr> {
                    insert(id, db).await?;
                    // This savepoint must not replace a savepoint that the caller has open.
                    insert(-100, &db.begin().await?).await?;
                    if id < 0 { Err(declined()) } else { Ok(()) }
                }

                join(id, outer).await
            }

            async fn with_sqlx(id: i64, outer: &mut zklock::sqlx::$connection) -> Result<(), DbErr> {
                #[zk_lock(path = "/accounts/{id}", timeout = "60s", transactional)]
                async fn join(id: i64, #[tx(join)] tx: &mut zklock::sqlx::$connection) -> Result<(), DbErr> {
                    zklock::sqlx::$database::run(tx, insert_sql(id)).await;
                    if id < 0 { Err(declined()) } else { Ok(()) }
                }

                join(id, outer).await
            }

            #[zk_lock(path = "/accounts/{id}", timeout = "60s")]
            async fn without_joining(id: i64, db: &mut SeaOrmTx<'_, Self>) -> Result<(), DbErr> {
                insert(id, db).await
            }
        }
    };
}

joins!(Postgres, PgConnection);
joins!(MySql, MySqlConnection);
joins!(Sqlite, SqliteConnection);

pub(crate) async fn sea_orm_and_sqlx_calls_join_each_other<DB: Joins>(shop: &Shop<DB>) {
    #[zklock::transactional(isolation = "read committed", timeout = "60s")]
    async fn sqlx_outer<DB: Joins>(#[tx] tx: &mut Transaction<'_, DB>) -> Result<(), DbErr> {
        DB::with_sea_orm(4, tx).await?;
        assert_eq!(DB::with_sea_orm(-4, tx).await, Err(declined()));
        Ok(())
    }

    let called = call(shop, async |db| {
        // The rollback of this savepoint is still due when the next call joins.
        insert(-1, &db.begin().await?).await?;
        DB::with_sea_orm(1, db.connection().await?).await?;
        DB::with_sqlx(2, db.connection().await?).await?;
        assert_eq!(DB::with_sea_orm(-2, db.connection().await?).await, Err(declined()));
        assert_eq!(DB::with_sqlx(-3, db.connection().await?).await, Err(declined()));

        let mut savepoint = db.begin().await?;
        insert(100, &savepoint).await?;
        DB::with_sea_orm(101, savepoint.connection().await?).await?;
        savepoint.rollback().await?;
        insert(3, db).await
    });
    called.await.unwrap();
    sqlx_outer::<DB>().await.unwrap();

    let called = call(shop, async |db| {
        DB::with_sea_orm(102, db.connection().await?).await?;
        DB::with_sqlx(103, db.connection().await?).await?;
        Err(declined())
    });
    assert_eq!(called.await, Err(declined()));
    assert_eq!(ids(&shop.db).await, [1, 2, 3, 4]);
}

pub(crate) async fn g04_a_lock_is_kept_until_the_outer_commit<DB: Joins>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        DB::with_sea_orm(1, db.connection().await?).await?;
        DB::without_joining(2, db).await?;
        let mut savepoint = db.begin().await?;
        DB::without_joining(3, &mut savepoint).await?;
        savepoint.commit().await?;
        let held = shop.locks.snapshot().held;
        for path in ["/accounts/1", "/accounts/2", "/accounts/3"] {
            assert!(held.iter().any(|lock| lock.path.as_str() == path), "{path} is not in {held:?}");
        }
        Ok(())
    });
    called.await.unwrap();
    assert_eq!(ids(&shop.db).await, [1, 2, 3]);
    drop(shop.locks.all(["/accounts/1", "/accounts/2", "/accounts/3"]).acquire().await.unwrap());
}
