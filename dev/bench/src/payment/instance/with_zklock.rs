//! The payments in each of zklock's forms.

use std::time::Duration;

use zklock::{sqlx, zk_lock};

use super::{OnMariaDb, OnPostgres, OnSqlite};
use crate::payment::workload::{JOB_PERIOD, Payment, Style};

/// Defines the forms on one database. This is a macro because `#[zk_lock]` needs the concrete connection type.
macro_rules! forms {
    ($name:ident, $connection:ty) => {
        impl $name {
            pub(super) async fn long_list(&self, payment: Payment, length: u32) -> anyhow::Result<()> {
                let paths = payment.listed_accounts(length).map(|account| format!("/accounts/{account}"));
                let body = async |tx: &mut $connection| Self::body(tx, Self::READ, payment).await;
                self.locks.all(paths).transaction(body).await
            }

            pub(super) async fn until_commit(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                self.locks.mutex(format!("/accounts/{}", payment.key)).until_commit(&mut tx).await?;
                Self::body(&mut tx, Self::READ, payment).await?;
                Ok(tx.commit().await?)
            }

            pub(super) async fn joined(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                self.inner(payment, &mut *tx).await?;
                Ok(tx.commit().await?)
            }

            #[zk_lock(path = "/accounts/{payment.key}", locks = self.locks, transactional)]
            pub(super) async fn fair(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", retry = 3, locks = self.locks, transactional)]
            pub(super) async fn retried(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", locks = self.locks)]
            pub(super) async fn guarded(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                Self::body(&mut tx, Self::READ, payment).await?;
                Ok(tx.commit().await?)
            }

            #[zk_lock(path = "/orders/{payment.key}", locks = self.locks, transactional(isolation = "read committed"))]
            pub(super) async fn outer(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                self.inner(payment, tx).await
            }

            #[zk_lock(path = "/orders/{order}", retry = 3, locks = self.locks, transactional(isolation = "read committed"))]
            pub(super) async fn checkout(
                &self,
                payment: Payment,
                order: u32,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                self.inner(payment, tx).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", locks = self.locks, transactional)]
            async fn inner(&self, payment: Payment, #[tx(join)] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", fair = false, locks = self.locks, transactional)]
            pub(super) async fn unfair(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(
                path = "/accounts/{payment.key}",
                once(name = "once", key = "{key}", same = "{payment.account}", keep = payment.style.key_lifetime()),
                locks = self.locks,
                transactional
            )]
            pub(super) async fn once(
                &self,
                payment: Payment,
                key: u32,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<i64> {
                let account = payment.account.into();
                let balance = Self::read(tx, Self::READ, account).await? + 1;
                Self::write(tx, account, balance).await?;
                Ok(balance)
            }

            #[zk_lock(
                path = ["/accounts/{payment.payer}", "/accounts/{payment.key}"], locks = self.locks, transactional
            )]
            pub(super) async fn transfer(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zk_lock(
                path = "/jobs/report/{number}",
                once_per = "366d",
                skip(time),
                timeout = "5m",
                locks = self.locks
            )]
            pub(super) async fn job(&self, number: u32, time: Duration) -> anyhow::Result<()> {
                tokio::time::sleep(time).await;
                self.by_hand(Payment::to(1, Style::Plain)).await
            }

            #[zk_lock(
                path = "/jobs/payout/{job}",
                once_per = JOB_PERIOD,
                skip(payment),
                timeout = "2m",
                locks = self.locks,
                transactional
            )]
            pub(super) async fn payout(
                &self,
                payment: Payment,
                job: u32,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                Self::body(tx, Self::READ, payment).await
            }

            #[zklock::transactional(locks = self.locks)]
            pub(super) async fn unlocked(&self, payment: Payment, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
                Self::body(tx, Self::LOCKING_READ, payment).await
            }
        }
    };
}

forms!(OnPostgres, sqlx::PgConnection);
forms!(OnMariaDb, sqlx::MySqlConnection);
forms!(OnSqlite, sqlx::SqliteConnection);
