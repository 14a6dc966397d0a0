use zklock::{Error, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    payments::postgres::{create, pool},
};

use self::payments::{insert_payment, open, open_at, pay};

mod expiry_race;
mod first_calls;
mod joined;
mod keys;
mod logs;
mod nested_keys;
mod outer;
mod overruns;
mod own_commit;
#[path = "../../../common/payments.rs"]
mod payments;
mod records;
mod repeats;
mod replays;
mod routes;
mod transaction_locks;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;
/// Whether a rollback undoes DDL, as it does any other statement.
const UNDOES_DDL: bool = true;
/// SQL that expires every record that has an expiry time.
const AGE: &str =
    "UPDATE zklock_once SET expires_at = now() - interval '1 hour' WHERE expires_at IS NOT NULL";

/// Pays, and then calls another function that has the same name and key. That function needs `other` locks, because
/// a name belongs to one function of a `Locks`.
#[zk_lock(
    path = "/shared/{account}",
    once(name = "shared", key = "{key}", skip(other, account)),
    locks = shop.locks,
    transactional
)]
async fn pay_twice(
    shop: &Shop,
    other: &Shop,
    account: u32,
    key: &str,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    insert_payment(tx, key, 1).await?;
    pay_until_commit(other, tx, account + 1, key).await
}

#[zk_lock(
    path = "/shared/{account}",
    once(name = "shared", key = "{key}", skip(account)),
    locks = shop.locks,
    until_commit = tx
)]
async fn pay_until_commit(shop: &Shop, tx: &mut Connection, account: u32, key: &str) -> Result<(), Problem> {
    insert_payment(tx, key, 1).await.map(drop)
}

#[tokio::test]
async fn g14_until_commit_refuses_the_key_of_the_call_around_it() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "creates the tables", 1).await?;

    let other = open_at(&shop.url).await?;
    let refused = Box::pin(pay_twice(&shop, &other, 1, "key")).await;
    let Err(Problem::Lock(error @ Error::Config { .. })) = refused else { panic!("{refused:?}") };
    assert!(error.to_string().contains("inside of itself"), "{error}");
    assert_eq!((shop.count("payments").await?, shop.count("zklock_once").await?), (1, 1));
    Ok(())
}
