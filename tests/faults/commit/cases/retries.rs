//! The option `retry` after a COMMIT without a reply. zklock cannot look up the outcome of an `unfenced`
//! call, so such a call gives an unknown outcome although its database stays reachable.

use std::time::Duration;

use anyhow::{Result, bail};
use zklock::{
    Error,
    sqlx::{self, Pool, Transaction},
    zk_lock,
};
use zklock_fixtures::{
    early_commit,
    shop::charges::{STORES, Store, charge, kind, runs_and_charges},
};
use zklock_testkit::{Proxy, Request};

use super::{Connection, Database, Shop};

/// What happens in one run of a body, after it has written its charge.
#[derive(Clone, Copy)]
enum Fault {
    /// The database commits, and its reply is lost.
    LostReply,
    /// The same happens, and the database then stays unreachable.
    LostReplyAndOutage,
    /// The COMMIT does not reach the database.
    LostRequest,
    Declined,
    CommittedByBody,
}

/// A shop whose transactions pass through a proxy.
struct Remote {
    shop: Shop,
    proxy: Proxy,
    pool: Pool<Database>,
    /// Each body changes this, which must not give the next attempt another idempotency key.
    key: u32,
}

impl Remote {
    async fn open(store: Store) -> Result<Self> {
        let shop = Shop::with_charges(store).await?;
        let proxy = Proxy::start(&shop.url).await?;
        let pool = Pool::connect(&proxy.url(&shop.url)).await?;
        Ok(Self { shop, proxy, pool, key: 0 })
    }

    async fn body(&mut self, faults: &[Fault], tx: &mut Connection) -> Result<u32> {
        self.key += 1;
        let run = charge(&self.shop, tx).await?;
        match faults.get(run as usize - 1) {
            Some(Fault::LostReply) => drop(self.proxy.swallow_reply(Request::Commit, 1)),
            Some(Fault::LostReplyAndOutage) => {
                drop(self.proxy.swallow_reply(Request::Commit, 1));
                self.proxy.refuse();
                // This call marks the pool as closed, so the next attempt fails without waiting.
                drop(self.pool.close());
            }
            Some(Fault::LostRequest) => drop(self.proxy.drop_request(Request::Commit, 1)),
            Some(Fault::Declined) => bail!("insufficient funds"),
            Some(Fault::CommittedByBody) => {
                sqlx::raw_sql(early_commit::<Database>()).execute(tx).await?;
                bail!("too late");
            }
            None => {}
        }
        Ok(run)
    }

    #[zk_lock(path = "/orders/1", locks = self.shop.locks, retry = 3, transactional(pool = self.pool))]
    async fn fenced(&mut self, faults: &[Fault], #[tx] tx: &mut Connection) -> Result<u32> {
        self.body(faults, tx).await
    }

    #[zk_lock(
        path = "/orders/1",
        locks = self.shop.locks,
        once(name = "fenced_once", skip(faults)),
        retry = 3,
        transactional(pool = self.pool)
    )]
    async fn fenced_once(&mut self, faults: &[Fault], #[tx] tx: &mut Connection) -> Result<u32> {
        self.body(faults, tx).await
    }

    #[zk_lock(path = "/orders/1", locks = self.shop.locks, retry = 3, transactional(pool = self.pool, unfenced))]
    async fn unfenced(&mut self, faults: &[Fault], #[tx] tx: &mut Connection) -> Result<u32> {
        self.body(faults, tx).await
    }

    #[zk_lock(
        path = "/orders/1",
        locks = self.shop.locks,
        once(name = "unfenced_once", key = "{self.key}", skip(keep, faults), keep = keep),
        retry = 3,
        transactional(pool = self.pool, unfenced)
    )]
    async fn unfenced_once(
        &mut self,
        keep: Option<Duration>,
        faults: &[Fault],
        #[tx] tx: &mut Connection,
    ) -> Result<u32> {
        self.body(faults, tx).await
    }
}

#[tokio::test]
async fn g12_a_commit_without_a_reply_is_repeated_only_if_it_has_failed() -> Result<()> {
    for store in STORES {
        let mut remote = Remote::open(store).await?;
        for (fault, runs, first_charges) in [(Fault::LostReply, 1, 1), (Fault::LostRequest, 2, 0)] {
            match (remote.fenced(&[fault]).await, runs_and_charges(&remote.shop).await?) {
                (Ok(_), counts) => assert_eq!(counts, (runs, 1), "{store:?}"),
                // On a slow machine, the lookup of the outcome can time out.
                (Err(error), counts) => {
                    assert_eq!((kind(&error), counts), ("commit unknown", (1, first_charges)));
                }
            }
            assert_eq!(kind(&remote.unfenced(&[fault]).await.unwrap_err()), "commit unknown");
            assert_eq!(runs_and_charges(&remote.shop).await?, (1, first_charges), "{store:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn g14_once_settles_an_unknown_outcome() -> Result<()> {
    for store in STORES {
        let mut remote = Remote::open(store).await?;
        for (fault, runs) in [(Fault::LostReply, 1), (Fault::LostRequest, 2)] {
            assert_eq!(remote.unfenced_once(None, &[fault]).await?, runs);
            assert_eq!(runs_and_charges(&remote.shop).await?, (runs, 1), "{store:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_later_failure_does_not_hide_an_unknown_outcome() -> Result<()> {
    for store in STORES {
        let mut remote = Remote::open(store).await?;
        for (second, is_retryable, charges) in
            [(Fault::Declined, true, 0), (Fault::CommittedByBody, false, 1)]
        {
            let error: Error =
                remote.unfenced_once(None, &[Fault::LostRequest, second]).await.unwrap_err().downcast()?;
            assert!(error.may_have_committed() && error.is_retryable() == is_retryable, "{error}");
            assert_eq!(runs_and_charges(&remote.shop).await?, (2, charges), "{store:?}");
        }
        let error: Error = remote.fenced_once(&[Fault::LostReplyAndOutage]).await.unwrap_err().downcast()?;
        assert!(error.may_have_committed() && error.kind() == "commit unknown", "{error}");
        assert_eq!(runs_and_charges(&remote.shop).await?, (1, 1), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g14_no_body_runs_again_once_the_record_of_an_unknown_outcome_may_have_expired() -> Result<()> {
    let mut remote = Remote::open(Store::Database).await?;
    let keep = Some(Duration::from_millis(1));
    let mut result = remote.unfenced_once(keep, &[Fault::LostRequest]).await;
    if result.is_ok() {
        // The first call with `keep` starts a sweep, whose COMMIT can be the one that the proxy drops.
        assert_eq!(runs_and_charges(&remote.shop).await?, (1, 1));
        result = remote.unfenced_once(keep, &[Fault::LostRequest]).await;
    }
    let error = result.unwrap_err();
    assert_eq!((kind(&error), runs_and_charges(&remote.shop).await?), ("commit unknown", (1, 0)));
    Ok(())
}

#[zk_lock(path = "/orders/1", locks = remote.shop.locks, retry = 3, transactional(pool = remote.pool))]
async fn in_savepoint(remote: &Remote, #[tx] tx: &mut Transaction<'_, Database>) -> Result<u32> {
    charge(&remote.shop, tx).await
}

#[tokio::test]
async fn a_connection_that_breaks_just_before_the_body_is_retried() -> Result<()> {
    let remote = Remote::open(Store::Database).await?;
    let fault = remote.proxy.drop_request("_sqlx_savepoint_1", 1);
    in_savepoint(&remote).await?;
    assert_eq!((fault.has_fired(), runs_and_charges(&remote.shop).await?), (true, (1, 1)));
    Ok(())
}
