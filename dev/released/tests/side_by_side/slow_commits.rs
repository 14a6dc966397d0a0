//! Old and new processes lock one path in transactions that commit much later.
//!
//! The old process joins its own transactions, during which the store considers the path free. Its other calls then queue
//! in a waiting room, which today's code does not know. No two transactions may overlap, and no process may starve.

use std::{cell::Cell, time::Duration};

use futures_util::future::try_join_all;
use tokio::{
    time::{sleep, timeout},
    try_join,
};
use zklock::Locks;

use crate::{
    ledger::{Form, PATH, Script, Version},
    support::{Outcome, SOON, chroot, mariadb, postgres, until},
};

/// How long a transaction stays open after its locked call. No version waits that long at its first attempt.
const WORK: Duration = Duration::from_millis(200);

/// All callers keep the path busy until each of the three processes has committed this often.
const COMMITS: i64 = 4;

#[tokio::test]
async fn g09_no_version_starves_on_postgres() -> Outcome {
    let database = postgres().await?;
    none_starves(&database, &database, Form::Joined).await
}

#[tokio::test]
async fn g09_no_version_starves_on_mariadb() -> Outcome {
    let database = mariadb().await?;
    none_starves(&database, &database, Form::InnerJoined).await
}

#[tokio::test]
async fn g09_no_version_starves_on_zookeeper() -> Outcome {
    none_starves(&chroot().await?.url(), &postgres().await?, Form::InnerJoined).await
}

/// Lets one old and two new processes compete. The new ones make `transactional` calls, and calls of the form `joined`.
async fn none_starves(locks: &str, database: &str, joined: Form) -> Outcome {
    let processes = [
        Version::Old.start(locks, database).await?,
        Version::New.start(locks, database).await?,
        Version::New.start(locks, database).await?,
    ];
    // The old version creates the tables and the fence row.
    processes[0].deposit(Form::Transactional, Script::default()).await?;

    let commits = [const { Cell::new(0) }; 3];
    let keep_calling = async |(process, form): (usize, Form)| {
        while commits.iter().any(|commits| commits.get() < COMMITS) {
            let script = Script { under_lock: Box::pin(sleep(WORK)), ..Script::default() };
            processes[process].deposit(form, script).await?;
            commits[process].update(|commits| commits + 1);
        }
        Outcome::Ok(())
    };

    let old_callers = [(0, Form::Joined), (0, Form::Joined), (0, Form::UntilCommit)];
    let new_callers = [(1, joined), (1, Form::Transactional), (2, joined), (2, Form::Transactional)];
    let old_calls = try_join_all(old_callers.map(&keep_calling));
    let new_calls = async {
        until_the_room_is_listed(locks).await?;
        try_join_all(new_callers.map(&keep_calling)).await
    };
    let finished = timeout(SOON, async { try_join!(old_calls, new_calls) }).await;
    finished.map_err(|_| format!("a process starves; the processes have committed {commits:?}"))??;

    assert_eq!(processes[0].balance().await?, 1 + commits.iter().map(Cell::get).sum::<i64>());
    Ok(())
}

/// Waits until today's listing shows the old version's waiting room, which it takes for an ordinary lock.
async fn until_the_room_is_listed(locks: &str) -> Outcome {
    let admin = Locks::builder(locks).admin()?;
    let room = format!("{PATH} (waiting)");
    let is_listed = async || {
        let page = admin.list("/", None, 10).await.expect("the locks can be listed");
        page.locks.iter().any(|lock| lock.path == room)
    };
    until("the waiting room", is_listed).await
}
