//! Verifies that a contestant has done all of its work, so that it cannot win by skipping some.

use anyhow::ensure;

use super::{
    instance::Instance,
    workload::{Load, Style},
};
use crate::measure::Contestant;

/// Each of these queries returns numbers whose sum grows by one with each record that a baseline writes.
pub(super) const REQUESTS: &str = "SELECT count(*) FROM requests";
pub(super) const FENCED_COMMITS: &str = "SELECT commits FROM fences";
pub(super) const JOB_RUNS: &str = "SELECT count(*) FROM job_runs";

/// The sum of the accounts and the numbers of records before a run.
pub(super) struct Snapshot {
    total: i64,
    records: Vec<(&'static str, i64)>,
}

impl Snapshot {
    /// `queries` count the records that each payment of the run must write.
    pub(super) async fn take(instance: &impl Instance, queries: &[&'static str]) -> anyhow::Result<Self> {
        let mut records = Vec::new();
        for &query in queries {
            records.push((query, instance.sum(query).await?));
        }
        Ok(Self { total: instance.total().await?, records })
    }

    /// Fails unless each of the `deposits` since the snapshot has added one cent and one record of each kind.
    pub(super) async fn check(
        self,
        instance: &impl Instance,
        deposits: usize,
        contestant: Contestant,
    ) -> anyhow::Result<()> {
        for (query, before) in self.records {
            let growth = instance.sum(query).await? - before;
            ensure!(
                growth == i64::try_from(deposits)?,
                "{contestant:?} wrote {growth} records instead of {deposits}, according to `{query}`"
            );
        }
        check_total(instance, self.total, deposits, contestant).await
    }
}

/// Fails if an update was lost, so that a lock which does not exclude cannot win.
pub(super) async fn check_total(
    instance: &impl Instance,
    before: i64,
    deposits: usize,
    contestant: Contestant,
) -> anyhow::Result<()> {
    let growth = instance.total().await? - before;
    ensure!(growth == i64::try_from(deposits)?, "{contestant:?} added {growth} cents instead of {deposits}");
    Ok(())
}

/// Fails if a contestant that should recognize a repeated call pays twice.
pub(super) async fn check_repeat(
    instance: &impl Instance,
    load: Load,
    contestant: Contestant,
) -> anyhow::Result<()> {
    if !matches!(load.style, Style::Idempotent | Style::Job) {
        return Ok(());
    }

    let before = instance.total().await?;
    let payment = load.payment(0, 0);
    for _ in 0..2 {
        instance.clone().pay(contestant, payment).await?;
    }
    check_total(instance, before, 1, contestant).await
}
