//! Long lists of paths, on a MariaDB store behind a proxy.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use zklock::Locks;
use zklock_fixtures::{Outcome, store::Store, with_long_limits};
use zklock_testkit::Proxy;

pub(crate) fn paths(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("/item-{number:03}")).collect()
}

pub(crate) async fn behind_proxy() -> Outcome<(Store, Proxy, Locks)> {
    let store = Store::mariadb().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = with_long_limits(&proxy.url(&store.url)).await?;
    Ok((store, proxy, locks))
}
