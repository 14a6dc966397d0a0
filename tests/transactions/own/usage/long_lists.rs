//! Every path of a long list is fenced.

use zklock::{Error, sqlx};
use zklock_fixtures::{
    Outcome, Problem,
    shop::stock::{paths, settle},
};

use super::{Connection, Shop};

/// Long enough to need two messages.
const LONG: usize = 300;

async fn advanced_rows(shop: &Shop) -> Outcome<usize> {
    let count = sqlx::query_scalar("SELECT COUNT(*) FROM zklock_fence WHERE LENGTH(attempt) = 16");
    let count: i64 = count.fetch_one(&shop.pool).await?;
    Ok(count.try_into()?)
}

#[zklock::transactional(locks = shop.locks, isolation = "read committed")]
async fn settle_joined(shop: &Shop, key: &str, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    let call = shop.locks.all(paths(LONG)).once("settle joined", key);
    call.run(tx, async |_: &mut Connection| Ok(())).await
}

#[tokio::test]
async fn g02_every_row_of_a_long_list_is_advanced_even_after_a_sweep() -> Outcome {
    let shop = Shop::in_memory().await?;
    settle(&shop, paths(LONG), "new").await?;
    assert_eq!(advanced_rows(&shop).await?, LONG);
    shop.run("DELETE FROM zklock_fence WHERE path LIKE '/accounts/%7'").await?;
    settle(&shop, paths(LONG), "swept").await?;
    assert_eq!(advanced_rows(&shop).await?, LONG);
    shop.run("DELETE FROM zklock_fence WHERE path LIKE '/accounts/%7'").await?;
    settle_joined(&shop, "joined").await?;
    assert_eq!(advanced_rows(&shop).await?, LONG);
    // Without a floor, no row can be created in bulk.
    shop.run("DELETE FROM zklock_fence WHERE path LIKE '/accounts/%7' OR path LIKE 'floor:%'").await?;
    settle(&shop, paths(LONG), "no floor").await?;
    assert_eq!(advanced_rows(&shop).await?, LONG);
    Ok(())
}

#[tokio::test]
async fn g02_one_newer_token_fences_a_long_list() -> Outcome {
    let shop = Shop::in_memory().await?;
    settle(&shop, paths(LONG), "first").await?;
    // Give one row a token above all that the store has issued, and the floor the same token.
    let mut newer = vec![0xff_u8; 14];
    newer[0] = 0xfe;
    for path in ["/accounts/0277", "floor:%"] {
        let mut update = sqlx::QueryBuilder::<super::Database>::new("UPDATE zklock_fence SET token = ");
        update.push_bind(&newer).push(" WHERE path LIKE ").push_bind(path);
        assert_eq!(update.build().execute(&shop.pool).await?.rows_affected(), 1);
    }
    for _ in 0..2 {
        for refused in [settle(&shop, paths(LONG), "own").await, settle_joined(&shop, "joined").await] {
            let Err(Problem::Lock(Error::Fenced { path, .. })) = refused else { panic!("{refused:?}") };
            assert_eq!(path.as_str(), "/accounts/0277");
        }
        // In the second round, the row is created again and must inherit the floor's token.
        shop.run("DELETE FROM zklock_fence WHERE path = '/accounts/0277'").await?;
    }
    Ok(())
}
