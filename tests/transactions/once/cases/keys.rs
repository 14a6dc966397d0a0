use zklock::{Error, LockPath, zk_lock};
use zklock_fixtures::{Outcome, Problem};

use super::{
    Connection, Shop,
    payments::{insert_payment, open, open_at, pay},
};

#[zk_lock(
    path = "/accounts/{number}",
    once(name = "refund", key = "{number} {key}"),
    locks = shop.locks,
    transactional
)]
async fn refund(shop: &Shop, number: i64, key: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert_payment(tx, key, 1).await
}

/// A later release of `pay`, which has another Rust path and a second lock.
#[zk_lock(
    path = ["/accounts/{account}", "/merchants/{merchant}"],
    once(name = "pay", key = "{key}", same = "{amount}", skip(account, merchant)),
    locks = shop.locks,
    transactional
)]
async fn pay_merchant(
    shop: &Shop,
    account: i64,
    merchant: i64,
    key: &str,
    amount: i64,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    insert_payment(tx, key, amount).await
}

#[zk_lock(
    path = LockPath::from_segments(["shops", branch]),
    once(name = "order", key = "{tenant}/{key}", skip(branch), scope = path),
    locks = shop.locks,
    transactional
)]
async fn order(
    shop: &Shop,
    branch: &str,
    tenant: &str,
    key: &str,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    insert_payment(tx, key, 1).await
}

#[zk_lock(
    path = ["/accounts/{id}" for id in ids],
    once(name = "settle", key = "{key}", skip(ids)),
    locks = shop.locks,
    transactional
)]
async fn settle(shop: &Shop, ids: Vec<i64>, key: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert_payment(tx, key, 1).await
}

#[zk_lock(
    path = ["/accounts/{one}", "/accounts/{other}"],
    once(name = "marry", scope = path),
    locks = shop.locks,
    transactional
)]
async fn marry(shop: &Shop, one: i64, other: i64, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert_payment(tx, "a", 1).await
}

#[zk_lock(path = "/migrations", once(name = "migrate once"), locks = shop.locks, transactional)]
async fn migrate_here(shop: &Shop, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert_payment(tx, "a", 1).await
}

#[zk_lock(path = "/startup", once(name = "migrate once"), locks = shop.locks, transactional)]
async fn migrate_there(shop: &Shop, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    insert_payment(tx, "a", 1).await
}

#[zk_lock(
    path = "/accounts/{account}",
    once(name = "shop::pay", key = "{account} {key}", same = "{amount}", scope = "/accounts/{}"),
    locks = shop.locks,
    transactional
)]
async fn pay_in_scope(
    shop: &Shop,
    account: i64,
    key: &str,
    amount: i64,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    insert_payment(tx, key, amount).await
}

/// Returns the message of a `KeyReused`.
fn reuse(result: Result<i64, Problem>) -> String {
    let Err(Problem::Lock(error @ Error::KeyReused { .. })) = result else { panic!("{result:?}") };
    assert!(!error.is_retryable() && !error.to_string().contains("new key"), "{error}");
    error.to_string()
}

#[tokio::test]
async fn g14_a_key_survives_a_moved_function_and_a_further_path() -> Outcome {
    let shop = open().await?;
    let later = open_at(&shop.url).await?;
    let old = pay(&shop, 1, "old", 5).await?;
    assert_eq!(pay_merchant(&later, 1, 7, "old", 5).await?, old);
    let new = pay_merchant(&later, 1, 7, "new", 5).await?;
    assert_eq!(pay(&shop, 1, "new", 5).await?, new);

    assert_eq!(migrate_here(&shop).await?, migrate_there(&later).await?);
    assert_eq!(shop.count("payments").await?, 3);
    Ok(())
}

#[tokio::test]
async fn g14_a_key_that_has_committed_under_other_paths_is_refused() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "a", 5).await?;
    let message = reuse(pay(&shop, 2, "a", 5).await);
    assert!(message.contains("has committed under another path, \"/accounts/1\""), "{message}");
    let other = open_at(&shop.url).await?;
    let by_hand = other.locks.mutex("/accounts/2").once("pay", "a");
    reuse(by_hand.run(&shop.pool, async |tx: &mut Connection| insert_payment(tx, "a", 5).await).await);

    let short = settle(&shop, (1..3).collect(), "short").await?;
    assert_eq!(settle(&shop, (2..4).collect(), "short").await?, short);
    assert_eq!(settle(&shop, (2..60).collect(), "short").await?, short);
    reuse(settle(&shop, (3..5).collect(), "short").await);
    reuse(settle(&shop, (3..60).collect(), "short").await);
    assert_eq!(shop.count("payments").await?, 2);
    Ok(())
}

#[tokio::test]
async fn g14_a_list_that_is_too_long_for_its_record_is_not_replayed_for_other_paths() -> Outcome {
    let shop = open().await?;
    let first = settle(&shop, (100..140).collect(), "a").await?;
    reuse(settle(&shop, (200..240).collect(), "a").await);
    reuse(settle(&shop, (200..201).collect(), "a").await);

    assert_eq!(settle(&shop, (100..140).rev().collect(), "a").await?, first);
    for ids in [99..141, 101..140, 100..101] {
        assert_eq!(settle(&shop, ids.collect(), "a").await?, first);
    }
    // The record has no room for the only common path.
    let message = reuse(settle(&shop, (139..141).collect(), "a").await);
    assert!(message.contains("only the first paths"), "{message}");
    assert_eq!(shop.count("payments").await?, 1);
    Ok(())
}

#[tokio::test]
async fn g14_the_hashed_list_of_an_earlier_release_is_replayed_only_for_that_list() -> Outcome {
    /// What release 0.3.0 stores for the accounts 100 to 139.
    const HASH: &str = "sha256:64f47477ca3bf2104a75d194c9a97e011d85bf56475e143b647924765478f7f1";

    let shop = open().await?;
    let first = settle(&shop, (100..140).collect(), "a").await?;
    shop.run(&format!("UPDATE zklock_once SET path = '{HASH}'")).await?;

    assert_eq!(settle(&shop, (100..140).rev().collect(), "a").await?, first);
    for ids in [200..240, 200..201, 100..141] {
        reuse(settle(&shop, ids.collect(), "a").await);
    }
    assert_eq!(shop.count("payments").await?, 1);
    Ok(())
}

/// Uses keys that a collation, a driver or an index might treat as equal, or might reject.
#[tokio::test]
async fn g14_keys_that_differ_in_the_last_byte_are_distinct() -> Outcome {
    let shop = open().await?;
    let long = "x".repeat(20_000);
    let keys = [
        "a",
        "A",
        "a ",
        " a",
        "a\0",
        "a\0\0",
        "a\t",
        "ä",
        "a\u{308}",
        "Ä",
        "ss",
        "ß",
        "\u{1f600}",
        "\u{1f601}",
        "'",
        "\\",
        "\\\\",
        "%",
        "NULL",
        "0",
        "00",
        "0.0",
        &long[..512],
        &long[..513],
        &long,
        &format!("{long}y"),
    ];
    let mut answers = Vec::new();
    for key in keys {
        answers.push(pay(&shop, 1, key, 1).await?);
    }
    for (key, answer) in keys.iter().zip(&answers) {
        assert_eq!(pay(&shop, 1, key, 1).await?, *answer, "{:?}", key.get(..20));
    }
    assert_eq!(shop.count("payments").await?, i64::try_from(keys.len())?);
    Ok(())
}

#[tokio::test]
async fn g14_an_empty_key_is_refused_before_anything_is_locked() -> Outcome {
    let shop = open().await?;
    let guard = shop.locks.mutex("/accounts/1").acquire().await?;
    for key in ["", " ", "\t\n"] {
        let refused = pay(&shop, 1, key, 1).await;
        let Err(Problem::Lock(error @ Error::InvalidKey { .. })) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains("`key`"), "{error}");
        assert!(!error.is_retryable());
    }
    guard.release().await?;
    Ok(())
}

#[tokio::test]
async fn g14_functions_with_different_names_can_use_one_key_on_one_path() -> Outcome {
    let shop = open().await?;
    let (paid, refunded) = (pay(&shop, 1, "1 a", 1).await?, refund(&shop, 1, "a").await?);
    assert_ne!(paid, refunded);
    assert_eq!(shop.count("zklock_once WHERE once_key = '1 a'").await?, 2);
    assert_eq!((pay(&shop, 1, "1 a", 1).await?, refund(&shop, 1, "a").await?), (paid, refunded));
    Ok(())
}

#[tokio::test]
async fn g14_with_the_path_as_its_scope_each_path_has_its_own_keys() -> Outcome {
    let shop = open().await?;
    let first = order(&shop, "1", "a", "b").await?;
    assert_eq!(order(&shop, "1", "a", "b").await?, first);
    assert_ne!(order(&shop, "2", "a", "b").await?, first);
    assert_ne!(order(&shop, "1", "a/", "b").await?, order(&shop, "1", "a", "/b").await?);

    // Without a key, the call runs once for each set of paths, regardless of their order.
    let first = marry(&shop, 1, 2).await?;
    assert_eq!(marry(&shop, 2, 1).await?, first);
    assert_ne!(marry(&shop, 1, 3).await?, first);
    assert_ne!(marry(&shop, 1, 1).await?, first);
    Ok(())
}

#[tokio::test]
async fn g14_functions_that_share_a_scope_do_not_replay_each_other() -> Outcome {
    let shop = open().await?;
    let other = open_at(&shop.url).await?;
    let by_hand = |name: &str| other.locks.mutex("/accounts/1").once("/accounts/{}", "1 a").name(name);
    let body = async |tx: &mut Connection| insert_payment(tx, "a", 5).await;

    let first = pay_in_scope(&shop, 1, "a", 5).await?;
    assert_eq!(by_hand("shop::pay").run(&shop.pool, body).await?, first);
    let message = reuse(by_hand("shop::refund").run(&shop.pool, body).await);
    assert!(message.contains("belongs to `shop::pay`, and this is `shop::refund`"), "{message}");

    let unnamed = by_hand(" ").run(&shop.pool, body).await;
    assert!(matches!(unnamed, Err(Problem::Lock(Error::Config { .. }))), "{unnamed:?}");
    assert_eq!(shop.count("payments").await?, 1);
    Ok(())
}

#[tokio::test]
async fn g14_same_is_stored_as_a_hash_that_depends_on_the_key() -> Outcome {
    let shop = open().await?;
    let first = pay(&shop, 1, "a", 5).await?;
    pay(&shop, 1, "b", 5).await?;
    let hashes =
        "(SELECT DISTINCT parameters FROM zklock_once WHERE parameters LIKE 'sha256:keyed:%') AS hashes";
    assert_eq!(shop.count(hashes).await?, 2);

    assert_eq!(pay(&shop, 1, "a", 5).await?, first);
    assert!(reuse(pay(&shop, 1, "a", 6).await).contains("other parameters"));
    Ok(())
}

#[tokio::test]
async fn g14_a_closure_and_an_attribute_read_the_hashes_of_each_other() -> Outcome {
    let shop = open().await?;
    let other = open_at(&shop.url).await?;
    let by_hand = async |key: &str, same: &str| {
        let call = other.locks.mutex("/accounts/1").once("pay", key).same(same);
        call.run(&other.pool, async |tx: &mut Connection| insert_payment(tx, "a", 5).await).await
    };

    let first = by_hand("closure", "5").await?;
    assert_eq!(pay(&shop, 1, "closure", 5).await?, first);
    reuse(pay(&shop, 1, "closure", 6).await);

    let first = pay(&shop, 1, "attribute", 5).await?;
    assert_eq!(by_hand("attribute", "5").await?, first);
    reuse(by_hand("attribute", "6").await);
    Ok(())
}
