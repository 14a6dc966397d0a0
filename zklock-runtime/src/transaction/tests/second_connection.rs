//! Tests the connections on which zklock runs statements beside an open transaction.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{
    database::{SHARED, TestDatabase},
    lab::{Lab, soon, until},
    on_each_server,
};
use crate::transaction::pool::second_connection::{IfPoolIsFull, run};

on_each_server!(
    full_pools_on_one_server_each_read_their_own_database,
    failed_work_leaves_no_transaction_in_the_pool,
    cancelled_work_leaves_no_transaction_in_the_pool,
);

async fn full_pools_on_one_server_each_read_their_own_database<DB: TestDatabase>() {
    let labs = [Lab::<DB>::new().await, Lab::<DB>::new().await];

    for (id, lab) in (1..).zip(&labs) {
        let mut only_connection = lab.pool.acquire().await.unwrap();
        DB::insert(&mut only_connection, id).await.unwrap();

        // An attempt has a time limit, and competes with other tests for the server's second connections.
        let read = async {
            loop {
                let attempt = run(&lab.pool, IfPoolIsFull::Connect, None, |second| Box::pin(DB::ids(second)));
                if let Some(ids) = attempt.await {
                    break ids;
                }
            }
        };
        assert_eq!(soon(read).await, [SHARED, id]);
    }
}

async fn failed_work_leaves_no_transaction_in_the_pool<DB: TestDatabase>() {
    let lab = with_idle_connection::<DB>().await;
    let begun = Arc::new(Notify::new());

    let work = run::<DB, ()>(&lab.pool, IfPoolIsFull::GiveUp, None, |second| {
        let begun = begun.clone();
        Box::pin(async move {
            DB::run(second, "BEGIN").await?;
            begun.notify_one();
            Err(sqlx::Error::RowNotFound)
        })
    });
    assert_eq!(work.await, None);
    soon(begun.notified()).await;

    lab.assert_clean(1).await;
}

async fn cancelled_work_leaves_no_transaction_in_the_pool<DB: TestDatabase>() {
    let lab = with_idle_connection::<DB>().await;
    let begun = Arc::new(Notify::new());

    let work = run::<DB, ()>(&lab.pool, IfPoolIsFull::GiveUp, None, |second| {
        let begun = begun.clone();
        Box::pin(async move {
            DB::run(second, "BEGIN").await?;
            begun.notify_one();
            std::future::pending().await
        })
    });
    tokio::select! {
        _ = work => panic!("the work has not begun its transaction"),
        () = begun.notified() => {}
    }

    lab.assert_clean(1).await;
}

async fn with_idle_connection<DB: TestDatabase>() -> Lab<DB> {
    let lab = Lab::<DB>::new().await;
    drop(lab.pool.acquire().await.unwrap());
    until(async || lab.pool.num_idle() == 1).await;
    lab
}
