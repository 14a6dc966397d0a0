//! The cases on PostgreSQL that do not depend on the library.

use std::sync::{Arc, Mutex};

use sqlx::{PgConnection, PgPool};
use zklock::{Error, Event, Locks, Observer, SqlError, SqlTransaction, zk_lock};
use zklock_fixtures::{
    Pause,
    libraries::{Library, Tx, client},
    pause, soon, until,
};

use crate::{
    own_type::UnitOfWork,
    suite::contend,
    world::{World, builder, lock, try_lock},
};

#[tokio::test]
async fn concurrent_first_calls_create_the_function() {
    let world = World::unused(Library::Diesel).await;
    contend(&world, &world.url).await;
}

#[tokio::test]
async fn first_calls_on_different_paths_neither_wait_nor_conflict() {
    let world = World::unused(Library::Diesel).await;
    let mut all = [world.begin().await, world.begin().await, world.begin().await];
    for number in 0..6 {
        try_lock(world.ours.mutex(format!("/{number}")), &mut all[number % 3]).await.unwrap();
    }
    for tx in &mut all {
        tx.commit().await;
    }
}

#[tokio::test]
async fn a_missing_function_is_reported_and_can_come_from_a_migration() {
    let world = World::unused(Library::Sqlx).await;
    let (locks, mut tx) = (builder(&world.url).migrate(false).connect().await.unwrap(), world.begin().await);
    let error = locks.mutex("/a").until_commit(&mut tx).await.unwrap_err();
    assert!(error.to_string().contains("until_commit_function_sql"), "{error}");
    tx.run(zklock::fence_table_sql::<sqlx::Postgres>()).await;
    tx.run(zklock::until_commit_function_sql()).await;
    tx.commit().await;
    lock(&locks, "/a", &mut tx).await;
}

#[tokio::test]
async fn a_dropped_function_fails_one_call_and_is_created_again() {
    let world = World::new(Library::Diesel).await;
    world.sql("DROP FUNCTION zklock_until_commit_v2").await;
    let error = world.ours.mutex("/a").until_commit(&mut world.begin().await).await.unwrap_err();
    assert!(error.to_string().contains("has just been dropped"), "{error}");
    lock(&world.ours, "/a", &mut world.begin().await).await;
}

#[tokio::test]
async fn g01_a_queued_lock_is_not_handed_to_a_plain_guard_before_the_commit() {
    let world = World::new(Library::Diesel).await;
    let (first, mut tx) = (world.theirs.mutex("/a").acquire().await.unwrap(), world.begin().await);
    let (_, plain) = tokio::join!(lock(&world.ours, "/a", &mut tx), async {
        world.queued("/a", 2).await;
        let plain = tokio::spawn(world.ours.mutex("/a").acquire());
        world.queued("/a", 3).await;
        drop(first);
        Some(plain)
    });
    let plain = plain.unwrap();
    world.queued("/a", 1).await;
    assert!(!plain.is_finished());
    tx.commit().await;
    drop(plain.await.unwrap().unwrap());
}

#[zk_lock(path = "/a", locks = locks, transactional)]
async fn increment(
    locks: &Locks,
    after_read: Option<Pause>,
    #[tx] tx: &mut PgConnection,
) -> anyhow::Result<()> {
    let count: i64 = sqlx::query_scalar("SELECT n FROM counter").fetch_one(&mut *tx).await?;
    if let Some(pause) = after_read {
        pause.here().await;
    }
    sqlx::query("UPDATE counter SET n = $1").bind(count + 1).execute(tx).await?;
    Ok(())
}

/// Returns when a call waits behind the holder of `/a`, either in the queue or inside PostgreSQL.
async fn until_a_call_waits(world: &World) {
    const BLOCKED: &str =
        "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    let is_waiting = async || {
        world.theirs.inspect("/a").await.is_ok_and(|entries| entries.len() > 1)
            || !world.sql(BLOCKED).await.is_empty()
    };
    until("a call to wait for the holder", is_waiting).await.unwrap();
}

#[tokio::test]
async fn g01_transactional_calls_and_until_commit_exclude_each_other() {
    let world = World::new(Library::Diesel).await;
    let locks = builder(&world.url).pool(PgPool::connect_lazy(&world.url).unwrap()).connect().await.unwrap();
    let mut tx = world.begin().await;

    // Neither holder writes the counter before the other call waits, so only the lock can block that call.
    lock(&world.ours, "/a", &mut tx).await;
    let (waiter, ()) = tokio::join!(increment(&locks, None), async {
        until_a_call_waits(&world).await;
        assert_eq!(tx.count().await, 0);
        tx.increment().await;
        tx.commit().await;
    });
    waiter.unwrap();

    let (after_read, mut holder) = pause();
    let (held, ()) = tokio::join!(increment(&locks, Some(after_read)), async {
        holder.reached().await.unwrap();
        tokio::join!(lock(&world.ours, "/a", &mut tx), async {
            until_a_call_waits(&world).await;
            holder.go_on();
        });
        assert_eq!(tx.count().await, 3);
        tx.increment().await;
        tx.commit().await;
    });
    held.unwrap();
    assert_eq!(tx.count().await, 4);
}

#[tokio::test]
async fn g02_a_fence_row_and_the_floor_row_reject_a_token() {
    let world = World::new(Library::Diesel).await;
    let mut tx = world.begin().await;
    world.sql("UPDATE zklock_fence SET token = decode(repeat('fe', 14), 'hex')").await;
    for path in ["/a", "/new"] {
        assert_eq!(world.ours.mutex(path).until_commit(&mut tx).await.unwrap_err().kind(), "fenced");
    }
    tx.run("UPDATE zklock_fence SET ensemble = decode(repeat('01', 16), 'hex')").await;
    assert_eq!(world.ours.mutex("/a").until_commit(&mut tx).await.unwrap_err().kind(), "foreign fence");
}

#[tokio::test]
async fn an_operator_sees_the_holder_and_can_break_its_lock() {
    let world = World::new(Library::Diesel).await;
    let (admin, mut tx) = (world.theirs.admin(), world.begin().await);
    world.queued("/a", 0).await;
    world.ours.mutex("/a").function("pay").until_commit(&mut tx).await.unwrap();
    let page = admin.list("/", None, 10).await.unwrap();
    let (path, holder) = (&page.locks[0].path, &page.locks[0].holders[0]);
    assert_eq!(
        (&**path, holder.identity.as_deref(), holder.function.as_deref()),
        ("/a", Some("ours"), Some("pay"))
    );
    assert!(admin.break_lock(holder).await.unwrap());
    tx.query_text("COMMIT", &[]).await.unwrap_err();
}

#[tokio::test]
async fn a_free_path_takes_one_statement_and_is_observed() {
    struct Counting(Tx, usize);
    impl SqlTransaction for Counting {
        async fn query_text(&mut self, sql: &str, parameters: &[&str]) -> Result<Option<String>, SqlError> {
            self.1 += 1;
            self.0.query_text(sql, parameters).await
        }

        fn is_known_open(&mut self) -> bool {
            true
        }
    }
    struct Outcomes(Arc<Mutex<Vec<String>>>);
    impl Observer for Outcomes {
        fn on_event(&self, event: &Event<'_>) {
            if let Event::Finished { outcome, .. } = event {
                self.0.lock().unwrap().push((*outcome).to_owned());
            }
        }
    }
    let (world, outcomes) = (World::new(Library::Sqlx).await, Arc::default());
    let locks = builder(&world.url).observer(Outcomes(Arc::clone(&outcomes))).connect().await.unwrap();
    let mut tx = Counting(world.begin().await, 0);
    lock(&locks, "/first", &mut tx.0).await;
    locks.mutex("/b").until_commit(&mut tx).await.unwrap();
    locks.all(["/c", "/d"]).until_commit(&mut tx).await.unwrap();
    assert_eq!(tx.1, 2);
    assert_eq!(*outcomes.lock().unwrap(), ["joined"; 3]);
}

#[tokio::test]
async fn a_connection_outside_a_transaction_and_a_shared_lock_are_refused() {
    let world = World::new(Library::Sqlx).await;
    let (lock, url) = (|| world.ours.mutex("/a"), &world.url);
    let mut own = UnitOfWork(client(url).await);
    let mut new = <PgConnection as sqlx::Connection>::connect(url).await.unwrap();
    let mut old = <sqlx_0_8::PgConnection as sqlx_0_8::Connection>::connect(url).await.unwrap();
    let mut diesel =
        <diesel_async::AsyncPgConnection as diesel_async::AsyncConnection>::establish(url).await.unwrap();
    let is_refused = |result: Result<_, Error>, cause: &str| {
        assert!(matches!(&result, Err(Error::Config { reason, .. }) if reason.contains(cause)), "{result:?}");
    };
    is_refused(lock().until_commit(&mut own).await, "in no transaction");
    is_refused(lock().until_commit(&mut new).await, "in no transaction");
    is_refused(lock().until_commit(&mut old).await, "in no transaction");
    is_refused(lock().until_commit(&mut diesel).await, "in no transaction");
    own.0.batch_execute("BEGIN").await.unwrap();
    is_refused(world.ours.read("/a").until_commit(&mut own).await, "exclusive lock");
    is_refused(world.ours.semaphore("/a", 2).until_commit(&mut own).await, "exclusive lock");
    lock().until_commit(&mut own).await.unwrap();
    assert_eq!(try_lock(world.theirs.mutex("/a"), &mut world.begin().await).await, None);
    let sqlite = sea_orm::Database::connect("sqlite::memory:").await.unwrap();
    let mut tx = sea_orm::TransactionTrait::begin(&sqlite).await.unwrap();
    is_refused(lock().until_commit(&mut tx).await, "only on PostgreSQL");
}

#[tokio::test]
async fn g01_transactions_with_separate_schemas_exclude_each_other() {
    let world = World::new(Library::Diesel).await;
    world.sql(r#"CREATE SCHEMA "it's $$""#).await;
    let tenant = builder(&world.url).connect().await.unwrap();
    let (mut usual, mut separate) = (world.begin().await, world.begin().await);
    separate.run(r#"SET search_path = "it's $$""#).await;
    separate.run(zklock::fence_table_sql::<zklock::sqlx::Postgres>()).await;
    separate.commit().await;
    lock(&tenant, "/a", &mut separate).await;
    separate.commit().await;
    lock(&tenant, "/a", &mut separate).await;
    world.queued("/a", 0).await;
    assert_eq!(try_lock(world.ours.mutex("/a"), &mut usual).await, None);
    separate.commit().await;
    lock(&world.ours, "/a", &mut usual).await;
    world.queued("/a", 0).await;
    assert_eq!(try_lock(tenant.mutex("/a"), &mut separate).await, None);
}

#[tokio::test]
async fn a_role_that_may_not_create_the_function_gets_advice() {
    let world = World::unused(Library::Diesel).await;
    let mut tx = world.begin().await;
    tx.run("REVOKE CREATE ON SCHEMA public FROM PUBLIC; SET LOCAL ROLE pg_read_all_data").await;
    let message = world.ours.mutex("/a").until_commit(&mut tx).await.unwrap_err().to_string();
    assert!(message.contains("permission denied") && message.contains("migration"), "{message}");
    assert_eq!(tx.count().await, 0);
}

#[zk_lock(path = "/a", locks = locks, until_commit = tx, once(name = "overrun"))]
async fn overrun(locks: &Locks, tx: &mut Tx, #[guard] guard: &zklock::Guard) -> Result<(), Error> {
    tx.increment().await;
    guard.extend(std::time::Duration::from_millis(1))?;
    std::future::pending().await
}

#[tokio::test]
async fn g06_a_body_with_a_key_is_stopped_and_undone_when_it_overruns() {
    let world = World::new(Library::Diesel).await;
    let mut tx = world.begin().await;
    let stopped = soon("the overrun", Box::pin(overrun(&world.ours, &mut tx))).await;
    assert_eq!(stopped.unwrap_err().kind(), "overrun");
    assert_eq!((tx.count().await, &*tx.value("SELECT count(*) FROM zklock_once").await), (0, "0"));
}
