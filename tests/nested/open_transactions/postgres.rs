use zklock::sqlx;
use zklock_fixtures::{Outcome, Problem, empty::postgres as empty_database, shop::Then};

#[path = "../../common/account.rs"]
mod account;
mod early_commit;
mod fences;
#[path = "../../common/inner.rs"]
mod inner;
mod inner_arguments;
mod inner_failures;
mod joined_endings;
mod sharing;
mod timeouts;
mod transaction;
mod two_writers;
mod waiting;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "SELECT setting::int8 FROM pg_settings WHERE name = 'lock_timeout'";

/// Creates the account `reporter`, which may only read.
const CREATE_REPORTER: &str =
    "CREATE ROLE reporter LOGIN PASSWORD 'reporter'; GRANT pg_read_all_data TO reporter";

/// The rollback to the savepoint of the failed call has unlocked the fence row, which would admit a stale holder.
#[tokio::test]
async fn g02_a_plain_lock_is_fenced_although_a_failed_joined_call_had_its_path() -> Outcome {
    let shop = account::open().await?;
    account::own(&shop, 0, Then::Return).await?;
    let token = || sqlx::query_scalar::<_, Vec<u8>>("SELECT token FROM zklock_fence WHERE path = '/account'");
    let before = token().fetch_one(&shop.direct).await?;

    let body = async |tx: &mut Connection| {
        assert!(account::call_in(&shop, account::Form::Joined, tx, 1, Then::Fail).await.is_err());
        let _guard = shop.locks.mutex("/account").acquire().await?;
        Ok::<_, Problem>(token().fetch_one(&shop.direct).await?)
    };
    assert!(Box::pin(transaction::in_transaction(&shop.locks, body)).await? > before);
    Ok(())
}
