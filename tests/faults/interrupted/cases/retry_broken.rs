//! The option `retry` after a statement of the body has met a broken connection.

use std::{
    collections::VecDeque,
    error::Error as StdError,
    fmt, io,
    ops::Deref,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, bail};
use zklock::{
    Error,
    sqlx::{self, Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    early_commit,
    shop::charges::{STORES, Store, charge, kind, runs_and_charges},
};
use zklock_testkit::{Proxy, Request};

use super::{Connection, DISCONNECT, Database, Shop};
use crate::reconnecting::Reconnecting;

/// What happens in one run of a body, after it has written its charge.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Cut,
    EndedByServer,
    CutInJoinedCall,
    /// The connection breaks, and the body returns an error that has nothing to do with that.
    CutAndDeclined,
    Declined,
    /// A connection to another service breaks, and the transaction's connection stays intact.
    CutElsewhere,
    CutAfterOwnCommit,
    /// The connection breaks after the body's COMMIT, and zklock can ask no server about the transaction.
    OutageAfterOwnCommit,
    /// The connection breaks, and the next attempt gets none.
    CutForGood,
    CutAfterInnerCommit,
    /// The connection breaks, and the body returns the timeout of a request to another service.
    CutAndTimedOutElsewhere,
    /// The body succeeds. The reply to COMMIT is lost, and zklock can ask no server about the outcome.
    OutageAtCommit,
    /// The connection breaks before a joined call, and the body returns that call's error.
    CutBeforeJoinedCall,
    /// The body handles the `Busy` of an inner lock, and the connection then breaks.
    CutAfterHandledBusy,
}

/// A shop whose transactions pass through a proxy.
struct Remote {
    shop: Shop,
    proxy: Proxy,
    pool: Pool<Database>,
    faults: Mutex<VecDeque<Fault>>,
}

impl Remote {
    async fn open(store: Store) -> Result<Self> {
        let shop = Shop::with_charges(store).await?;
        let proxy = Proxy::start(&shop.url).await?;
        let pool = Pool::connect(&proxy.url(&shop.url)).await?;
        Ok(Self { shop, proxy, pool, faults: Mutex::default() })
    }

    fn with(&self, faults: &[Fault]) -> &Self {
        *self.faults.lock().unwrap() = faults.iter().copied().collect();
        self
    }

    fn reconnecting(&self) -> Reconnecting<'_, Database> {
        Reconnecting { pool: &self.pool, proxy: &self.proxy }
    }

    async fn body(&self, tx: &mut Connection) -> Result<()> {
        charge(&self.shop, tx).await?;
        let Some(fault) = self.faults.lock().unwrap().pop_front() else { return Ok(()) };

        match fault {
            Fault::Cut => {}
            Fault::EndedByServer => _ = sqlx::raw_sql(DISCONNECT).execute(&mut *tx).await?,
            Fault::CutInJoinedCall => self.cut_in_joined_call(&mut *tx).await?,
            Fault::CutAndDeclined => {
                self.proxy.cut();
                bail!("insufficient funds");
            }
            Fault::CutAndTimedOutElsewhere => {
                self.proxy.cut();
                bail!(io::Error::from(io::ErrorKind::TimedOut));
            }
            Fault::OutageAtCommit => {
                self.proxy.swallow_reply(Request::Commit, 1);
                self.proxy.refuse();
                return Ok(());
            }
            Fault::CutBeforeJoinedCall => {
                self.proxy.cut();
                return self.cut_in_joined_call(tx).await;
            }
            Fault::CutAfterHandledBusy => {
                self.shop.locks.mutex("/taken").wait(Duration::ZERO).acquire().await.unwrap_err();
            }
            Fault::Declined => bail!("insufficient funds"),
            Fault::CutElsewhere => bail!(io::Error::from(io::ErrorKind::ConnectionReset)),
            Fault::CutAfterOwnCommit => {
                _ = sqlx::raw_sql(early_commit::<Database>()).execute(&mut *tx).await?;
            }
            Fault::OutageAfterOwnCommit => {
                sqlx::raw_sql(early_commit::<Database>()).execute(&mut *tx).await?;
                self.proxy.refuse();
            }
            // This call marks the pool as closed, so the next attempt fails without waiting.
            Fault::CutForGood => {
                self.proxy.refuse();
                drop(self.pool.close());
            }
            Fault::CutAfterInnerCommit => self.audit().await?,
        }

        self.proxy.cut();
        Err(sqlx::raw_sql("SELECT 1").execute(tx).await.unwrap_err().into())
    }

    /// The call's own body succeeds, so the release of its savepoint meets the break.
    #[zk_lock(path = "/stock", locks = self.shop.locks, transactional)]
    async fn cut_in_joined_call(&self, #[tx(join)] _tx: &mut Connection) -> Result<()> {
        self.proxy.cut();
        Ok(())
    }

    #[zk_lock(path = "/audit", locks = self.shop.locks, transactional(requires_new))]
    async fn audit(&self, #[tx] _tx: &mut Connection) -> Result<()> {
        Ok(())
    }

    async fn pay(&self, key: &str) -> Result<()> {
        self.pay_on(key, &self.reconnecting()).await
    }

    /// Each attempt dereferences `pool` again.
    #[zk_lock(
        path = "/orders/1",
        locks = self.shop.locks,
        once(name = "pay_on", key = "{key}", skip(pool)),
        retry = 3,
        transactional(pool = **pool, isolation = "read committed")
    )]
    async fn pay_on(
        &self,
        key: &str,
        pool: &(dyn Deref<Target = Pool<Database>> + Sync),
        #[tx] tx: &mut Connection,
    ) -> Result<()> {
        self.body(tx).await
    }

    #[zk_lock(path = "/orders/1", locks = self.shop.locks, retry = 3, transactional(pool = self.pool))]
    async fn pay_without_key(&self, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(tx).await
    }

    #[zk_lock(
        path = "/orders/2",
        locks = self.shop.locks,
        once(name = "pay_with_own_error", key = "{key}"),
        retry = 3,
        retry_if = is_transient,
        transactional(pool = self.pool, isolation = "read committed")
    )]
    async fn pay_with_own_error(&self, key: &str, #[tx] tx: &mut Connection) -> Result<(), Transparent> {
        self.body(tx).await.map_err(Transparent)
    }
}

/// Gives a call the pool of `remote` until its body has run, and the `unreachable` pool afterwards.
struct FailingPool<'a> {
    remote: &'a Remote,
    unreachable: &'a Pool<Database>,
    has_failed: AtomicBool,
}

impl Deref for FailingPool<'_> {
    type Target = Pool<Database>;

    fn deref(&self) -> &Pool<Database> {
        if self.remote.shop.runs.load(Ordering::Relaxed) == 0 {
            return &self.remote.pool;
        }
        self.has_failed.store(true, Ordering::Relaxed);
        self.unreachable
    }
}

/// Hides the type of its error, as thiserror's `transparent` does.
#[derive(Debug)]
struct Transparent(anyhow::Error);

impl From<Error> for Transparent {
    fn from(error: Error) -> Self {
        Self(error.into())
    }
}

impl fmt::Display for Transparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl StdError for Transparent {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source()
    }
}

fn is_transient(error: &Transparent) -> bool {
    zklock::is_retryable(error)
}

#[tokio::test]
async fn g14_a_key_repeats_a_body_whose_connection_has_broken() -> Result<()> {
    for store in STORES {
        let remote = Remote::open(store).await?;
        for fault in [Fault::Cut, Fault::EndedByServer, Fault::CutInJoinedCall, Fault::CutBeforeJoinedCall] {
            remote.with(&[fault, fault]).pay(&format!("{fault:?}")).await?;
            assert_eq!(runs_and_charges(&remote.shop).await?, (3, 1), "{store:?}, {fault:?}");

            remote.with(&[fault]).pay_with_own_error(&format!("own {fault:?}")).await?;
            assert_eq!(runs_and_charges(&remote.shop).await?, (2, 1), "{store:?}, {fault:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_repeat_that_has_committed_is_not_taken_for_the_broken_attempt() -> Result<()> {
    let remote = Remote::open(Store::Database).await?;
    remote.with(&[Fault::Cut, Fault::OutageAtCommit]).pay("key").await?;
    assert_eq!(runs_and_charges(&remote.shop).await?, (2, 1));
    Ok(())
}

#[tokio::test]
async fn a_broken_connection_is_not_repeated_without_a_key() -> Result<()> {
    let remote = Remote::open(Store::Database).await?;
    let error = remote.with(&[Fault::Cut]).pay_without_key().await.unwrap_err();
    assert!(error.is::<sqlx::Error>(), "{error}");
    assert_eq!(runs_and_charges(&remote.shop).await?, (1, 0));
    Ok(())
}

#[tokio::test]
async fn the_caller_gets_the_last_error_of_the_body() -> Result<()> {
    let remote = Remote::open(Store::Database).await?;
    let scenes: [&[Fault]; 5] = [
        &[Fault::CutAndDeclined],
        &[Fault::CutAndTimedOutElsewhere],
        &[Fault::CutElsewhere],
        &[Fault::Cut, Fault::Declined],
        &[Fault::Cut; 4],
    ];
    for faults in scenes {
        let error = remote.with(faults).pay("key").await.unwrap_err();
        assert!(kind(&error) == "body" && !zklock::is_retryable(&*error), "{faults:?}: {error}");
        assert_eq!(runs_and_charges(&remote.shop).await?, (faults.len().try_into()?, 0), "{faults:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_partial_commit_before_the_break_is_neither_repeated_nor_a_success() -> Result<()> {
    for store in STORES {
        let remote = Remote::open(store).await?;
        for (fault, charges) in
            [(Fault::CutAfterOwnCommit, 1), (Fault::OutageAfterOwnCommit, 1), (Fault::CutAfterInnerCommit, 0)]
        {
            let error = remote.with(&[fault]).pay(&format!("{fault:?}")).await.unwrap_err();
            assert!(!zklock::is_retryable(&*error), "{store:?}, {fault:?}: {error}");
            assert_eq!(runs_and_charges(&remote.shop).await?, (1, charges), "{store:?}, {fault:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_repeat_that_cannot_begin_does_not_hide_the_unconfirmed_rollback() -> Result<()> {
    let remote = Remote::open(Store::Database).await?;
    let error = remote.with(&[Fault::CutForGood]).pay("key").await.unwrap_err();
    assert!(zklock::may_have_committed(&*error) && !zklock::is_retryable(&*error), "{error}");
    assert_eq!(runs_and_charges(&remote.shop).await?, (1, 0));
    Ok(())
}

#[tokio::test]
async fn a_repeat_that_cannot_begin_is_retryable_only_if_the_error_of_the_body_was() -> Result<()> {
    let remote = Remote::open(Store::ZooKeeper).await?;
    let _holder = remote.shop.locks.mutex("/taken").timeout(None).acquire().await?;
    let outage = Proxy::start(&remote.shop.url).await?;
    outage.refuse();
    let options = PoolOptions::new().acquire_timeout(Duration::from_millis(100));
    let unreachable = options.connect_lazy(&outage.url(&remote.shop.url))?;

    for (fault, is_retryable) in [(Fault::CutBeforeJoinedCall, true), (Fault::CutAfterHandledBusy, false)] {
        let pool = FailingPool { remote: &remote, unreachable: &unreachable, has_failed: false.into() };
        let error = remote.with(&[fault]).pay_on("key", &pool).await.unwrap_err();

        let advice = (zklock::is_retryable(&*error), zklock::may_have_committed(&*error));
        assert_eq!(advice, (is_retryable, !is_retryable), "{fault:?}: {error}");
        assert!(pool.has_failed.into_inner(), "{fault:?} was not repeated");
        assert_eq!(runs_and_charges(&remote.shop).await?, (1, 0));
    }
    Ok(())
}
