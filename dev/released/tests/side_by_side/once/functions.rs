//! The functions with `once`, which both versions spell alike, except for one. Those with a `scope` continue the records
//! of 0.1, so they have the names that the dumps of that release contain.

use axum::{Json, http::StatusCode};

use super::{Form, Order, Receipt, Rejection, implement_keys, is_final};
use crate::versions::{Refused, new, old};

impl From<old_zklock::Error> for Rejection {
    fn from(error: old_zklock::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<zklock::Error> for Rejection {
    fn from(error: zklock::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Defines the function of [`Form::UntilCommit`], and its caller.
#[rustfmt::skip] // rustfmt indents an attribute with several lines further at each run.
macro_rules! request_until_commit {
    (old_zklock, $service:ty, $connection:ident) => {
        until_commit!(old_zklock, $connection);

        async fn request_until_commit(service: &$service, key: &str, cents: i64) -> Result<i64, Refused> {
            let mut tx = service.pool.begin().await?;
            let effect = until_commit(&service.locks, key, cents, &mut tx).await?;
            tx.commit().await?;
            Ok(effect)
        }
    };
    (zklock, $service:ty, PgConnection) => {
        until_commit!(zklock, PgConnection);

        async fn request_until_commit(service: &$service, key: &str, cents: i64) -> Result<i64, Refused> {
            let body = async |tx: &mut sqlx::PgConnection| until_commit(&service.locks, key, cents, tx).await;
            service.locks.transaction(body).await
        }
    };
    (zklock, $service:ty, $connection:ident) => {
        #[zk_lock(
            path = "/until", locks = locks, transactional,
            once(
                name = "side_by_side::once::old::_::until_commit",
                key = "{key}", same = "{cents}", scope = "/until"
            )
        )]
        async fn join(
            locks: &Locks,
            key: &str,
            cents: i64,
            #[tx(join)] tx: &mut sqlx::$connection,
        ) -> Result<i64, Refused> {
            add_effect(tx).await
        }

        async fn request_until_commit(service: &$service, key: &str, cents: i64) -> Result<i64, Refused> {
            join(&service.locks, key, cents, &service.pool).await
        }
    };
}

#[rustfmt::skip]
macro_rules! until_commit {
    ($zklock:ident, $connection:ident) => {
        #[zk_lock(
            path = "/until", locks = locks, until_commit = tx, crate = $zklock,
            once(
                name = "side_by_side::once::old::_::until_commit",
                key = "{key}", same = "{cents}", scope = "/until"
            )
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
}

macro_rules! functions {
    ($zklock:ident, $service:ty, $connection:ident) => {
        const _: () = {
            use $zklock::{LockPath, Locks, zk_lock};

            implement_keys!($service, $connection);
            request_until_commit!($zklock, $service, $connection);

            #[zk_lock(
                path = "/payments/{key}", locks = locks, transactional, crate = $zklock,
                once(
                    name = "side_by_side::every_store::service::_::pay",
                    key = "{key}", same = "{amount}", scope = "/payments/{}"
                )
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
                path = "/accounts/{account}", locks = locks, transactional, crate = $zklock,
                once(
                    name = "side_by_side::once::old::_::template",
                    key = "{account} {key}", same = "{cents}", scope = "/accounts/{}"
                )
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
                path = "/orders/{order}", locks = locks, transactional, crate = $zklock,
                once(name = "side_by_side::once::old::_::no_key", scope = path)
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
                crate = $zklock,
                once(
                    name = "side_by_side::once::old::_::path_expression",
                    key = "{key}", skip(tenant), scope = path
                )
            )]
            async fn path_expression(
                locks: &Locks,
                tenant: u32,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            // In the dump of 0.1.12, this function did not lock the last path yet.
            #[zk_lock(
                path = ["/payers/{from}", "/payees/{to}", "/fees"], locks = locks, transactional,
                crate = $zklock,
                once(
                    name = "side_by_side::once::old::_::list",
                    key = "{from} {key}", skip(to), scope = "/payees/{}//payers/{}"
                )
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
                path = ["/items/{item}" for item in items], locks = locks, transactional, crate = $zklock,
                once(name = "side_by_side::once::old::_::long_list", skip(items), scope = path)
            )]
            async fn long_list(
                locks: &Locks,
                items: &[String],
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/long", locks = locks, transactional, crate = $zklock,
                once(
                    name = "side_by_side::once::old::_::long_key",
                    key = "{key}", same = "{text}", scope = "/long"
                )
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
                path = "/named", locks = locks, transactional, crate = $zklock,
                once(name = "shop::refund", key = "{key}", keep = "36500d", scope = "/named")
            )]
            async fn named(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }

            #[zk_lock(
                path = "/json", locks = locks, transactional, crate = $zklock,
                once(
                    name = "side_by_side::once::old::_::same_as_json",
                    key = "{key}", same = "{order} {coupon} {note}", scope = "/json"
                )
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
                path = "/cards", locks = locks, transactional(commit_if = is_final), crate = $zklock,
                once(name = "side_by_side::once::old::_::committed_error", key = "{key}", scope = "/cards")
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
                path = "/responses", locks = locks, transactional, crate = $zklock,
                once(name = "side_by_side::once::old::_::response", key = "{key}", scope = "/responses")
            )]
            async fn response(
                locks: &Locks,
                key: &str,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<(StatusCode, Json<Receipt>), Refused> {
                Ok((StatusCode::CREATED, Json(Receipt { effect: add_effect(tx).await? })))
            }

            #[zk_lock(
                path = "/unscoped", locks = locks, transactional, crate = $zklock,
                once(name = "unscoped", key = "{key}", same = "{cents}")
            )]
            async fn unscoped(
                locks: &Locks,
                key: &str,
                cents: i64,
                #[tx] tx: &mut sqlx::$connection,
            ) -> Result<i64, Refused> {
                add_effect(tx).await
            }
        };
    };
}

functions!(old_zklock, old::OnPostgres, PgConnection);
functions!(old_zklock, old::OnMariaDb, MySqlConnection);
functions!(old_zklock, old::OnSqlite, SqliteConnection);
functions!(zklock, new::OnPostgres, PgConnection);
functions!(zklock, new::OnMariaDb, MySqlConnection);
functions!(zklock, new::OnSqlite, SqliteConnection);
