//! The baselines, which lock rows and keep their records with hand-written SQL.

use std::{
    ops::Range,
    time::{Duration, SystemTime},
};

use anyhow::ensure;
use zklock::sqlx::{query, query_as};

use super::{OnMariaDb, OnPostgres, OnSqlite};
use crate::payment::workload::{JOB_PERIOD, KEY_LIFETIME, Payment, unused_number};

/// Defines the baselines of one database. `$insert_new` and `$if_new` surround an INSERT that skips a duplicate.
macro_rules! baselines {
    (
        $name:ident, placeholders: $first:literal $second:literal $third:literal $fourth:literal,
        lock: $lock:literal, insert_new: $insert_new:literal $if_new:literal
    ) => {
        impl $name {
            pub(super) const LOCKING_READ: &str =
                concat!("SELECT cents FROM accounts WHERE id = ", $first, $lock);
            const LOCK_NEW_KEY: &str = concat!("INSERT INTO locked_keys VALUES (", $first, ")");
            const LOCK_RANGE: &str = concat!(
                "SELECT id FROM accounts WHERE id >= ",
                $first,
                " AND id < ",
                $second,
                " ORDER BY id",
                $lock
            );
            const FIND_REQUEST: &str =
                concat!("SELECT fingerprint, result FROM requests WHERE request_key = ", $first);
            const RECORD_REQUEST: &str = concat!(
                "INSERT INTO requests VALUES (",
                $first,
                ", ",
                $second,
                ", ",
                $third,
                ", ",
                $fourth,
                ")"
            );
            const CLAIM_PERIOD: &str =
                concat!($insert_new, " job_runs VALUES (", $first, ", ", $second, ")", $if_new);

            pub(super) async fn by_hand(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                Self::body(&mut tx, Self::LOCKING_READ, payment).await?;
                Ok(tx.commit().await?)
            }

            /// Takes the same two locks as the nested calls. A key without a row can only be locked by inserting one.
            pub(super) async fn nested_by_hand(&self, payment: Payment) -> anyhow::Result<()> {
                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                query(Self::LOCK_NEW_KEY).bind(i64::from(unused_number())).execute(&mut *tx).await?;
                if payment.key != payment.account {
                    query(Self::LOCK_NEW_KEY).bind(i64::from(payment.key)).execute(&mut *tx).await?;
                }
                Self::body(&mut tx, Self::LOCKING_READ, payment).await?;
                Ok(tx.commit().await?)
            }

            pub(super) async fn long_list_by_hand(
                &self,
                payment: Payment,
                length: u32,
            ) -> anyhow::Result<()> {
                let Range { start, end } = payment.listed_accounts(length);
                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                query(Self::LOCK_RANGE).bind(i64::from(start)).bind(i64::from(end)).execute(&mut *tx).await?;
                Self::body(&mut tx, Self::READ, payment).await?;
                Ok(tx.commit().await?)
            }

            /// Pays at most once per key, and returns the balance after the first payment with that key.
            ///
            /// The account's row lock makes a repeat wait for the first call. The lookup must be a later statement,
            /// because a statement that waits for the lock would miss the record of the call that it waited for. The
            /// primary key rejects a concurrent call that has the same key and another account. A record counts until
            /// a periodic DELETE, which is not measured, finds it by its expiry.
            pub(super) async fn once_by_hand(&self, payment: Payment) -> anyhow::Result<i64> {
                let account = i64::from(payment.account);
                let key = payment.request.to_string();
                let fingerprint = format!("one cent to {account}");

                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                let balance = Self::read(&mut tx, Self::LOCKING_READ, account).await? + 1;
                let record: Option<(String, String)> =
                    query_as(Self::FIND_REQUEST).bind(&key).fetch_optional(&mut *tx).await?;
                if let Some((first_fingerprint, result)) = record {
                    tx.rollback().await?;
                    ensure!(first_fingerprint == fingerprint, "the key belongs to another request");
                    return Ok(result.parse()?);
                }

                Self::write(&mut tx, account, balance).await?;
                let expiry = i64::try_from((unix_time()? + KEY_LIFETIME).as_secs())?;
                let record =
                    query(Self::RECORD_REQUEST).bind(&key).bind(&fingerprint).bind(balance.to_string());
                record.bind(expiry).execute(&mut *tx).await?;
                tx.commit().await?;
                Ok(balance)
            }

            /// Pays at most once per job and period. A second caller waits at the INSERT until the first has ended.
            pub(super) async fn payout_by_hand(&self, payment: Payment) -> anyhow::Result<()> {
                let job = format!("payout {}", payment.key);
                let period = i64::try_from(unix_time()?.as_secs() / JOB_PERIOD.as_secs())?;

                let mut tx = self.pool.begin_with(Self::BEGIN).await?;
                let claim = query(Self::CLAIM_PERIOD).bind(job).bind(period).execute(&mut *tx).await?;
                if claim.rows_affected() == 1 {
                    Self::body(&mut tx, Self::READ, payment).await?;
                }
                Ok(tx.commit().await?)
            }
        }
    };
}

baselines!(
    OnPostgres, placeholders: "$1" "$2" "$3" "$4",
    lock: " FOR UPDATE", insert_new: "INSERT INTO" " ON CONFLICT DO NOTHING"
);
baselines!(OnMariaDb, placeholders: "?" "?" "?" "?", lock: " FOR UPDATE", insert_new: "INSERT IGNORE INTO" "");
baselines!(OnSqlite, placeholders: "?" "?" "?" "?", lock: "", insert_new: "INSERT INTO" " ON CONFLICT DO NOTHING");

fn unix_time() -> anyhow::Result<Duration> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?)
}
