//! `flush` waits for the releases that are on their way to the store.

use std::time::Duration;

use anyhow::Result;
use zklock_fixtures::{PATIENCE, with_long_limits};
use zklock_testkit::{Direction, MariaDb, Postgres, Proxy, Redis, ZooKeeper};

#[tokio::test]
async fn flush_waits_until_the_store_has_removed_the_released_locks() -> Result<()> {
    let (redis, chroot) = (Redis::start(&[]).await?, ZooKeeper::shared().await?.chroot("flush").await?);
    let postgres = Postgres::shared().await?.create_database("flush").await?;
    let mariadb = MariaDb::shared().await?.create_database("flush").await?;
    for url in [postgres, mariadb, redis.url(), chroot.url()] {
        let proxy = Proxy::start(&url).await?;
        // A new Redis grants no lock for most of a session timeout, so that timeout must be short.
        let connect = |url: &str| {
            with_long_limits(url).session_timeout(Duration::from_secs(10)).connect_timeout(PATIENCE)
        };
        let (locks, other) = (connect(&proxy.url(&url)).await?, connect(&url).await?);
        let kept = locks.mutex("/kept").acquire().await?;
        let mut all = vec![("/fair", locks.mutex("/fair")), ("/unfair", locks.mutex("/unfair").fair(false))];
        if url == chroot.url() {
            all.push(("/ttl", locks.mutex("/ttl").ttl(PATIENCE)));
        }
        // A release can race with the end of its grant, so repeat each one.
        for (path, lock) in all.iter().cycle().take(30).cloned() {
            let guard = lock.acquire().await?;
            proxy.black_hole(Direction::Both);
            drop(guard);
            assert!(!locks.flush(Duration::from_millis(5)).await, "{url} {path}");
            proxy.let_through();
            assert!(locks.flush(PATIENCE).await && other.inspect(path).await?.is_empty(), "{url} {path}");
        }
        assert!(kept.is_held());
    }
    Ok(())
}
