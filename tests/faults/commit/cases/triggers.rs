//! Tests the errors that a deferred trigger of PostgreSQL raises at COMMIT.

use zklock::{Error, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{LONG, Then, run, write_and},
};

use super::{
    Connection, Shop,
    account::{open, own_once},
};

/// zklock cannot look up the outcome of this call, so the trigger's error must prove it.
#[zk_lock(path = "/imports", timeout = LONG, locks = shop.locks, transactional(pool = shop.pool, unfenced))]
async fn import(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    write_and(tx, 500, Then::Return).await
}

async fn set_trigger(shop: &Shop, check: &str) -> Outcome {
    let text = format!(
        "DROP FUNCTION IF EXISTS balanced CASCADE; \
         CREATE FUNCTION balanced() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {check}; RETURN NULL; END $$; \
         CREATE CONSTRAINT TRIGGER balanced AFTER INSERT ON orders INITIALLY DEFERRED \
         FOR EACH ROW EXECUTE FUNCTION balanced()"
    );
    Ok(run(&mut *shop.direct.acquire().await?, &text).await?)
}

#[tokio::test]
async fn g12_a_refusal_is_final_whatever_its_code() -> Outcome {
    let shop = open().await?;

    for check in [
        "RAISE SQLSTATE 'LG001'",
        "RAISE SQLSTATE '40900'",
        "RAISE integrity_constraint_violation",
        "ASSERT NEW.id = 0",
        "SELECT id INTO STRICT NEW.id FROM orders WHERE id < 0",
        "PERFORM NEW.id::numeric(2)",
    ] {
        set_trigger(&shop, check).await?;

        for result in [own_once(&shop, 500, Then::Return).await, import(&shop).await] {
            let Err(Problem::Lock(error)) = result else { panic!("{check}: {result:?}") };
            assert!(matches!(error, Error::NotCommitted { rolled_back: true, .. }), "{error}");
            assert!(!error.is_retryable(), "{error}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_conflict_or_an_interruption_is_retryable() -> Outcome {
    let shop = open().await?;

    for name in
        ["serialization_failure", "deadlock_detected", "lock_not_available", "query_canceled", "disk_full"]
    {
        set_trigger(&shop, &format!("RAISE {name}")).await?;

        let result = own_once(&shop, 500, Then::Return).await;
        assert!(matches!(&result, Err(Problem::Lock(error)) if error.is_retryable()), "{result:?}");
    }
    Ok(())
}
