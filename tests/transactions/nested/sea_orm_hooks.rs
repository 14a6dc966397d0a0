//! A `before_save` hook takes a lock to number invoices, inside the transaction of an unfenced call.

#![allow(unreachable_pub, reason = "the derives of SeaORM need public types")]

use std::sync::OnceLock;

use sea_orm::{Set, entity::prelude::*};
use zklock::{
    Error, Locks, SeaOrmTx,
    sqlx::{self, MySql, MySqlPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, patient};

use super::mariadb_url;

/// A hook has no parameter that could carry the locks.
static LOCKS: OnceLock<Locks> = OnceLock::new();

#[tokio::test]
async fn g02_a_hook_gives_no_number_twice() -> Outcome {
    let url = mariadb_url().await?;
    let pool = MySqlPool::connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE invoices (id serial, number bigint unsigned)").execute(&pool).await?;
    LOCKS.set(patient(&url).pool(pool).await?).unwrap();

    // The hook's path has no fence row in the first round.
    for _ in 0..2 {
        let other_import = async {
            tokio::spawn(import(async {})).await.unwrap().unwrap();
        };
        let error = import(other_import).await.expect_err("the hook has counted in an outdated snapshot");
        let cause = Error::from_db_err(&error);
        assert!(matches!(cause, Some(Error::NotCommitted { rolled_back: true, .. })), "{error:?}");
        assert!(cause.is_some_and(Error::is_retryable), "{error}");
    }
    assert_eq!(import(async {}).await?.number, 3);
    Ok(())
}

/// Takes a snapshot, awaits `meanwhile`, and then saves an invoice.
#[zk_lock(path = "/imports", locks = LOCKS.get().unwrap(), permits = 2, transactional(unfenced))]
async fn import(meanwhile: impl Future<Output = ()>, #[tx] db: &SeaOrmTx<'_, MySql>) -> Result<Model, DbErr> {
    Entity::find().count(db).await?;
    meanwhile.await;
    ActiveModel::new().insert(db).await
}

#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "invoices")]
pub struct Model {
    #[sea_orm(primary_key)]
    id: u64,
    number: u64,
}

#[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

#[async_trait::async_trait]
impl ActiveModelBehavior for ActiveModel {
    #[zk_lock(path = "/invoice-numbers", locks = LOCKS.get().unwrap())]
    async fn before_save<C: ConnectionTrait>(mut self, db: &C, _insert: bool) -> Result<Self, DbErr> {
        self.number = Set(Entity::find().count(db).await? + 1);
        Ok(self)
    }
}
