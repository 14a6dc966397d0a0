//! The functions with `once`, in the spelling of the previous release.

#![allow(unused_imports, reason = "the attribute causes this warning if `crate` is written inside a macro")]

use axum::{Json, http::StatusCode};
use old_zklock::{Error, LockPath, Locks, zk_lock};

use super::{Form, Order, Receipt, Rejection, implement_keys, is_final};
use crate::versions::{Refused, old};

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self::Failed(error.to_string())
    }
}

macro_rules! functions {
    ($service:ty, $connection:ident) => {
        // A record stores the full name of its function. The unnamed constant gives it one name on all databases.
        const _: () = {
            implement_keys!($service, $connection);

            // The dumps of older releases contain this name.
            #[zk_lock(
                path = "/payments/{key}", locks = locks, transactional, crate = old_zklock,
                once = "{key}", same = "{amount}", name = "side_by_side::every_store::service::_::pay"
            )]
            async fn pay(
                locks: &Locks,
                key: &str,
                amount: i64,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_to_counter(tx, amount).await
            }

            #[zk_lock(
                path = "/accounts/{account}", locks = locks, transactional, crate = old_zklock,
                once = "{account} {key}", same = "{cents}"
            )]
            async fn template(
                locks: &Locks,
                account: u32,
                key: &str,
                cents: i64,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(path = "/orders/{order}", locks = locks, transactional, crate = old_zklock, once)]
            async fn no_key(
                locks: &Locks,
                order: u32,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add_effect(tx).await.map(drop)
            }

            #[zk_lock(
                path = LockPath::from_segments(["tenants", &tenant.to_string()]),
                locks = locks, transactional, crate = old_zklock,
                once = "{key}"
            )]
            async fn path_expression(
                locks: &Locks,
                tenant: u32,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = ["/payers/{from}", "/payees/{to}"], locks = locks, transactional, crate = old_zklock,
                once = "{from} {key}"
            )]
            async fn list(
                locks: &Locks,
                from: u32,
                to: u32,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = ["/items/{item}" for item in items], locks = locks, transactional, crate = old_zklock,
                once
            )]
            async fn long_list(
                locks: &Locks,
                items: &[String],
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/long", locks = locks, transactional, crate = old_zklock,
                once = "{key}", same = "{text}"
            )]
            async fn long_key(
                locks: &Locks,
                key: &str,
                text: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/named", locks = locks, transactional, crate = old_zklock,
                once = "{key}", keep = "36500d", name = "shop::refund"
            )]
            async fn named(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/json", locks = locks, transactional, crate = old_zklock,
                once = "{key}", same = "{order} {coupon} {note}"
            )]
            async fn same_as_json(
                locks: &Locks,
                key: &str,
                order: &Order,
                coupon: Option<u32>,
                note: Option<String>,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/cards", locks = locks, transactional(commit_if = is_final), crate = old_zklock,
                once = "{key}"
            )]
            async fn committed_error(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Rejection> {
                let effect = add_effect(tx).await.map_err(|error| Rejection::Failed(error.to_string()))?;
                Err(Rejection::Declined { effect })
            }

            #[zk_lock(path = "/responses", locks = locks, transactional, crate = old_zklock, once = "{key}")]
            async fn response(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(StatusCode, Json<Receipt>), Refused> {
                Ok((StatusCode::CREATED, Json(Receipt { effect: add_effect(tx).await? })))
            }

            #[zk_lock(
                path = "/until", locks = locks, until_commit = tx, crate = old_zklock,
                once = "{key}", same = "{cents}"
            )]
            async fn until_commit(
                locks: &Locks,
                key: &str,
                cents: i64,
                tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }
        };
    };
}

functions!(old::OnPostgres, PgConnection);
functions!(old::OnMariaDb, MySqlConnection);
functions!(old::OnSqlite, SqliteConnection);
