//! A shop that charges payments to prepaid accounts, with SeaORM entities in zklock's transactions.
//!
//! The shop is generic over the database so that it runs on all three. A service with one database
//! writes `SeaOrmTx<'_, Postgres>` instead, and needs no type parameter.

use std::marker::PhantomData;

use sea_orm::{ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, Schema, Set};
use zklock::{LockDatabase, Locks, SeaOrmDatabase, SeaOrmTx, sea_orm_pool, zk_lock};

pub use self::entities::{account, payment};

mod entities;

/// One instance of the shop. Any number of instances can share a database.
#[derive(Debug)]
pub struct Shop<DB> {
    /// The connection for reads that need no lock.
    pub db: DatabaseConnection,
    /// The locks, which are stored in the shop's database.
    pub locks: Locks,
    database: PhantomData<fn() -> DB>,
}

impl<DB: SeaOrmDatabase + LockDatabase> Shop<DB> {
    /// Starts the shop on `db`, and creates its tables if they are missing.
    pub async fn start(db: DatabaseConnection) -> Result<Self, DbErr> {
        let locks = Locks::database(sea_orm_pool::<DB>(&db)?).await?;
        let schema = Schema::new(db.get_database_backend());
        db.execute(schema.create_table_from_entity(account::Entity).if_not_exists()).await?;
        db.execute(schema.create_table_from_entity(payment::Entity).if_not_exists()).await?;
        Ok(Self { db, locks, database: PhantomData })
    }

    /// Opens an account with `balance` cents.
    #[zk_lock(path = "/accounts/{id}", timeout = "30s", transactional, locks = self.locks)]
    pub async fn open_account(
        &self,
        id: i64,
        balance: i64,
        #[tx] db: &mut SeaOrmTx<'_, DB>,
    ) -> Result<(), DbErr> {
        account::ActiveModel { id: Set(id), balance: Set(balance) }.insert(db).await?;
        Ok(())
    }

    /// Charges `amount` cents to an account, and returns the new balance. A repeated call with the
    /// same `key` charges nothing, and returns the result of the first call.
    #[zk_lock(
        path = "/accounts/{id}",
        once(name = "pay", key = "{id} {key}", same = "{amount}"),
        timeout = "30s",
        transactional,
        locks = self.locks
    )]
    pub async fn pay(
        &self,
        id: i64,
        amount: u32,
        key: &str,
        #[tx] db: &mut SeaOrmTx<'_, DB>,
    ) -> Result<i64, DbErr> {
        charge(id, amount, db).await
    }

    /// Charges `share` cents to each of the accounts `ids`, or to none of them.
    ///
    /// The attribute replaces SeaORM's `db.begin()`, so that each account stays locked until the commit. Locks that are
    /// taken after BEGIN need READ COMMITTED. Two bills can lock their accounts in opposite orders, and `retry` then
    /// repeats one of them.
    #[zklock::transactional(isolation = "read committed", retry = 3, timeout = "30s", locks = self.locks)]
    pub async fn split_bill(
        &self,
        ids: &[i64],
        share: u32,
        #[tx] db: &mut SeaOrmTx<'_, DB>,
    ) -> Result<(), DbErr> {
        for &id in ids {
            self.pay_share(id, share, &mut *db).await?;
        }
        Ok(())
    }

    #[zk_lock(path = "/accounts/{id}", transactional, locks = self.locks)]
    async fn pay_share(
        &self,
        id: i64,
        share: u32,
        #[tx(join)] db: &mut SeaOrmTx<'_, DB>,
    ) -> Result<i64, DbErr> {
        charge(id, share, db).await
    }

    /// Returns the committed balance of an account.
    pub async fn balance(&self, id: i64) -> Result<i64, DbErr> {
        balance_of(id, &self.db).await
    }
}

/// Records a payment, and returns the new balance. The caller must hold the lock of the account.
async fn charge(id: i64, amount: u32, db: &impl ConnectionTrait) -> Result<i64, DbErr> {
    let amount = i64::from(amount);
    payment::ActiveModel { account_id: Set(id), amount: Set(amount), ..Default::default() }
        .insert(db)
        .await?;
    // The lock makes it safe to read the balance and to write it back in a separate statement.
    let balance = balance_of(id, db).await? - amount;
    if balance < 0 {
        // Returning an error also rolls back the payment that was inserted above.
        return Err(DbErr::Custom(format!("account {id} is {} cents short", -balance)));
    }
    account::ActiveModel { id: Set(id), balance: Set(balance) }.update(db).await?;
    Ok(balance)
}

/// Reads a balance. The function is generic, so it works both inside and outside a transaction.
async fn balance_of(id: i64, db: &impl ConnectionTrait) -> Result<i64, DbErr> {
    let account = account::Entity::find_by_id(id).one(db).await?;
    account.map(|account| account.balance).ok_or_else(|| DbErr::RecordNotFound(format!("account {id}")))
}
