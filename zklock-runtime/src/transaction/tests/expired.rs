//! Tests the statement that makes room for a new call with an expired idempotency key.

use std::time::Duration;

use super::{database::TestDatabase, lab::Lab, on_each_database};
use crate::{
    path::{LockPath, list::Paths},
    transaction::{
        driver::records::{Claimed, Scope},
        once_key::Once,
        pool::tables::ONCE_TABLE,
    },
};

on_each_database!(g14_a_record_is_deleted_only_if_it_has_expired);

/// Another call can replace the expired record after this call has read it.
async fn g14_a_record_is_deleted_only_if_it_has_expired<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    DB::run(&mut lab.beside.acquire().await.unwrap(), DB::ONCE_TABLE).await.unwrap();
    let paths = Paths::from(LockPath::new("/a").unwrap());
    let expire_all = if DB::IN_PROCESS {
        "UPDATE zklock_once SET expires_at = 1"
    } else {
        "UPDATE zklock_once SET expires_at = '2001-01-01'"
    };

    for keep in [Some(Duration::from_hours(1)), None] {
        let once = Once::named(&paths, "pay", "key", None, keep).unwrap();
        let mut tx = lab.pool.begin().await.unwrap();
        assert_eq!(
            DB::insert_record(&mut tx, Scope::Joined, ONCE_TABLE, &once).await.unwrap(),
            Claimed::First
        );

        DB::expire(&mut tx, Scope::Joined, ONCE_TABLE, &once).await.unwrap();
        let record = DB::read_record(&mut tx, ONCE_TABLE, &once).await.unwrap();
        assert!(record.is_some(), "a live record with a `keep` of {keep:?} was deleted");

        DB::run(&mut tx, expire_all).await.unwrap();
        DB::expire(&mut tx, Scope::Joined, ONCE_TABLE, &once).await.unwrap();
        assert!(DB::read_record(&mut tx, ONCE_TABLE, &once).await.unwrap().is_none());
        tx.rollback().await.unwrap();
    }
}
