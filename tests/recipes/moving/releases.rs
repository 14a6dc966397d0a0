//! One deposit, as each release of a service makes it.

use anyhow::{Result, ensure};
use futures_util::{FutureExt, future::BoxFuture};
use redis::AsyncTypedCommands;
use sqlx::{Connection, MySqlConnection, MySqlPool, PgConnection, PgPool};
use zklock::zk_lock;

use super::{recipes, service::Instance, work};

/// The payer of each transfer. Its id sorts before the payee's as a number, but after it as text.
pub(crate) const PAYER: i64 = 9;

/// The lock that the service is leaving.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum OldLock {
    AdvisoryTransaction,
    AdvisorySession,
    /// An advisory session lock around work that begins its own transactions.
    Plain,
    GetLock,
    SetNx,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Release {
    Old,
    Recipe,
    Final,
    /// The mistake of which the guide warns: `transactional`, with the old lock left in the body.
    OldLockInBody,
}

impl Instance {
    pub(crate) fn deposit(&self, release: Release) -> BoxFuture<'_, Result<()>> {
        match release {
            Release::Old => self.old().boxed(),
            Release::Recipe => self.locks.scope(self.recipe()).boxed(),
            Release::Final => self.locks.scope(self.only_zklock()).boxed(),
            Release::OldLockInBody => self.locks.scope(old_lock_in_body(self.account)).boxed(),
        }
    }

    /// Takes the locks as `session_lock.rs` does, which `advisory.rs` advises above READ COMMITTED.
    pub(crate) fn deposit_at_repeatable_read(&self) -> BoxFuture<'_, Result<()>> {
        self.locks.scope(lock_before_begin(self.postgres(), self.account)).boxed()
    }

    /// Keeps the application's own BEGIN, which `advisory.rs` allows if the database stores the locks.
    pub(crate) fn deposit_in_own_transaction(&self) -> BoxFuture<'_, Result<()>> {
        self.locks.scope(with_own_begin(self.postgres(), self.account)).boxed()
    }

    async fn old(&self) -> Result<()> {
        let id = self.account;
        match self.old_lock {
            OldLock::AdvisoryTransaction => with_transaction_locks(self.postgres(), id).await,
            OldLock::AdvisorySession | OldLock::Plain => {
                let db = &mut *self.postgres().acquire().await?;
                sqlx::query("SELECT pg_advisory_lock($1)").bind(id).execute(&mut *db).await?;
                work::commit_deposit(db, id).await?;
                sqlx::query("SELECT pg_advisory_unlock($1)").bind(id).execute(db).await?;
                Ok(())
            }
            OldLock::GetLock => with_get_lock(self.mysql(), id).await,
            OldLock::SetNx => {
                let mut redis = self.redis.clone();
                ensure!(redis.set_nx(old_key(id), "an old instance").await?, "the old lock is busy");
                work::commit_deposit(&mut *self.postgres().acquire().await?, id).await?;
                redis.del(old_key(id)).await?;
                Ok(())
            }
        }
    }

    async fn recipe(&self) -> Result<()> {
        let id = self.account;
        match self.old_lock {
            OldLock::AdvisoryTransaction | OldLock::AdvisorySession => {
                recipes::advisory::transfer(PAYER, id).await
            }
            OldLock::Plain => recipes::session_lock::import(self.postgres(), id).await,
            OldLock::GetLock => recipes::get_lock::pay(self.closing_pool(), id).await,
            OldLock::SetNx => recipes::set_nx::pay(&mut self.redis.clone(), id).await,
        }
    }

    async fn only_zklock(&self) -> Result<()> {
        match self.old_lock {
            OldLock::Plain => import(self.postgres(), self.account).await,
            OldLock::GetLock => pay_on_mysql(self.account).await,
            _ => transfer(PAYER, self.account, self.postgres()).await,
        }
    }
}

pub(crate) fn old_key(id: i64) -> String {
    format!("account:{id}")
}

async fn with_transaction_locks(pool: &PgPool, to: i64) -> Result<()> {
    let mut tx = pool.begin().await?;
    for id in [PAYER, to] {
        sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(id).execute(&mut *tx).await?;
    }
    work::move_money(&mut tx, PAYER, to).await?;
    Ok(tx.commit().await?)
}

async fn with_own_begin(pool: &PgPool, to: i64) -> Result<()> {
    let mut tx = pool.begin().await?;
    for id in [PAYER, to] {
        sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(id).execute(&mut *tx).await?;
    }
    transfer(PAYER, to, &mut tx).await?;
    Ok(tx.commit().await?)
}

async fn with_get_lock(pool: &MySqlPool, id: i64) -> Result<()> {
    let db = &mut *pool.acquire().await?;
    sqlx::query("SELECT GET_LOCK(?, 600)").bind(old_key(id)).execute(&mut *db).await?;

    let mut tx = db.begin().await?;
    work::deposit_on_mysql(&mut tx, id).await?;
    tx.commit().await?;

    sqlx::query("SELECT RELEASE_LOCK(?)").bind(old_key(id)).execute(db).await?;
    Ok(())
}

#[zk_lock(path = "/accounts/{id}")]
async fn lock_before_begin(pool: &PgPool, id: i64) -> Result<()> {
    let mut db = pool.acquire().await?;
    db.close_on_drop();
    sqlx::query("SELECT pg_advisory_lock($1)").bind(id).execute(&mut *db).await?;

    let mut tx = db.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    work::deposit(&mut tx, id).await?;
    Ok(tx.commit().await?)
}

#[zk_lock(path = "/accounts/{id}", transactional)]
async fn old_lock_in_body(id: i64, #[tx] tx: &mut PgConnection) -> Result<()> {
    sqlx::query("SELECT pg_advisory_lock($1)").bind(id).execute(&mut *tx).await?;
    work::deposit(tx, id).await?;
    sqlx::query("SELECT pg_advisory_unlock($1)").bind(id).execute(tx).await?;
    Ok(())
}

#[zk_lock(path = "/accounts/{id}")]
async fn import(pool: &PgPool, id: i64) -> Result<()> {
    work::commit_deposit(&mut *pool.acquire().await?, id).await
}

#[zk_lock(path = "/accounts/{id}", transactional)]
async fn pay_on_mysql(id: i64, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    work::deposit_on_mysql(tx, id).await
}

#[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], transactional)]
async fn transfer(from: i64, to: i64, #[tx(join)] tx: &mut PgConnection) -> Result<()> {
    work::move_money(tx, from, to).await
}
