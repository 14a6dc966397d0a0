//! One list of tests that runs on every store. It ensures that code tested with `Locks::memory()`
//! behaves the same on a real server.

mod at_least;
mod cancellation;
mod closing;
#[cfg(feature = "_all-tests")]
mod database;
mod fairness;
mod granting;
#[cfg(feature = "_all-tests")]
mod herd;
mod inspection;
mod jobs;
mod keys;
mod kinds;
mod leading;
mod limits;
#[cfg(feature = "mysql")]
mod on_mariadb;
#[cfg(feature = "redis")]
mod on_redis;
mod order;
mod overrun;
mod reentrancy;
mod release;
mod several;
mod shared_transactions;
#[cfg(feature = "sqlite")]
mod sqlite_file;
mod tokens;

use std::pin::Pin;

use zklock_fixtures::{Outcome, World};

type Boxed<T> = Pin<Box<dyn Future<Output = Outcome<T>>>>;
type Case = fn(World) -> Boxed<()>;

/// Runs `case` on a runtime with two workers, so that a test can block one of them. `#[tokio::test]`
/// would compile another future for each case on each store.
fn run(world: Boxed<World>, case: Case) -> Outcome {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async { case(world.await?).await })
}

/// Lists the tests for one store. Each is a function that takes a `World`.
macro_rules! cases {
    ($world:ident) => {
        cases! { $world
            granting {
                g03_a_free_lock_is_granted
                g03_a_held_lock_returns_busy_when_the_wait_expires
                g03_a_try_on_a_held_lock_returns_none_and_leaves_no_entry
                g03_a_waiter_gets_the_lock_after_a_release
                g13_the_wait_is_bounded_for_every_waiter
                different_paths_do_not_wait_for_each_other
                g01_a_fair_lock_has_one_holder_at_a_time
                g01_an_unfair_lock_has_one_holder_at_a_time
            }
            order {
                g09_first_come_first_served_across_handles
                g09_cancelled_waiters_do_not_block_the_queue
                g09_waiters_that_timed_out_do_not_block_the_queue
                g09_waiters_of_a_closed_handle_do_not_block_the_queue
                g09_a_late_try_does_not_overtake
            }
            release {
                g05_the_lock_is_free_as_soon_as_release_returns
                g05_dropping_a_guard_releases_the_lock
                g05_a_body_that_succeeds_releases_the_lock
                g05_a_body_that_fails_releases_the_lock
                g05_an_early_return_releases_the_lock
                g05_a_panic_releases_the_lock
                g05_dropping_the_future_releases_the_lock
                g05_a_runtime_shutdown_releases_the_lock
                g05_a_guard_is_released_on_a_thread_without_a_runtime
                g05_dropping_an_expired_guard_does_not_affect_the_next_holder
                g05_releasing_an_expired_guard_does_not_affect_the_next_holder
            }
            overrun {
                g06_an_awaiting_body_is_stopped_before_the_next_grant
                g06_a_limit_of_zero_is_refused
                g06_the_lock_of_a_blocking_body_is_released_by_force
                g06_a_forgotten_child_task_does_not_keep_the_lock
                g06_an_idle_guard_loses_its_lock_at_the_limit
                g06_the_hold_limit_applies_to_every_lock_kind
                g06_the_hold_limit_never_expires_early
                g06_the_limit_runs_from_the_grant_not_from_the_call
                g06_a_lock_without_a_hold_limit_does_not_expire
                g06_an_overrun_ends_only_its_own_hold
                g06_a_body_that_finishes_after_its_limit_reports_an_overrun
                g06_a_panicking_waker_does_not_stop_the_reaper
            }
            reentrancy {
                g10_a_call_chain_reenters_its_own_lock
                g10_a_lock_is_reentered_from_inside_another_lock
                g10_a_future_belongs_to_the_call_chain_that_polls_it
                g10_a_future_that_moves_to_another_task_cannot_reenter
                g10_a_future_that_moves_twice_reenters_only_its_own_lock
                g10_a_wait_that_moves_to_another_task_is_not_a_deadlock
                g10_a_wait_that_moves_into_a_call_chain_can_be_a_deadlock
                g10_a_reentrant_body_stops_when_the_outer_lock_is_released
                g10_releasing_an_inner_guard_keeps_the_outer_lock
                g10_an_inner_guard_does_not_outlive_the_outer
                g10_a_reentrant_lock_has_the_earlier_of_both_deadlines
                g10_an_inner_overrun_keeps_the_outer_lock
                g10_another_task_cannot_reenter_the_lock
                g10_branches_of_a_join_wait_for_each_other
                g10_a_deadlock_of_two_tasks_is_detected
                g10_a_deadlock_of_three_tasks_is_detected
                g10_one_call_survives_a_deadlock_of_two_processes
                g10_one_call_survives_a_deadlock_of_four_processes
                g10_a_try_never_deadlocks
                g10_reentering_with_another_fairness_is_refused
            }
            keys {
                g11_the_store_accepts_exactly_the_valid_paths
                g11_different_paths_are_different_locks
                g11_a_path_below_a_held_path_is_a_separate_lock
                g11_a_path_above_a_held_path_is_a_separate_lock
                a_lock_below_an_unfair_lock_is_separate_or_refused
                an_unfair_lock_above_a_held_path_is_separate_or_refused
            }
            fairness {
                unfair_locks_exclude_and_hand_over
                every_unfair_waiter_eventually_gets_the_lock
                an_unfair_holder_that_reacquires_at_once_does_not_starve_others
                unfair_waiters_may_be_cancelled
                an_unfair_try_does_not_queue_behind_local_waiters
                fair_and_unfair_locks_never_hold_one_path_together
                a_path_may_change_its_kind_when_it_is_free
            }
            kinds {
                g01_only_readers_or_only_permit_holders_share_a_path
                g09_a_writer_waits_for_earlier_readers_only
                g09_readers_are_granted_when_the_writer_ahead_is_cancelled
                a_downgraded_writer_stays_ahead_of_the_next_writer
                g01_an_inner_call_cannot_downgrade_the_lock_of_an_outer_writer
                g10_a_writer_may_read_and_a_reader_cannot_upgrade
                g09_any_released_permit_goes_to_the_first_waiter
                g01_a_long_queue_gets_exactly_the_configured_permits
                permit_counts_must_match_unless_one_is_stored
                g01_contending_locks_of_all_kinds_exclude_each_other
                g15_unsupported_options_are_refused
            }
            closing {
                closing_stops_bodies_and_waiters
                closing_ends_holders_and_waiters_of_every_kind
                closing_frees_the_locks_before_it_times_out
                closing_is_idempotent_and_may_run_concurrently
                closing_may_be_cancelled_and_called_again
                closing_waits_for_a_blocking_body_only_for_the_grace_period
                a_closed_handle_grants_nothing
                closing_does_not_hang_while_holds_are_extended
            }
            limits {
                extending_moves_the_limit_later
                extending_moves_the_limit_earlier
                extending_an_ended_hold_is_refused
                extending_sets_a_limit_where_there_was_none
                g10_extending_an_inner_lock_past_the_outer_limit_is_refused
                g06_extending_at_the_limit_either_succeeds_or_loses_the_lock
                lost_returns_the_reason
                the_remaining_time_decreases
            }
            at_least {
                the_lock_stays_taken_however_the_body_ends
                waiters_get_the_lock_one_period_apart
                a_shared_lock_keeps_only_its_share
                g10_reentered_paths_get_no_period
                a_list_that_is_not_granted_gets_no_period
                closing_or_dropping_the_handle_ends_the_period
                a_shutdown_waits_for_bodies_but_not_for_periods
                breaking_the_lock_ends_the_period
                many_paths_stay_taken_together
            }
            jobs {
                one_of_many_calls_runs_the_body
                the_job_runs_again_in_the_next_period
                every_kind_of_failure_uses_up_an_attempt
                a_standby_takes_over_from_an_interrupted_run
                a_shutdown_ends_standbys_and_lets_the_run_finish
                a_late_outcome_is_stored_unless_another_run_has_started
                g11_each_path_has_a_record_that_is_not_a_lock
            }
            inspection {
                a_snapshot_lists_holders_and_waiters
                a_snapshot_drops_a_hold_that_has_overrun
                inspect_shows_the_queue_of_all_handles
                g08_released_locks_leave_nothing_in_the_store
            }
            several {
                a_list_holds_each_path_once_in_sorted_order
                a_list_acquires_all_paths_or_none
                g06_the_limit_of_a_list_runs_from_the_last_grant
                g10_overlapping_lists_never_deadlock
                g10_a_waiting_list_holds_no_later_path
                g10_overlapping_long_lists_never_deadlock
                g10_a_deadlock_between_a_list_and_single_locks_is_detected
                g10_a_deadlock_with_a_long_list_is_detected
                g10_the_paths_of_a_list_can_be_reentered
                a_list_may_contain_a_path_and_its_child
                a_list_may_contain_hundreds_of_paths
                extending_a_list_extends_all_of_its_paths
                g08_a_list_dropped_at_any_poll_leaves_nothing
                closing_ends_holders_and_waiters_of_lists
            }
            leading {
                the_next_candidate_takes_over_when_the_leader_closes
                a_leader_that_resigns_rejoins_the_back_of_the_queue
                a_leader_that_fails_lets_others_lead
                the_next_term_waits_for_the_tasks_of_the_previous_term
                lead_returns_at_once_for_an_invalid_path_or_a_closed_handle
            }
            tokens {
                g02_tokens_grow_with_every_grant
                g02_tokens_grow_across_kinds_and_force_releases
                tokens_have_the_same_order_as_values_bytes_and_text
            }
            cancellation {
                g08_a_wait_dropped_at_any_poll_leaves_nothing
                g08_an_acquire_dropped_at_any_poll_leaves_nothing
                g08_every_kind_dropped_at_any_poll_leaves_nothing
                g08_a_release_dropped_at_any_poll_still_releases
                g05_a_race_of_cancellation_and_a_fair_grant_has_one_outcome
                g05_a_race_of_cancellation_and_an_unfair_grant_has_one_outcome
                g05_a_race_of_release_and_limit_has_one_outcome
                g05_many_releases_race_their_limits
            }
        }
    };
    ($world:ident $($concept:ident { $($case:ident)+ })+) => {
        mod $world {
            fn run(case: crate::Case) -> crate::Outcome {
                crate::run(Box::pin(crate::World::$world()), case)
            }

            $(mod $concept {
                $(#[test]
                fn $case() -> crate::Outcome {
                    super::run(|world| Box::pin(crate::$concept::$case(world)))
                })+
            })+
        }
    };
}

cases!(memory);
#[cfg(feature = "mysql")]
cases!(mariadb);
#[cfg(feature = "_all-tests")]
cases!(postgres);
#[cfg(feature = "redis")]
cases!(redis);
#[cfg(feature = "sqlite")]
cases!(sqlite);
#[cfg(feature = "_all-tests")]
cases!(zookeeper);

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    Ok(zklock_testkit::MySql::repeat("mariadb::", &["g01_the_defaults_of_a_server_do_not_matter"]).await?)
}
