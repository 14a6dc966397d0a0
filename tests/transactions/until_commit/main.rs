//! Tests of `until_commit`. One suite runs on every supported library, in a transaction that the
//! application has begun on the PostgreSQL database that stores the locks.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod attribute;
mod concurrent;
mod hidden_commit;
mod joined;
mod limits;
#[path = "../../../examples/recipes/sql_transaction.rs"]
mod own_type;
mod process;
mod reentry;
mod refusals;
mod results;
mod setups;
mod shared_lookup;
mod suite;
mod takeover;
mod world;

macro_rules! suite {
    (@cases $library:ident, $($case:ident)*) => {$(
        #[tokio::test]
        async fn $case() {
            let world = crate::world::World::new(zklock_fixtures::libraries::Library::$library);
            crate::suite::$case(world.await).await;
        }
    )*};
    ($($module:ident: $library:ident),*) => {$(
        mod $module {
            suite!(@cases $library,
                g01_a_counter_under_contention_loses_no_update
                g08_a_request_dropped_while_waiting_leaves_nothing_behind
                g04_a_request_dropped_during_commit_keeps_its_lock_until_then
                g08_a_killed_holder_is_freed
                g06_a_paused_holder_is_freed_and_cannot_commit
                g13_a_busy_lock_names_its_holder_and_leaves_the_transaction_unchanged
                g10_a_transaction_locks_a_path_twice_despite_a_waiter
                g10_one_of_two_transactions_with_opposite_orders_gets_deadlock
                g13_a_further_wait_ends_before_the_server_ends_the_transaction
                a_rollback_to_a_savepoint_gives_the_lock_up
                g02_a_transaction_above_read_committed_is_refused_and_stays_usable
                g14_one_key_on_two_paths_runs_once
                g14_a_failed_call_frees_its_key_and_a_dropped_one_is_reported
                calls_work_behind_pgbouncer
            );
        }
    )*};
}

suite!(
    on_sqlx: Sqlx,
    on_old_sqlx: OldSqlx,
    on_diesel: Diesel,
    on_tokio_postgres: TokioPostgres,
    on_deadpool: Deadpool,
    on_sea_orm: SeaOrm
);
