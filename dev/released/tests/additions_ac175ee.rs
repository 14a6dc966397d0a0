//! Runs the released tests of the API that ac175ee added, which is `once_per` and
//! `may_have_committed`. The example `scheduled_job` is only compiled. 851b765 has only added to the
//! tests of a job's times, so those run in that release's version.

#[path = "../../../target/released/ac175ee/tests/attribute/once_per.rs"]
mod job_shapes;
#[path = "../../../target/released/ac175ee/tests/conformance/jobs.rs"]
mod jobs;
#[path = "../../../target/released/ac175ee/tests/transactions/retry_loop/mod.rs"]
mod retry_loop;
#[path = "../../../target/released/ac175ee/examples/scheduled_job.rs"]
#[allow(dead_code, reason = "the example is only compiled")]
mod scheduled_job;

#[macro_use]
mod conformance;

on_zookeeper! {
    jobs:
    one_of_many_calls_runs_the_body
    the_job_runs_again_in_the_next_period
    every_kind_of_failure_uses_up_an_attempt
    a_standby_takes_over_from_an_interrupted_run
    a_shutdown_ends_standbys_and_lets_the_run_finish
    a_late_outcome_is_stored_unless_another_run_has_started
    g11_each_path_has_a_record_that_is_not_a_lock
}
