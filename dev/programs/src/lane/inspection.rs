//! Waits until a round's background work has ended, and checks its connections, its locks and its data.

use std::iter::from_fn;

use anyhow::{Context, Result, bail, ensure};
use tokio::time::timeout;

use super::{Lane, eventually};
use crate::checks::{Rule, Violation, check};
use crate::database::Pool;
use crate::history::Facts;
use crate::interpreter::Stage;
use crate::language::{Kind, PERMITS, READ_WRITE, SEMAPHORES, UNFAIR};
use crate::setups::{Dialect, Setup};

/// Returns the rules that the round has broken. `Err` means that the lane is of no use for another round.
pub(super) async fn inspect(lane: &Lane, stage: &Stage) -> Result<Vec<Violation>, Violation> {
    let broken = |rule: Rule| move |error: anyhow::Error| rule.because(format!("{error:#}"));

    for proxy in lane.instances.iter().filter_map(|instance| instance.proxy.as_ref()) {
        // This discards the cuts that have not happened. It cannot fail, because no proxy refuses connections.
        let _ = proxy.heal();
    }

    let mut found = Vec::new();
    let distinct = if stage.setup.has_locks_in_memory() { 1 } else { 2 };
    for instance in &lane.instances[..distinct] {
        found.extend(check_connections(lane, &instance.pool).await.map_err(broken(Rule::UncleanConnection))?);
    }
    check_paths(lane, stage).await?;

    let facts =
        eventually(lane.patience, async || take_facts(stage).await).await.map_err(broken(Rule::Hang))?;
    found.extend(check_data(lane, stage, facts).await);
    Ok(found)
}

/// `after_commit` work runs in the background, so it counts as missing only once the patience has run out.
async fn check_data(lane: &Lane, stage: &Stage, mut facts: Facts) -> Vec<Violation> {
    let mut found = Vec::new();
    let _ = eventually(lane.patience, async || {
        facts.work = stage.finished_work();
        found = check(&stage.history.borrow(), &facts);
        ensure!(found.iter().all(|violation| violation.rule != Rule::MissingWork));
        Ok(())
    })
    .await;
    found
}

/// Checks that every connection returns to the pool, with no transaction, lock or changed setting.
pub(super) async fn check_connections(lane: &Lane, pool: &Pool) -> Result<Vec<Violation>> {
    let is_idle = async || pool.is_idle().then_some(()).context("a connection has not returned to its pool");
    eventually(lane.patience, is_idle).await?;

    let mut found = Vec::new();
    let connections: Vec<_> = from_fn(|| pool.try_acquire()).collect();
    for mut pooled in connections {
        let mut connection = pooled.connection();
        let reply = timeout(lane.patience, connection.script(state_query(lane.servers.setup))).await;

        let problem = match reply.context("a pooled connection does not reply")? {
            Ok(_) if connection.is_in_transaction() => {
                Some("a transaction that sqlx counts as open".to_owned())
            }
            Ok(current) if current == lane.clean_state => continue,
            Ok(current) => describe_changes(&current.concat(), &lane.clean_state.concat()),
            Err(error) if lane.servers.setup.dialect() == Dialect::Sqlite => Some(error.to_string()),
            // The proxy or zklock has ended this connection, which the pool would notice too.
            Err(_) => None,
        };
        found
            .extend(problem.map(|problem| {
                Rule::UncleanConnection.because(format!("a pooled connection has {problem}"))
            }));
        pooled.close_on_drop();
    }
    Ok(found)
}

/// Lists the words of the form `name=value` in which `state` differs from `clean`.
fn describe_changes(current: &str, clean: &str) -> Option<String> {
    let is_accepted = |word: &str| clean.split(' ').any(|other| other == word);
    let changed: Vec<_> = current.split(' ').filter(|word| !is_accepted(word)).collect();
    (current.is_empty() || !changed.is_empty()).then(|| format!("the state {changed:?}"))
}

/// Returns a query for the state that no call may leave changed on a connection.
pub(super) fn state_query(setup: &Setup) -> &'static str {
    match setup.dialect() {
        Dialect::Postgres => include_str!("../../../testkit/src/torture/unwell/postgres_state.sql"),
        Dialect::MySql => include_str!("../../../testkit/src/torture/unwell/mysql_state.sql"),
        // BEGIN fails inside a transaction.
        Dialect::Sqlite => {
            "BEGIN; ROLLBACK; SELECT 'busy_timeout=' || timeout || ' query_only=' || query_only \
            FROM pragma_busy_timeout, pragma_query_only"
        }
    }
}

/// Proves that the round's paths are free, by taking each one for a moment.
pub(super) async fn check_paths(lane: &Lane, stage: &Stage) -> Result<(), Violation> {
    let locked = eventually(lane.patience, async || lock_all_paths(stage).await).await;
    locked.map_err(|error| Rule::LeftoverLock.because(error.to_string()))
}

async fn lock_all_paths(stage: &Stage) -> Result<()> {
    let accounts = stage.requested.borrow().clone();
    let mut mutexes = Vec::new();
    let mut wanted = Vec::new();
    for account in accounts {
        if READ_WRITE.contains(&account) {
            wanted.push((Kind::Write, vec![account]));
        } else if SEMAPHORES.contains(&account) {
            wanted.extend((0..PERMITS).map(|_| (Kind::Permit, vec![account])));
        } else if UNFAIR.contains(&account) {
            wanted.push((Kind::Unfair, vec![account]));
        } else {
            mutexes.push(account);
        }
    }
    if !mutexes.is_empty() {
        wanted.push((Kind::Mutex, mutexes));
    }

    let mut guards = Vec::new();
    for (kind, accounts) in wanted {
        guards.push(stage.lock(&stage.instances[0].locks, kind, &accounts).acquire().await?);
    }
    for guard in guards {
        guard.release().await?;
    }
    Ok(())
}

/// Reads the round's data, and resets the balances.
///
/// The server may still be working on the COMMIT of a connection that has been closed. The script therefore
/// begins by waiting for every transaction that has written to the ledger.
async fn take_facts(stage: &Stage) -> Result<Facts> {
    let (begin, locking) = match stage.setup.dialect() {
        Dialect::Postgres => {
            ("BEGIN ISOLATION LEVEL READ COMMITTED; LOCK TABLE ledger IN EXCLUSIVE MODE", "")
        }
        Dialect::MySql => ("BEGIN", "FOR UPDATE"),
        Dialect::Sqlite => ("BEGIN IMMEDIATE", ""),
    };
    let line = |name: &str, first: &str, second: &str| match stage.setup.dialect() {
        Dialect::Sqlite => format!("'{name} ' || {first} || ' ' || {second}"),
        Dialect::Postgres | Dialect::MySql => format!("concat_ws(' ', '{name}', {first}, {second})"),
    };
    let row = line("row", "tag", "account");
    let balance = line("balance", "id", "balance");
    let round = stage.number;

    let script = format!(
        "{begin};
        SELECT {row} FROM ledger WHERE round = {round} {locking};
        SELECT {balance} FROM accounts WHERE balance <> 0 {locking};
        SELECT {row} FROM notes WHERE round = {round};
        UPDATE accounts SET balance = 0 WHERE balance <> 0;
        COMMIT"
    );
    let mut facts = Facts::default();
    for line in stage.admin.script(&script).await? {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["row", tag, account] => facts.rows.push((tag.parse()?, account.parse().ok())),
            ["balance", account, balance] => drop(facts.balances.insert(account.parse()?, balance.parse()?)),
            _ => bail!("the database has returned {line:?}"),
        }
    }
    Ok(facts)
}
