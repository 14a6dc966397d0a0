//! Tests of `drain`, `close` and `shutdown`, and of a runtime that ends while it has locks or unfinished work.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod closing;
#[cfg(feature = "_all-tests")]
mod commit_work;
mod draining;
#[cfg(feature = "_all-tests")]
mod flush;
#[cfg(feature = "_all-tests")]
mod graceful;
mod lists;
#[cfg(feature = "_all-tests")]
mod runtime_end;
mod server;
#[cfg(unix)]
mod signals;
#[cfg(feature = "_all-tests")]
mod unreceived_grant;

#[cfg(unix)]
mod roles {
    #[tokio::test]
    #[ignore = "the entry point of a child process"]
    async fn child() -> zklock_fixtures::Outcome {
        crate::signals::child().await
    }
}

#[cfg(feature = "_all-tests")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("mariadb::", &["runtime_end::"]).await?)
}
