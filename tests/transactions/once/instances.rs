//! The instances of a generic function are different functions, unless they differ only in how they reach the
//! database. The refusal precedes every statement, so one database is enough.

use std::{fmt::Display, ops::Deref, sync::Arc};

use zklock::{
    Error, Locks, SqlTransaction,
    sqlx::{Connection as _, PgPool, SqliteConnection, SqlitePool, sqlite::SqlitePoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, empty, with_long_limits};

struct Shipping;
struct Billing;

async fn open() -> Outcome<(Locks, SqlitePool)> {
    let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
    Ok((with_long_limits("memory:").pool(pool.clone()).await?, pool))
}

#[track_caller]
fn assert_refused(result: Result<u32, Error>) {
    let Err(error @ Error::Config { .. }) = result else { panic!("{result:?}") };
    for part in ["Shipping", "Billing", "one function for each type", "`impl Trait`"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[tokio::test]
async fn g14_a_type_parameter_makes_another_function() -> Outcome {
    #[zk_lock(path = "/a", once(name = "deliver"), locks = locks, retry = 1, transactional)]
    async fn deliver<H: ?Sized>(locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
        Ok(1)
    }

    let (locks, _pool) = open().await?;
    deliver::<Shipping>(&locks).await?;
    assert_refused(deliver::<Billing>(&locks).await);
    deliver::<Shipping>(&locks).await?;
    Ok(())
}

#[tokio::test]
async fn g14_the_type_of_self_makes_another_function() -> Outcome {
    trait Handler {
        #[zk_lock(path = "/a", once(name = "default", skip(_note)), locks = locks, transactional)]
        async fn handle(
            locks: &Locks,
            _note: impl Sized,
            #[tx] _tx: &mut SqliteConnection,
        ) -> Result<u32, Error> {
            Ok(1)
        }
    }
    impl Handler for Shipping {}
    impl Handler for Billing {}

    #[async_trait::async_trait]
    trait Boxed {
        #[zk_lock(path = "/a", once(name = "boxed"), locks = locks, transactional)]
        async fn boxed(&self, locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
            Ok(1)
        }
    }
    impl Boxed for Shipping {}
    impl Boxed for Billing {}

    struct Queue<H>(H);
    impl<H> Queue<H> {
        #[zk_lock(path = "/a", once(name = "inherent"), locks = locks, transactional)]
        async fn pop(locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
            Ok(1)
        }
    }

    let (locks, _pool) = open().await?;
    Shipping::handle(&locks, "text").await?;
    Shipping::handle(&locks, (|| 7) as fn() -> u8).await?;
    assert_refused(Billing::handle(&locks, "text").await);

    Shipping.boxed(&locks).await?;
    assert_refused(Billing.boxed(&locks).await);

    Queue::<Shipping>::pop(&locks).await?;
    assert_refused(Queue::<Billing>::pop(&locks).await);
    Ok(())
}

#[tokio::test]
async fn g14_the_type_of_a_connection_makes_no_other_function() -> Outcome {
    #[zk_lock(path = "/a", once(name = "given", skip(result)), locks = locks, until_commit = tx)]
    async fn given<C: SqlTransaction>(locks: &Locks, tx: &mut C, result: u32) -> Result<u32, Error> {
        Ok(result)
    }

    struct Repository<'a, H, C> {
        _handler: H,
        tx: &'a mut C,
    }
    impl<H, C: SqlTransaction> Repository<'_, H, C> {
        #[zk_lock(path = "/b", once(name = "field", skip(result)), locks = locks, until_commit = self.tx)]
        async fn pay(&mut self, locks: &Locks, result: u32) -> Result<u32, Error> {
            Ok(result)
        }
    }

    // `until_commit` takes a key only on PostgreSQL.
    let (url, _) = empty::postgres().await?;
    let locks = with_long_limits(&url).await?;
    let mut tx = PgPool::connect(&url).await?.begin().await?;
    assert_eq!(given(&locks, &mut tx, 1).await?, 1);
    assert_eq!(given(&locks, &mut *tx, 2).await?, 1);

    assert_eq!(Repository { _handler: Shipping, tx: &mut tx }.pay(&locks, 1).await?, 1);
    assert_eq!(Repository { _handler: Shipping, tx: &mut *tx }.pay(&locks, 2).await?, 1);
    assert_refused(Repository { _handler: Billing, tx: &mut *tx }.pay(&locks, 3).await);
    Ok(())
}

#[tokio::test]
async fn g14_the_argument_for_tx_join_makes_no_other_function() -> Outcome {
    #[zk_lock(path = "/a", once(name = "free", skip(result)), locks = locks, retry = 1, transactional)]
    async fn pay<H>(
        locks: &Locks,
        result: u32,
        #[tx(join)] _tx: &mut SqliteConnection,
    ) -> Result<u32, Error> {
        Ok(result)
    }

    #[async_trait::async_trait]
    trait Boxed {
        #[zk_lock(path = "/a", once(name = "boxed", skip(result)), locks = locks, transactional)]
        async fn pay(
            &self,
            locks: &Locks,
            result: u32,
            #[tx(join)] _tx: &mut SqliteConnection,
        ) -> Result<u32, Error> {
            Ok(result)
        }
    }
    impl Boxed for Shipping {}
    impl Boxed for Billing {}

    let (locks, pool) = open().await?;
    assert_eq!(pay::<Shipping>(&locks, 1, &pool).await?, 1);
    assert_eq!(Shipping.pay(&locks, 1, &pool).await?, 1);

    let joined = locks.transaction(async |tx: &mut SqliteConnection| {
        let mut tx = tx.begin().await?;
        assert_eq!(pay::<Shipping>(&locks, 2, &mut tx).await?, 1);
        assert_eq!(pay::<Shipping>(&locks, 3, &mut *tx).await?, 1);
        assert_eq!(Shipping.pay(&locks, 2, &mut tx).await?, 1);
        assert_refused(pay::<Billing>(&locks, 4, &mut tx).await);
        assert_refused(Billing.pay(&locks, 3, &mut tx).await);
        Ok(tx.commit().await?)
    });
    Box::pin(joined).await
}

#[tokio::test]
async fn g14_the_type_of_a_pool_in_self_makes_no_other_function() -> Outcome {
    struct Service<H, P> {
        _handler: H,
        pool: P,
    }
    impl<H, P: Deref<Target = SqlitePool>> Service<H, P> {
        #[zk_lock(path = "/a", once(name = "pool", skip(result)), locks = locks, transactional(pool = &*self.pool))]
        async fn pay(
            &self,
            locks: &Locks,
            result: u32,
            #[tx] _tx: &mut SqliteConnection,
        ) -> Result<u32, Error> {
            Ok(result)
        }
    }

    let (locks, pool) = open().await?;
    assert_eq!(Service { _handler: Shipping, pool: &pool }.pay(&locks, 1).await?, 1);
    assert_eq!(Service { _handler: Shipping, pool: Arc::new(pool.clone()) }.pay(&locks, 2).await?, 1);
    assert_refused(Service { _handler: Billing, pool: &pool }.pay(&locks, 3).await);
    Ok(())
}

#[tokio::test]
async fn g14_a_trait_that_only_has_the_name_of_a_source_exempts_no_type() -> Outcome {
    trait Source {}
    impl Source for Shipping {}
    impl Source for Billing {}

    #[zk_lock(path = "/a", once(name = "import"), locks = locks, transactional)]
    async fn import<S: Source>(locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
        Ok(1)
    }

    let (locks, _pool) = open().await?;
    import::<Shipping>(&locks).await?;
    assert_refused(import::<Billing>(&locks).await);
    Ok(())
}

/// Follows the advice of the refusals.
#[tokio::test]
async fn g14_two_entry_points_share_one_function_and_two_operations_have_two_names() -> Outcome {
    #[zk_lock(path = "/a", once(name = "ship", key = "{event}", skip(result)), locks = locks, transactional)]
    async fn ship(
        locks: &Locks,
        event: impl Display,
        result: u32,
        #[tx] _tx: &mut SqliteConnection,
    ) -> Result<u32, Error> {
        Ok(result)
    }

    #[zk_lock(path = "/a", once(name = "bill", key = "{event}"), locks = locks, transactional)]
    async fn bill(locks: &Locks, event: u32, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
        Ok(3)
    }

    let (locks, _pool) = open().await?;
    let from_webhook = async || ship(&locks, "7", 1).await;
    let from_queue = async || ship(&locks, 7, 2).await;
    assert_eq!((from_webhook().await?, from_queue().await?, bill(&locks, 7).await?), (1, 1, 3));
    Ok(())
}

/// Release 0.1 let such functions share a `name`, and another name would not match their records.
#[tokio::test]
async fn g14_functions_in_different_scopes_may_have_one_name() -> Outcome {
    #[zk_lock(path = "/a", once(name = "pay", scope = "/a"), locks = locks, transactional)]
    async fn first(locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
        Ok(1)
    }

    #[zk_lock(path = "/b", once(name = "pay", scope = "/b"), locks = locks, transactional)]
    async fn second(locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<u32, Error> {
        Ok(2)
    }

    let (locks, _pool) = open().await?;
    assert_eq!((first(&locks).await?, second(&locks).await?), (1, 2));
    Ok(())
}
