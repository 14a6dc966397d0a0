use std::time::Duration;

use zklock::Error;
use zklock_fixtures::{Outcome, chroot, patient, soon};
use zklock_testkit::Proxy;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::test]
async fn g12_an_unconfirmed_release_of_a_lock_with_a_ttl_is_an_error() -> Outcome {
    let url = chroot().await?.url();
    let proxy = Proxy::start(zklock_testkit::ZooKeeper::shared().await?.connect_string()).await?;
    let holder = patient(&proxy.url(&url)).session_timeout(Duration::from_secs(4)).await?;
    let other = patient(&url).await?;
    holder.mutex("/confirmed").ttl(HOUR).acquire().await?.release().await?;
    let one = holder.mutex("/one").ttl(HOUR).acquire().await?;
    let list = holder.all(["/first", "/second"]).ttl(HOUR).acquire().await?;

    proxy.refuse();
    proxy.cut();
    let released = soon("the releases", async { tokio::join!(one.release(), list.release()) }).await;
    for released in <[_; 2]>::from(released) {
        let Err(error @ Error::Unavailable { .. }) = released else { panic!("{released:?}") };
        assert!(error.to_string().contains("until its TTL expires"), "{error}");
    }

    // The releases continue in the background.
    proxy.heal()?;
    let next = other.all(["/one", "/first", "/second"]).acquire();
    Ok(soon("the locks to be free", next).await?.release().await?)
}
