//! Mutexes of 6e8f078 and of today's code on ZooKeeper.

use tokio::{sync::Mutex, time::timeout, try_join};

use crate::{
    support::{Outcome, SOON, chroot, until, until_answered},
    versions::{Service, new, v6e8f078 as old},
};

const NO_DATABASE: &str = "sqlite::memory:";

#[tokio::test]
async fn g01_a_new_process_waits_for_an_old_holder() -> Outcome {
    timeout(SOON, waits_for::<new::OnSqlite, old::OnSqlite>()).await?
}

#[tokio::test]
async fn g01_an_old_process_waits_for_a_new_holder() -> Outcome {
    timeout(SOON, waits_for::<old::OnSqlite, new::OnSqlite>()).await?
}

async fn waits_for<Waiter: Service, Holder: Service>() -> Outcome {
    let chroot = chroot().await?;
    let holder = Holder::open(&chroot.url(), NO_DATABASE, 1).await?;
    let waiter = Waiter::open(&chroot.url(), NO_DATABASE, 1).await?;
    for fair in [true, false] {
        let first = holder.acquire(fair).await?;
        let before = Holder::token(&first);
        assert!(until_answered(|| waiter.try_acquire(fair)).await?.is_none(), "two holders, fair: {fair}");
        let release = async {
            until("the waiter to queue up", async || waiter.holds_and_waits() == (0, 1)).await?;
            Holder::release(first).await
        };
        let (second, ()) = try_join!(waiter.acquire(fair), release)?;
        assert!(until_answered(|| holder.try_acquire(fair)).await?.is_none(), "two holders, fair: {fair}");
        let after = Waiter::token(&second);
        assert_eq!(before.0, after.0, "the ensembles differ, fair: {fair}");
        assert!(before.1 < after.1, "{after:?} was granted after {before:?}, fair: {fair}");
        Waiter::release(second).await?;
    }
    holder.close().await;
    waiter.close().await;
    Ok(())
}

#[tokio::test]
async fn g09_old_and_new_processes_are_served_in_the_order_of_asking() -> Outcome {
    timeout(SOON, are_in_order::<old::OnSqlite, new::OnSqlite>()).await??;
    timeout(SOON, are_in_order::<new::OnSqlite, old::OnSqlite>()).await?
}

async fn are_in_order<One: Service, Other: Service>() -> Outcome {
    let chroot = chroot().await?;
    let (first, third) =
        (One::open(&chroot.url(), NO_DATABASE, 1).await?, One::open(&chroot.url(), NO_DATABASE, 1).await?);
    let second = Other::open(&chroot.url(), NO_DATABASE, 1).await?;
    let held = first.acquire(true).await?;
    let served = Mutex::new(Vec::new());
    let queue_is = async |length| {
        until("the next waiter to queue up", async || first.queue().await.is_ok_and(|queue| queue == length))
            .await
    };
    try_join!(
        async {
            let held = second.acquire(true).await?;
            served.lock().await.push("second");
            Other::release(held).await
        },
        async {
            queue_is(2).await?;
            let held = third.acquire(true).await?;
            served.lock().await.push("third");
            One::release(held).await
        },
        async {
            queue_is(3).await?;
            One::release(held).await
        },
    )?;
    assert_eq!(*served.lock().await, ["second", "third"]);
    first.close().await;
    second.close().await;
    third.close().await;
    Ok(())
}
