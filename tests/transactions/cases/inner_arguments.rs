//! An inner lock is kept until the outer transaction ends, however the inner function receives the
//! connection.

#![allow(deprecated, reason = "the compiler warns that the connection may be in a transaction of the caller")]

use std::{borrow::Cow, collections::VecDeque, pin::Pin, time::Duration};

use tokio::sync::{Mutex, RwLock};
use zklock::{
    Error, LockPath, Locks,
    sqlx::{self, Acquire, Executor, Pool, Transaction},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem};

use super::{Connection, Database, site::Site};

type Called = Result<(), Problem>;

/// A body is a function pointer, so that `is_kept` is compiled once instead of once for each body.
type Body =
    for<'a, 't> fn(&'a Site, &'a mut Transaction<'t, Database>) -> Pin<Box<dyn Future<Output = Called> + 'a>>;

/// Runs `body` in a transaction, and returns whether the lock `/inner` is still held afterwards.
#[zk_lock(path = "/outer", locks = site.locks, transactional)]
async fn is_kept(site: &Site, body: Body, #[tx] tx: &mut Transaction<'_, Database>) -> Result<bool, Problem> {
    body(site, tx).await?;
    let other = site.locks.clone();
    let tried =
        tokio::spawn(async move { other.mutex("/inner").wait(Duration::ZERO).acquire().await.map(drop) });
    Ok(matches!(tried.await, Ok(Err(Error::Busy { .. }))))
}

async fn query(executor: impl Executor<'_, Database = Database>) -> Called {
    sqlx::raw_sql("SELECT 1").execute(executor).await?;
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks)]
async fn associated<DB: sqlx::Database>(locks: &Locks, connection: &mut DB::Connection) -> Called {
    Ok(sqlx::Connection::ping(connection).await?)
}

#[zk_lock(path = "/inner", locks = locks)]
async fn unbounded<DB: sqlx::Database>(locks: &Locks, tx: &mut Transaction<'_, DB>) -> Called {
    Ok(sqlx::Connection::ping(&mut **tx).await?)
}

#[zk_lock(path = "/inner", locks = locks)]
async fn executor(locks: &Locks, executor: impl Executor<'_, Database = Database>) -> Called {
    query(executor).await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn acquire<'c, A: Acquire<'c, Database = Database>>(locks: &Locks, source: A) -> Called {
    query(&mut *source.acquire().await?).await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn optional(locks: &Locks, connection: Option<&mut Connection>) -> Called {
    query(connection.ok_or(Problem::Own("no connection"))?).await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn destructured(locks: &Locks, (_, connection): (u8, &mut Connection)) -> Called {
    query(connection).await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn closure(locks: &Locks, work: impl AsyncFnOnce() -> Called) -> Called {
    work().await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn boxed(locks: &Locks, work: Pin<Box<dyn Future<Output = Called> + '_>>) -> Called {
    work.await
}

struct Repository<'c>(&'c mut Connection);

impl Repository<'_> {
    #[zk_lock(path = "/inner", locks = locks)]
    async fn method(&mut self, locks: &Locks) -> Called {
        query(&mut *self.0).await
    }
}

#[async_trait::async_trait]
trait Storage: Send {
    async fn save(&mut self) -> Called;
    async fn save_locked(&mut self, locks: &Locks) -> Called;
}

#[async_trait::async_trait]
impl Storage for Repository<'_> {
    async fn save(&mut self) -> Called {
        query(&mut *self.0).await
    }

    #[zk_lock(path = "/inner", locks = locks)]
    async fn save_locked(&mut self, locks: &Locks) -> Called {
        self.save().await
    }
}

#[zk_lock(path = "/inner", locks = locks)]
async fn object(locks: &Locks, storage: &mut (dyn Storage + '_)) -> Called {
    storage.save().await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn optional_object(locks: &Locks, storage: Option<&mut (dyn Storage + '_)>) -> Called {
    storage.ok_or(Problem::Own("no storage"))?.save().await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn steps(locks: &Locks, steps: VecDeque<Box<dyn Storage + '_>>) -> Called {
    for mut step in steps {
        step.save().await?;
    }
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks)]
async fn behind_a_lock(locks: &Locks, storage: &RwLock<Box<dyn Storage + '_>>) -> Called {
    storage.write().await.save().await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn borrowed_in_a_mutex(
    locks: &Locks,
    slot: &std::sync::Mutex<Option<Box<dyn Storage + '_>>>,
) -> Called {
    let storage = slot.lock().ok().and_then(|mut slot| slot.take());
    storage.ok_or(Problem::Own("no storage"))?.save().await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn paired(locks: &Locks, job: (impl AsyncFnOnce() -> Called, u8)) -> Called {
    job.0().await
}

/// This module has the same name as a module of the standard library.
mod collections {
    pub(super) struct Repository<'c>(pub(super) &'c mut super::Connection);
}

#[zk_lock(path = "/inner", locks = locks)]
async fn same_type_name(locks: &Locks, repository: collections::Repository<'_>) -> Called {
    query(repository.0).await
}

struct Shared<'c>(Mutex<&'c mut Connection>);

impl Shared<'_> {
    #[zk_lock(path = "/inner", locks = locks)]
    async fn method(&self, locks: &Locks) -> Called {
        query(&mut **self.0.lock().await).await
    }
}

#[tokio::test]
async fn g04_a_lock_is_kept_for_every_spelling_of_the_connection() -> Outcome {
    let site = Site::in_memory().await?;
    let mut released = Vec::new();
    macro_rules! check {
        ($locks:ident, $tx:ident: $($call:expr),* $(,)?) => {$(
            let body: Body = |Site { locks: $locks, .. }, $tx| Box::pin(async move { $call.await });
            if !is_kept(&site, body).await? {
                released.push(stringify!($call));
            }
            site.locks.mutex("/inner").acquire().await?.release().await?;
        )*};
    }
    check!(locks, tx:
        associated::<Database>(locks, tx),
        unbounded(locks, tx),
        executor(locks, &mut **tx),
        acquire(locks, tx),
        optional(locks, Some(tx)),
        destructured(locks, (1, tx)),
        closure(locks, async || query(&mut **tx).await),
        boxed(locks, Box::pin(query(&mut **tx))),
        Repository(tx).method(locks),
        Repository(tx).save_locked(locks),
        object(locks, &mut Repository(tx)),
        optional_object(locks, Some(&mut Repository(tx))),
        steps(locks, vec![Box::new(Repository(tx)) as Box<dyn Storage>].into()),
        behind_a_lock(locks, &RwLock::new(Box::new(Repository(tx)) as Box<dyn Storage>)),
        borrowed_in_a_mutex(locks, &Some(Box::new(Repository(tx)) as Box<dyn Storage>).into()),
        paired(locks, (async || query(&mut **tx).await, 1)),
        same_type_name(locks, collections::Repository(tx)),
        Shared(Mutex::new(tx)).method(locks),
    );
    assert!(released.is_empty(), "released before the commit: {released:#?}");
    Ok(())
}

struct Filter<'a>(&'a str);

#[zk_lock(path = "/inner", locks = locks)]
async fn unrelated(
    locks: &Locks,
    pool: &Pool<Database>,
    name: Cow<'_, str>,
    filter: &mut Filter<'_>,
    ids: impl Iterator<Item = u8>,
    found: &mut Vec<String>,
    rules: &[Box<dyn Fn(u8) -> bool>],
) -> Called {
    found.extend(
        ids.filter(|id| rules.iter().all(|rule| rule(*id)))
            .map(|id| format!("{id} {name} {} {}", filter.0, pool.size())),
    );
    Ok(())
}

/// The path consumes `id`, and the body uses a field with the same name.
#[zk_lock(path = into_path(id), locks = locks)]
async fn consumed(locks: &Locks, id: impl Into<String>, order: &Order) -> Result<u8, Problem> {
    Ok(order.id)
}

fn into_path(id: impl Into<String>) -> LockPath {
    LockPath::new(&id.into()).expect("the test passes a valid path")
}

struct Order {
    id: u8,
}

#[tokio::test]
async fn g05_a_lock_whose_arguments_cannot_reach_the_transaction_is_released_on_return() -> Outcome {
    let plain: Body = |Site { locks, pool, .. }, _| {
        Box::pin(async move {
            let ids = [1].iter().map(|id| id + 1);
            unrelated(locks, pool, "a".into(), &mut Filter("b"), ids, &mut Vec::new(), &[]).await?;
            assert_eq!(consumed(locks, "/inner", &Order { id: 7 }).await?, 7);
            executor(locks, pool).await?;
            closure(locks, async || Ok(())).await?;
            associated::<Database>(locks, &mut *pool.acquire().await?).await?;
            unbounded(locks, &mut pool.begin().await?).await
        })
    };
    assert!(!is_kept(&Site::in_memory().await?, plain).await?);
    Ok(())
}
