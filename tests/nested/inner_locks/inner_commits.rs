//! After a nested call has committed its own transaction, zklock advises against a retry of the outer one.

use std::{cell::Cell, time::Duration};

use anyhow::Result;
use axum::response::IntoResponse as _;
use zklock::{
    Error, Guard, Locks, is_retryable, may_have_committed,
    sqlx::{PgConnection, PgPool, Postgres},
    zk_lock,
};
use zklock_fixtures::{empty, patient};
use zklock_testkit::Proxy;

#[zk_lock(path = "/cards", locks = locks, transactional(requires_new))]
async fn charge(locks: &Locks, succeeds: bool, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    if succeeds { Ok(()) } else { Err(Error::for_test("closed")) }
}

#[zk_lock(path = "/stock", locks = locks, wait = "0s", ignore_transactions)]
async fn reserve(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

async fn check_out(locks: &Locks, is_charged: bool) -> Result<(), Error> {
    assert_eq!(charge(locks, is_charged).await.is_ok(), is_charged);
    reserve(locks).await
}

#[zk_lock(path = "/orders", locks = locks, until_commit = tx)]
async fn check_out_until_commit(locks: &Locks, is_charged: bool, tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    check_out(locks, is_charged).await
}

#[tokio::test]
async fn a_later_error_is_retryable_only_if_nothing_was_committed() -> Result<()> {
    let (url, _owner) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    let _taken = locks.mutex("/stock").acquire().await?;
    for is_charged in [false, true] {
        let body = async |_: &mut PgConnection| check_out(locks, is_charged).await;
        let own = locks.mutex("/orders").transaction(body).await;
        let joined = locks.mutex("/orders").transaction_on(&mut pool.begin().await?, body).await;
        let given = check_out_until_commit(locks, is_charged, &mut *pool.begin().await?).await;
        for error in [own, joined, given].map(Result::unwrap_err) {
            assert_eq!(error.is_retryable(), !is_charged, "{error}");
            assert_eq!(is_retryable(&error), !is_charged, "{error}");
            assert_eq!(error.into_response().headers().contains_key("retry-after"), !is_charged);
        }
    }
    // A leader or an import commits step by step, and retries the step that has failed.
    let error = locks.mutex("/import").acquire().await?.run(check_out(locks, true)).await?.unwrap_err();
    assert!(is_retryable(&error));
    Ok(())
}

#[tokio::test]
async fn a_permanent_error_also_reports_an_inner_commit() -> Result<()> {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    let locks = &Locks::builder("memory:").pool(pool).default_timeout(None).await?;
    for is_charged in [false, true] {
        let body = async |_: &mut PgConnection| {
            assert_eq!(charge(locks, is_charged).await.is_ok(), is_charged);
            locks.mutex("/stock").transaction(async |_: &mut PgConnection| Ok::<_, Error>(())).await
        };
        let error = locks.mutex("/orders").transaction(body).await.unwrap_err();
        assert_eq!((error.kind(), error.may_have_committed()), ("nested transaction", is_charged));
    }
    Ok(())
}

/// The forms of an inner call that fails before its body.
#[derive(Clone, Copy, Debug)]
enum Inner {
    Plain,
    Guard,
    Blocking,
    Joined,
    JoinedClosure,
    UntilCommit,
    Token,
    ClosedPool,
    UnreachableStore,
    InvalidPath,
    Closed,
}

const INNER_CALLS: [Inner; 11] = [
    Inner::Plain,
    Inner::Guard,
    Inner::Blocking,
    Inner::Joined,
    Inner::JoinedClosure,
    Inner::UntilCommit,
    Inner::Token,
    Inner::ClosedPool,
    Inner::UnreachableStore,
    Inner::InvalidPath,
    Inner::Closed,
];

/// The forms of the call around the failed one.
#[derive(Clone, Copy, Debug)]
enum Outer {
    Own,
    OnceWithRetry,
    Joined,
    UntilCommit,
    UntilCommitOnce,
}

const OUTER_CALLS: [Outer; 5] =
    [Outer::Own, Outer::OnceWithRetry, Outer::Joined, Outer::UntilCommit, Outer::UntilCommitOnce];

/// What the outer body does besides its failed inner call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    FailWithoutCharge,
    ChargeFirstAndFail,
    ChargeLaterAndFail,
    ChargeLaterAndSucceed,
}

/// A shop whose stock is locked by another holder.
struct BlockedShop {
    locks: Locks,
    pool: PgPool,
    closed_pool: PgPool,
    unreachable: Locks,
    /// The error of the latest inner call.
    refusal: Cell<Option<Error>>,
    orders: Cell<u32>,
    _owners: (Guard, Proxy, empty::Owner),
}

impl BlockedShop {
    async fn open() -> Result<Self> {
        let (url, database) = empty::postgres().await?;
        let pool = PgPool::connect(&url).await?;
        let locks = patient(&url).pool(pool.clone()).await?;
        let holder = locks.mutex("/stock").acquire().await?;

        let closed_pool = PgPool::connect_lazy(&url)?;
        closed_pool.close().await;
        let proxy = Proxy::start(&url).await?;
        proxy.refuse();
        let unreachable = Locks::builder(&proxy.url(&url)).connect_lazy()?;

        Ok(Self {
            locks,
            pool,
            closed_pool,
            unreachable,
            refusal: Cell::new(None),
            orders: 0.into(),
            _owners: (holder, proxy, database),
        })
    }

    /// Returns the error of the inner call, as it is after the outer call has ended.
    async fn check_out(&self, outer: Outer, inner: Inner, plan: Plan) -> Result<Error> {
        let order = self.orders.replace(self.orders.get() + 1);
        let lock = self.locks.mutex("/orders");
        let body = async |tx: &mut PgConnection| Box::pin(self.steps(inner, plan, tx)).await;

        let mut tx = self.pool.begin().await?;
        let result = match outer {
            Outer::Own => lock.transaction(body).await,
            Outer::OnceWithRetry => self.order_once(order, inner, plan).await,
            Outer::Joined => lock.transaction_on(&mut tx, body).await,
            Outer::UntilCommit => self.order_until_commit(inner, plan, &mut tx).await,
            Outer::UntilCommitOnce => self.order_once_until_commit(order, inner, plan, &mut tx).await,
        };
        tx.commit().await?;

        assert_eq!(result.is_ok(), plan == Plan::ChargeLaterAndSucceed, "{result:?}");
        Ok(result.err().or(self.refusal.take()).unwrap())
    }

    #[zk_lock(
        path = "/orders",
        locks = self.locks,
        once(name = "order_once", key = "{order}", skip(inner, plan)),
        retry = 1,
        transactional
    )]
    async fn order_once(
        &self,
        order: u32,
        inner: Inner,
        plan: Plan,
        #[tx] tx: &mut PgConnection,
    ) -> Result<(), Error> {
        Box::pin(self.steps(inner, plan, tx)).await
    }

    #[zk_lock(path = "/orders", locks = self.locks, until_commit = tx)]
    async fn order_until_commit(&self, inner: Inner, plan: Plan, tx: &mut PgConnection) -> Result<(), Error> {
        Box::pin(self.steps(inner, plan, tx)).await
    }

    #[zk_lock(
        path = "/orders",
        locks = self.locks,
        once(name = "order_once_until_commit", key = "{order}", skip(inner, plan)),
        until_commit = tx
    )]
    async fn order_once_until_commit(
        &self,
        order: u32,
        inner: Inner,
        plan: Plan,
        tx: &mut PgConnection,
    ) -> Result<(), Error> {
        Box::pin(self.steps(inner, plan, tx)).await
    }

    async fn steps(&self, inner: Inner, plan: Plan, tx: &mut PgConnection) -> Result<(), Error> {
        if plan == Plan::ChargeFirstAndFail {
            charge(&self.locks, true).await?;
        }
        let refusal = Box::pin(self.reserve(inner, tx)).await.unwrap_err();
        if matches!(plan, Plan::ChargeLaterAndFail | Plan::ChargeLaterAndSucceed) {
            charge(&self.locks, true).await?;
        }

        if plan == Plan::ChargeLaterAndSucceed {
            self.refusal.set(Some(refusal));
            return Ok(());
        }
        Err(refusal)
    }

    async fn reserve(&self, inner: Inner, tx: &mut PgConnection) -> Result<(), Error> {
        let stock = self.locks.mutex("/stock").wait(Duration::ZERO);
        let nothing = async |_: &mut PgConnection| Ok::<_, Error>(());
        match inner {
            Inner::Plain => reserve(&self.locks).await,
            Inner::Guard => stock.ignore_transactions().acquire().await.map(drop),
            Inner::Blocking => stock.ignore_transactions().timeout(None).run_blocking(|_| ()),
            Inner::Joined => self.reserve_joined(tx).await,
            Inner::JoinedClosure => stock.transaction_on::<Postgres, _, _>(tx, nothing).await,
            Inner::UntilCommit => self.reserve_until_commit(tx).await,
            Inner::Token => stock.until_commit(tx).await.map(drop),
            Inner::ClosedPool => self.reserve_elsewhere().await,
            Inner::InvalidPath => self.locks.mutex("stock").acquire().await.map(drop),
            Inner::Closed => {
                let closed = Locks::memory();
                closed.close().await;
                closed.mutex("/stock").ignore_transactions().acquire().await.map(drop)
            }
            Inner::UnreachableStore => {
                let lock = self.unreachable.mutex("/stock").ignore_transactions();
                lock.wait(Duration::from_millis(1)).acquire().await.map(drop)
            }
        }
    }

    #[zk_lock(path = "/stock", locks = self.locks, wait = "0s", transactional)]
    async fn reserve_joined(&self, #[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    #[zk_lock(path = "/stock", locks = self.locks, wait = "0s", until_commit = tx)]
    async fn reserve_until_commit(&self, tx: &mut PgConnection) -> Result<(), Error> {
        let _ = tx;
        Ok(())
    }

    #[zk_lock(path = "/depot", locks = self.locks, transactional(pool = self.closed_pool, requires_new))]
    async fn reserve_elsewhere(&self, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g12_an_inner_error_invites_no_repeat_of_a_call_that_fails_after_a_commit() -> Result<()> {
    let shop = BlockedShop::open().await?;
    for (outer, inner) in OUTER_CALLS.into_iter().flat_map(|outer| INNER_CALLS.map(|inner| (outer, inner))) {
        for plan in [Plan::ChargeFirstAndFail, Plan::ChargeLaterAndFail] {
            let error = Box::pin(shop.check_out(outer, inner, plan)).await?;
            let message = error.to_string();
            let scene = format!("{outer:?}, {inner:?}, {plan:?}: {message}");

            assert!(!is_retryable(&error) && may_have_committed(&error), "{scene}");
            assert!(!error.is_retryable() && error.may_have_committed(), "{scene}");
            assert!(message.contains("check the data") && !message.contains("try again"), "{scene}");
            assert!(!error.into_response().headers().contains_key("retry-after"), "{scene}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inner_error_stays_as_it_is_unless_the_outer_call_fails_after_a_commit() -> Result<()> {
    let shop = BlockedShop::open().await?;
    for (outer, inner) in OUTER_CALLS.into_iter().flat_map(|outer| INNER_CALLS.map(|inner| (outer, inner))) {
        for plan in [Plan::FailWithoutCharge, Plan::ChargeLaterAndSucceed] {
            let error = Box::pin(shop.check_out(outer, inner, plan)).await?;
            let scene = format!("{outer:?}, {inner:?}, {plan:?}: {error}");

            let is_permanent = matches!(inner, Inner::ClosedPool | Inner::InvalidPath | Inner::Closed);
            assert_eq!(is_retryable(&error), !is_permanent, "{scene}");
            assert!(!may_have_committed(&error) && !error.to_string().contains("check the data"), "{scene}");
        }
    }
    Ok(())
}

/// The first attempt finds the stock locked, and then frees it.
#[zk_lock(path = "/parcels", locks = locks, retry = 1, transactional(requires_new))]
async fn pack(
    locks: &Locks,
    holder: &Cell<Option<Guard>>,
    #[tx] _tx: &mut PgConnection,
) -> Result<(), Error> {
    let reserved = reserve(locks).await;
    drop(holder.take());
    reserved
}

#[tokio::test]
async fn a_commit_of_an_enclosing_call_does_not_end_the_retry_of_a_call_in_between() -> Result<()> {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    let locks = &patient("memory:").pool(pool).await?;
    let holder = Cell::new(Some(locks.mutex("/stock").acquire().await?));

    let body = async |_: &mut PgConnection| {
        charge(locks, true).await?;
        pack(locks, &holder).await
    };
    Ok(locks.mutex("/orders").transaction(body).await?)
}

#[tokio::test]
async fn g12_a_failed_release_reports_the_commit_of_the_call_around_it() -> Result<()> {
    const KEEP_ENTRIES: &str = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END'; \
                                CREATE TRIGGER refuse BEFORE DELETE ON zklock_line FOR EACH ROW EXECUTE FUNCTION refuse()";

    let (url, _owner) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = &patient("memory:").pool(pool.clone()).await?;
    let in_database = patient(&url).await?;
    let guard = in_database.mutex("/stock").acquire().await?;
    zklock::sqlx::raw_sql(KEEP_ENTRIES).execute(&pool).await?;

    let body = async |_: &mut PgConnection| {
        charge(locks, true).await?;
        guard.release().await
    };
    let error = Box::pin(locks.mutex("/orders").transaction(body)).await.unwrap_err();
    assert!(matches!(error, Error::Backend { .. }) && may_have_committed(&error), "{error}");
    Ok(())
}

/// A batch whose report lists the errors of the items that it has skipped.
#[zk_lock(path = "/batch", locks = locks, until_commit = tx, on_error = no_report)]
async fn run_batch(locks: &Locks, tx: &mut PgConnection) -> Vec<Error> {
    let _ = tx;
    let skipped = reserve(locks).await.err();
    charge(locks, true).await.unwrap();
    Vec::from_iter(skipped)
}

#[expect(clippy::needless_pass_by_value, reason = "`on_error` passes the error by value")]
fn no_report<T>(error: Error) -> T {
    panic!("{error}")
}

trait Function {
    type Output;
}

impl<T> Function for fn() -> T {
    type Output = T;
}

/// The generated code must not take an alias of `!` for a `Result`.
#[expect(dead_code, reason = "this function only has to compile")]
#[allow(unreachable_code, reason = "the generated code handles a value that cannot exist")]
#[zk_lock(path = "/batch", until_commit = tx, on_error = no_report)]
async fn never_return(tx: &mut PgConnection) -> <fn() -> ! as Function>::Output {
    let _ = tx;
    panic!("this body never returns")
}

#[tokio::test]
async fn the_report_of_a_batch_keeps_its_skipped_items_retryable() -> Result<()> {
    let (url, _owner) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    let _holder = locks.mutex("/stock").acquire().await?;

    let mut tx = pool.begin().await?;
    let skipped = run_batch(locks, &mut tx).await;
    tx.commit().await?;
    assert!(matches!(&skipped[..], [item] if is_retryable(item) && !may_have_committed(item)), "{skipped:?}");
    Ok(())
}

fn is_safe_to_repeat(error: &Error) -> bool {
    !may_have_committed(error) && is_retryable(error)
}

#[zk_lock(path = "/parcels", locks = locks, retry = 1, retry_if = is_safe_to_repeat, transactional(requires_new))]
async fn pack_with_care(
    locks: &Locks,
    holder: &Cell<Option<Guard>>,
    #[tx] _tx: &mut PgConnection,
) -> Result<(), Error> {
    let reserved = reserve(locks).await;
    drop(holder.take());
    reserved
}

#[tokio::test]
async fn retry_if_does_not_count_the_commit_of_an_enclosing_call() -> Result<()> {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    let locks = &patient("memory:").pool(pool).await?;
    let holder = Cell::new(Some(locks.mutex("/stock").acquire().await?));

    let body = async |_: &mut PgConnection| {
        charge(locks, true).await?;
        pack_with_care(locks, &holder).await
    };
    Ok(locks.mutex("/orders").transaction(body).await?)
}
