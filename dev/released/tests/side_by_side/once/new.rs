//! The functions with `once`, in today's spelling. Each names the function of `old` whose records it continues.

use axum::{Json, http::StatusCode};
use zklock::{Error, LockPath, Locks, zk_lock};

use super::{Form, Order, Receipt, Rejection, implement_keys, is_final};
use crate::versions::{Refused, new};

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self::Failed(error.to_string())
    }
}

macro_rules! functions {
    ($service:ty, $connection:ident) => {
        const _: () = {
            implement_keys!($service, $connection);

            // The dumps of older releases contain this name.
            #[zk_lock(
                path = "/payments/{key}", locks = locks, transactional,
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
                path = "/accounts/{account}", locks = locks, transactional,
                once = "{account} {key}", same = "{cents}", name = "side_by_side::once::old::_::template"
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

            #[zk_lock(
                path = "/orders/{order}", locks = locks, transactional,
                once, name = "side_by_side::once::old::_::no_key"
            )]
            async fn no_key(
                locks: &Locks,
                order: u32,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(), Refused> {
                add_effect(tx).await.map(drop)
            }

            #[zk_lock(
                path = LockPath::from_segments(["tenants", &tenant.to_string()]), locks = locks, transactional,
                once = "{key}", name = "side_by_side::once::old::_::path_expression"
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
                path = ["/payers/{from}", "/payees/{to}"], locks = locks, transactional,
                once = "{from} {key}", name = "side_by_side::once::old::_::list"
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
                path = ["/items/{item}" for item in items], locks = locks, transactional,
                once, name = "side_by_side::once::old::_::long_list"
            )]
            async fn long_list(
                locks: &Locks,
                items: &[String],
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/long", locks = locks, transactional,
                once = "{key}", same = "{text}", name = "side_by_side::once::old::_::long_key"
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
                path = "/named", locks = locks, transactional,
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
                path = "/json", locks = locks, transactional,
                once = "{key}", same = "{order} {coupon} {note}", name = "side_by_side::once::old::_::same_as_json"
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
                path = "/cards", locks = locks, transactional(commit_if = is_final),
                once = "{key}", name = "side_by_side::once::old::_::committed_error"
            )]
            async fn committed_error(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Rejection> {
                let effect = add_effect(tx).await.map_err(|error| Rejection::Failed(error.to_string()))?;
                Err(Rejection::Declined { effect })
            }

            #[zk_lock(
                path = "/responses", locks = locks, transactional,
                once = "{key}", name = "side_by_side::once::old::_::response"
            )]
            async fn response(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(StatusCode, Json<Receipt>), Refused> {
                Ok((StatusCode::CREATED, Json(Receipt { effect: add_effect(tx).await? })))
            }

            #[zk_lock(
                path = "/until", locks = locks, until_commit = tx,
                once = "{key}", same = "{cents}", name = "side_by_side::once::old::_::until_commit"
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

functions!(new::OnPostgres, PgConnection);
functions!(new::OnMariaDb, MySqlConnection);
functions!(new::OnSqlite, SqliteConnection);
