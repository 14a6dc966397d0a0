//! The cases that run on every library.

use std::time::Duration;

use tokio::sync::Notify;
use zklock::{Error, Locks, SqlTransaction as _, zk_lock};
use zklock_fixtures::libraries::Tx;
use zklock_testkit::{PgBouncer, Request, Signal, wait_until};

use crate::{
    process::Holder,
    world::{LONG, World, lock, try_lock},
};

#[zk_lock(path = "/a", locks = locks, until_commit = tx)]
async fn increment(locks: &Locks, tx: &mut Tx) -> Result<i64, Error> {
    Ok(tx.increment().await)
}

enum End<'a> {
    Succeed,
    Fail,
    Hang(&'a Notify),
}

#[zk_lock(
    path = "/accounts/{id}",
    locks = locks,
    until_commit = tx,
    once(name = "pay", key = "{key}", skip(id, end))
)]
async fn pay(locks: &Locks, tx: &mut Tx, id: u32, key: &str, end: End<'_>) -> Result<i64, Error> {
    let count = tx.increment().await;
    match end {
        End::Succeed => Ok(count),
        End::Fail => {
            tx.query_text("SELECT 1 / 0", &[]).await.map(|_| 0).map_err(|_| Error::for_test("closed"))
        }
        End::Hang(started) => {
            started.notify_one();
            std::future::pending().await
        }
    }
}

pub(crate) async fn g01_a_counter_under_contention_loses_no_update(world: World) {
    contend(&world, &world.url).await;
}

pub(crate) async fn contend(world: &World, url: &str) {
    let mut tasks = tokio::task::JoinSet::new();
    // All clients connect first. diesel-async prepares statements outside a transaction when it connects,
    // which a busy PgBouncer would spread over several backends.
    let mut clients = Vec::new();
    for locks in [&world.ours, &world.theirs, &world.ours, &world.theirs] {
        clients.push((locks.clone(), world.library.begin(url).await));
    }
    for (locks, mut tx) in clients {
        tasks.spawn(async move {
            let mut tokens = Vec::new();
            for _ in 0..5 {
                tokens.push((lock(&locks, "/a", &mut tx).await, tx.increment().await));
                tx.commit().await;
                increment(&locks, &mut tx).await.unwrap();
                tx.commit().await;
            }
            tokens
        });
    }
    let mut tokens = tasks.join_all().await.concat();
    tokens.sort();
    assert!(tokens.is_sorted_by(|one, next| one.0 < next.0 && one.1 < next.1), "{tokens:?}");
    assert_eq!(world.begin().await.count().await, 40);
}

pub(crate) async fn g08_a_request_dropped_while_waiting_leaves_nothing_behind(world: World) {
    let (mut holder, mut waiter) = (world.begin().await, world.begin().await);
    lock(&world.ours, "/a", &mut holder).await;
    world.queued("/a", 0).await;
    tokio::select! {
        _ = lock(&world.theirs, "/a", &mut waiter) => panic!("the path has two holders"),
        () = world.queued("/a", 1) => {}
    }
    world.queued("/a", 0).await;
    assert_eq!(waiter.count().await, 0);
    holder.commit().await;
    lock(&world.ours, "/a", &mut holder).await;
}

pub(crate) async fn g04_a_request_dropped_during_commit_keeps_its_lock_until_then(world: World) {
    let ((proxy, mut first), mut second) = (world.begin_behind_proxy().await, world.begin().await);
    increment(&world.ours, &mut first).await.unwrap();
    let commit = proxy.hold_request(Request::Commit, 1);
    tokio::select! {
        () = first.commit() => panic!("the proxy let COMMIT pass"),
        fired = commit.fired() => fired.unwrap(),
    }
    world.queued("/a", 0).await;
    assert_eq!(try_lock(world.theirs.mutex("/a"), &mut second).await, None);
    commit.release();
    assert_eq!(increment(&world.theirs, &mut second).await.unwrap(), 2);
}

pub(crate) async fn g08_a_killed_holder_is_freed(world: World) {
    let (killed, mut next) = (Holder::start(&world, LONG), world.begin().await);
    world.queued("/a", 0).await;
    assert_eq!(try_lock(world.theirs.mutex("/a"), &mut next).await, None);
    killed.signal(Signal::Kill);
    assert_eq!(increment(&world.theirs, &mut next).await.unwrap(), 1);
}

pub(crate) async fn g06_a_paused_holder_is_freed_and_cannot_commit(world: World) {
    let paused = Holder::start(&world, Duration::from_secs(2));
    world.queued("/a", 0).await;
    paused.signal(Signal::Stop);
    assert_eq!(increment(&world.theirs, &mut world.begin().await).await.unwrap(), 1);
    paused.signal(Signal::Continue);
    paused.fails_to_commit();
}

pub(crate) async fn g13_a_busy_lock_names_its_holder_and_leaves_the_transaction_unchanged(world: World) {
    const STATE: &str = "SELECT string_agg(setting, ' ') || (SELECT count(*) FROM pg_locks WHERE pid = \
        pg_backend_pid() AND locktype = 'advisory') FROM pg_settings WHERE name ~ 'timeout|application|scan'";
    const PATH: &str = "/b/it's \"ü\" \\,$1";
    let (mut holder, mut other) = (world.begin().await, world.begin().await);
    try_lock(world.ours.mutex(PATH).function("pay"), &mut holder).await.unwrap();
    other.increment().await;
    let before = other.value(STATE).await;
    assert_eq!(try_lock(world.theirs.all(["/a", PATH]), &mut other).await, None);
    let busy = loop {
        match world.theirs.mutex(PATH).wait(Duration::from_millis(150)).until_commit(&mut other).await {
            Err(Error::Unavailable { .. }) => {}
            result => break result.unwrap_err(),
        }
    };
    assert!(matches!(&busy, Error::Busy { holder: Some(name), .. } if name == "ours in pay"), "{busy}");
    assert_eq!(other.value(STATE).await, before);
    lock(&world.ours, "/a", &mut holder).await;
    other.commit().await;
    assert_eq!(holder.count().await, 1);
    assert!(holder.value("SELECT path FROM zklock_fence WHERE path LIKE '%/b/%'").await.ends_with(PATH));
}

pub(crate) async fn g10_a_transaction_locks_a_path_twice_despite_a_waiter(world: World) {
    let (mut holder, mut waiter) = (world.begin().await, world.begin().await);
    let token = lock(&world.ours, "/a", &mut holder).await;
    world.queued("/a", 0).await;
    let (count, ()) = tokio::join!(increment(&world.theirs, &mut waiter), async {
        world.queued("/a", 1).await;
        assert_eq!(try_lock(world.ours.mutex("/a"), &mut holder).await, Some(token));
        assert_eq!(world.ours.all(["/b", "/a"]).until_commit(&mut holder).await.unwrap(), token);
        increment(&world.ours, &mut holder).await.unwrap();
        holder.commit().await;
    });
    assert_eq!(count.unwrap(), 2);
}

pub(crate) async fn g10_one_of_two_transactions_with_opposite_orders_gets_deadlock(world: World) {
    let (mut sorted, mut reversed) = (world.begin().await, world.begin().await);
    lock(&world.ours, "/a", &mut sorted).await;
    lock(&world.theirs, "/b", &mut reversed).await;

    let sides = [(&world.ours, "/b", sorted), (&world.theirs, "/a", reversed)];
    let [one, other] = sides.map(async |(locks, path, mut tx)| {
        let result = locks.mutex(path).until_commit(&mut tx).await;
        tx.run("ROLLBACK").await;
        result
    });
    let results = tokio::join!(one, other);
    assert!(
        matches!(&results, (Ok(_), Err(error)) | (Err(error), Ok(_)) if error.kind() == "deadlock"),
        "{results:?}"
    );
}

pub(crate) async fn g13_a_further_wait_ends_before_the_server_ends_the_transaction(world: World) {
    let (mut holder, mut waiter) = (world.begin().await, world.begin().await);
    lock(&world.ours, "/a", &mut holder).await;
    world.theirs.mutex("/b").timeout(Duration::from_secs(2)).until_commit(&mut waiter).await.unwrap();

    let error = world.theirs.mutex("/a").until_commit(&mut waiter).await.unwrap_err();
    assert_eq!(error.kind(), "busy", "{error}");
    waiter.run("ROLLBACK").await;
}

pub(crate) async fn a_rollback_to_a_savepoint_gives_the_lock_up(world: World) {
    let (mut first, mut second) = (world.begin().await, world.begin().await);
    lock(&world.ours, "/a", &mut first).await;
    first.run("SAVEPOINT step").await;
    world.ours.all(["/a", "/b"]).until_commit(&mut first).await.unwrap();
    first.run("ROLLBACK TO step").await;
    lock(&world.theirs, "/b", &mut second).await;
    assert_eq!(try_lock(world.ours.mutex("/b"), &mut first).await, None);
    assert_eq!(try_lock(world.theirs.mutex("/a"), &mut second).await, None);
}

pub(crate) async fn g02_a_transaction_above_read_committed_is_refused_and_stays_usable(world: World) {
    let (mut tx, mut holder) = (world.begin().await, world.begin().await);
    lock(&world.theirs, "/taken", &mut holder).await;

    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        tx.run("ROLLBACK").await;
        tx.run(&format!("BEGIN ISOLATION LEVEL {level}")).await;
        for path in ["/a", "/new", "/taken"] {
            let error = world.ours.mutex(path).until_commit(&mut tx).await.unwrap_err();
            assert_eq!(error.kind(), "config", "{error}");
            assert!(error.to_string().contains("above READ COMMITTED"), "{error}");
        }
        assert_eq!(tx.count().await, 0);
    }
}

pub(crate) async fn g14_one_key_on_two_paths_runs_once(world: World) {
    const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
        AND wait_event = 'transactionid'";
    let (mut first, mut second) = (world.begin().await, world.begin().await);
    pay(&world.ours, &mut first, 1, "creates the table", End::Succeed).await.unwrap();
    first.commit().await;
    assert_eq!(pay(&world.ours, &mut first, 1, "it's $1", End::Succeed).await.unwrap(), 2);
    let (repeat, ()) = tokio::join!(pay(&world.theirs, &mut second, 2, "it's $1", End::Succeed), async {
        wait_until(LONG, "the repeat waits", async || world.sql(BLOCKED).await == "1").await.unwrap();
        first.commit().await;
    });
    assert!(matches!(repeat, Err(Error::KeyReused { .. })), "{repeat:?}");
    assert_eq!(pay(&world.theirs, &mut second, 1, "it's $1", End::Succeed).await.unwrap(), 2);
    assert_eq!(second.count().await, 2);
}

pub(crate) async fn g14_a_failed_call_frees_its_key_and_a_dropped_one_is_reported(world: World) {
    let (mut tx, started) = (world.begin().await, Notify::new());
    assert!(matches!(pay(&world.ours, &mut tx, 1, "failed", End::Fail).await, Err(Error::Closed { .. })));
    assert_eq!(pay(&world.ours, &mut tx, 1, "failed", End::Succeed).await.unwrap(), 1);
    tokio::select! {
        result = pay(&world.ours, &mut tx, 1, "dropped", End::Hang(&started)) => panic!("{result:?}"),
        () = started.notified() => {}
    }
    tx.commit().await;
    let error = pay(&world.theirs, &mut tx, 1, "dropped", End::Succeed).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("did not finish"), "{error}");
    assert_eq!(tx.count().await, 2);
}

pub(crate) async fn calls_work_behind_pgbouncer(world: World) {
    let pooler = PgBouncer::start(world.server, 4).await.unwrap();
    let url =
        world.url.replace(&format!(":{}/", world.server.port().unwrap()), &format!(":{}/", pooler.port()));
    let url = format!("{url}{}statement-cache-capacity=0", if url.contains('?') { '&' } else { '?' });
    contend(&world, &url).await;
}
