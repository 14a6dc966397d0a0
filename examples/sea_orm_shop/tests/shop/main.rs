//! Tests the shop and `SeaOrmTx` on real databases.
#![allow(clippy::unwrap_used)]

mod joining;
mod payments;
mod savepoints;
mod setup;
mod snapshots;
mod spellings;
mod support;

/// Runs each listed case, which takes a `Shop`, on all three databases.
macro_rules! on_every_database {
    ($($module:ident::$case:ident),* $(,)?) => {
        on_every_database!(@on postgres: $($module::$case),*);
        on_every_database!(@on mariadb: $($module::$case),*);
        on_every_database!(@on sqlite: $($module::$case),*);
    };
    (@on $database:ident: $($module:ident::$case:ident),*) => {
        mod $database {$(
            #[tokio::test]
            async fn $case() {
                let (shop, _folder) = crate::support::$database().await;
                shop.locks.scope(Box::pin(crate::$module::$case(&shop))).await;
                shop.locks.close().await;
            }
        )*}
    };
}

on_every_database!(
    payments::ok_commits_and_err_rolls_back,
    payments::a_split_bill_is_charged_to_all_accounts_or_none,
    payments::g02_a_stale_token_is_fenced,
    payments::g06_an_overrun_is_rolled_back,
    payments::g14_a_repeated_payment_is_charged_once,
    savepoints::only_committed_savepoints_are_kept,
    savepoints::a_parent_is_refused_while_its_savepoint_is_open,
    savepoints::a_cancelled_savepoint_is_never_committed,
    savepoints::a_leaked_savepoint_fails_the_call,
    savepoints::g12_an_ended_transaction_is_reported,
    joining::sea_orm_and_sqlx_calls_join_each_other,
    joining::g04_a_lock_is_kept_until_the_outer_commit,
    spellings::g04_inner_locks_are_kept,
    spellings::g01_concurrent_calls_never_share_a_kept_lock,
    spellings::pool_accepts_the_types_of_sea_orm,
);
