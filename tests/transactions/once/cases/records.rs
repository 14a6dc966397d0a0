use zklock::{Error, Locks, once_table_sql, sqlx::QueryBuilder, zk_lock};
use zklock_fixtures::{Outcome, Problem, until};

use super::{
    AGE, Connection, Database, Shop,
    outer::in_transaction,
    payments::{insert_payment, open, open_at, pay, pay_unfenced},
};

#[zk_lock(
    path = "/kept/{path}",
    once(name = "pay_kept", key = "{key}", skip(path), keep = "30h"),
    locks = shop.locks,
    transactional
)]
async fn pay_kept(shop: &Shop, path: &str, key: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert_payment(tx, key, 1).await
}

#[tokio::test]
async fn g14_a_record_is_replayed_for_its_retention_period() -> Outcome {
    let shop = open().await?;
    let first = pay_kept(&shop, "a", "key").await?;
    let for_ever = pay(&shop, 1, "key", 1).await?;
    assert_eq!(pay_kept(&shop, "a", "key").await?, first);
    shop.run(AGE).await?;
    // An expired key is free again, even if its record has not been deleted yet.
    let second = pay_kept(&shop, "a", "key").await?;
    assert_ne!(second, first);
    assert_eq!(pay_kept(&shop, "a", "key").await?, second);
    assert_eq!(pay(&shop, 1, "key", 1).await?, for_ever);
    Ok(())
}

#[tokio::test]
async fn g02_a_fenced_holder_gets_a_stored_result_but_claims_no_key() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "old", 1).await?;
    shop.run("UPDATE zklock_once SET expires_at = created_at").await?;
    shop.run(AGE).await?;
    let first = pay(&shop, 1, "done", 1).await?;
    let mut newer = QueryBuilder::<Database>::new("UPDATE zklock_fence SET token = ");
    newer.push_bind(vec![0xfe_u8; 14]).build().execute(&shop.pool).await?;
    assert_eq!(pay(&shop, 1, "done", 1).await?, first);
    for key in ["new", "old"] {
        let refused = pay(&shop, 1, key, 1).await;
        assert!(matches!(refused, Err(Problem::Lock(Error::Fenced { .. }))), "{key}: {refused:?}");
    }
    assert_eq!((shop.count("payments").await?, shop.count("zklock_once").await?), (2, 2));
    Ok(())
}

#[tokio::test]
async fn g14_old_records_are_swept_automatically() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "for ever", 1).await?;
    for key in 0..20 {
        pay_kept(&shop, "a", &key.to_string()).await?;
    }
    shop.run(AGE).await?;
    // Use a new instance, which cleans up at once. The next cleanup of `shop` may be a minute away.
    let another = open_at(&shop.url).await?;
    pay_kept(&another, "a", "new").await?;
    until("the old ones to be deleted", async || shop.count("zklock_once").await.is_ok_and(|left| left == 2))
        .await
}

#[tokio::test]
async fn g14_old_records_are_swept_although_all_calls_join() -> Outcome {
    let shop = open().await?;
    // `pay` has no `keep`, so this call does not start a cleanup.
    pay(&shop, 1, "old", 1).await?;
    shop.run("UPDATE zklock_once SET expires_at = created_at").await?;
    shop.run(AGE).await?;
    let another = open_at(&shop.url).await?;
    let call = another.locks.mutex("/a").once("payment", "new").keep(std::time::Duration::from_hours(1));
    let body = async |tx: &mut Connection| insert_payment(tx, "", 1).await;
    in_transaction(&another.locks, async |outer| call.run(outer, body).await).await?;
    until("the old one to be deleted", async || shop.count("zklock_once").await.is_ok_and(|left| left == 1))
        .await
}

#[tokio::test]
async fn g14_the_table_is_created_only_if_migration_is_allowed() -> Outcome {
    let shop = open().await?;
    let strict = async || {
        let locks = Locks::builder("memory:").migrate(false).pool(shop.pool.clone()).connect().await?;
        Outcome::Ok(Shop::at(&shop.url, locks, shop.pool.clone())?)
    };
    // Create the fence table by hand, so that only the `once` table is missing.
    let fence = zklock::fence_table_sql::<Database>();
    shop.run(fence).await?;
    for unfenced in [false, true] {
        let strict = strict().await?;
        let refused =
            if unfenced { pay_unfenced(&strict, 1, "a").await } else { pay(&strict, 1, "a", 1).await };
        let Err(Problem::Lock(error @ Error::Config { .. })) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains(once_table_sql::<Database>()), "{error}");
    }
    shop.run(once_table_sql::<Database>()).await?;
    shop.run(once_table_sql::<Database>()).await?;
    let first = pay(&strict().await?, 1, "a", 1).await?;
    assert_eq!(pay(&shop, 1, "a", 1).await?, first);
    Ok(())
}

#[tokio::test]
async fn g14_once_works_without_the_attribute() -> Outcome {
    let shop = open().await?;
    let call = |key: &str, cents: &str| shop.locks.mutex("/accounts/1").once("payment", key).same(cents);
    let body = async |tx: &mut Connection| insert_payment(tx, "", 1).await;
    // Spawn the call as a server would, which requires its future to be `Send`.
    let task = tokio::spawn({
        let (call, pool) = (call("a", "1"), shop.pool.clone());
        async move { call.run(&pool, async |tx: &mut Connection| insert_payment(tx, "", 1).await).await }
    });
    let first = task.await??;
    assert_eq!(call("a", "1").run(&shop.pool, body).await?, first);
    let refused = call("a", "2").run(&shop.pool, body).await;
    assert!(matches!(refused, Err(Problem::Lock(Error::KeyReused { .. }))), "{refused:?}");
    let refused = call(" ", "1").run(&shop.pool, body).await;
    assert!(matches!(refused, Err(Problem::Lock(Error::InvalidKey { .. }))), "{refused:?}");
    let refused = call("c", "1").keep(std::time::Duration::ZERO).run(&shop.pool, body).await;
    assert!(matches!(refused, Err(Problem::Lock(Error::Config { .. }))), "{refused:?}");
    let failed = call("b", "1")
        .run(&shop.pool, async |tx: &mut Connection| insert_payment(tx, "fails", 1).await)
        .await;
    assert!(matches!(failed, Err(Problem::Own(_))), "{failed:?}");
    assert_eq!(shop.count("zklock_once").await?, 1);
    let joined = in_transaction(&shop.locks, async |outer| call("b", "1").run(outer, body).await).await?;
    assert_eq!(call("b", "1").run(&shop.pool, body).await?, joined);
    assert_eq!(shop.count("payments").await?, 2);
    Ok(())
}
