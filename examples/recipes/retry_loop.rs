//! Repeats a transaction that has no option `retry`, such as a closure's. `charge` stands for your body.
//!
//! Put the loop around exactly one transaction, whose body commits nothing by itself. It would otherwise repeat
//! committed work.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use zklock::{Error, Locks, sqlx::PgConnection};

use super::charge;

pub(crate) async fn pay(locks: &Locks) -> anyhow::Result<()> {
    let mut pauses = [20, 40, 80].into_iter();
    loop {
        let body = async |tx: &mut PgConnection| charge(tx).await;
        let result = locks.mutex("/orders/42").transaction(body).await;
        let (Err(error), Some(longest)) = (&result, pauses.next()) else { return result };
        let is_final =
            matches!(error.downcast_ref().map(Error::kind), Some("busy" | "unavailable" | "overloaded"));
        if is_final || zklock::may_have_committed(&**error) || !zklock::is_retryable(&**error) {
            return result;
        }
        // A random pause keeps the calls that failed together from meeting again.
        tokio::time::sleep(Duration::from_millis(RandomState::new().hash_one(()) % longest)).await;
    }
}
