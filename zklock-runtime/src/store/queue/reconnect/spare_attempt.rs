//! Overlaps two attempts to connect. An attempt that hangs looks like a slow login, so it can neither be
//! cancelled early nor be awaited alone until the lease ends.

use std::time::Duration;

use tokio::time::sleep;

use crate::{boxed::BoxFuture, error::Error};

/// Returns the result of `first`, unless `spare`, which starts after `delay`, succeeds sooner.
///
/// The failure of `spare` is ignored, because `first` may occupy the last connection that the server allows.
pub(super) async fn race<T>(
    first: BoxFuture<'static, Result<T, Error>>,
    delay: Duration,
    spare: BoxFuture<'static, Result<T, Error>>,
) -> Result<T, Error> {
    let delayed = async {
        sleep(delay).await;
        spare.await
    };

    tokio::select! {
        biased;
        result = first => result,
        Ok(connection) = delayed => Ok(connection),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn after(
        seconds: u32,
        result: Result<&'static str, Error>,
    ) -> BoxFuture<'static, Result<&'static str, Error>> {
        Box::pin(async move {
            sleep(seconds * SECOND).await;
            result
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_outlasts_a_spare_that_fails() {
        let result = race(after(5, Ok("first")), SECOND, after(0, Err(Error::closed()))).await;
        assert_eq!(result.unwrap(), "first");
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_replaces_an_attempt_that_hangs() {
        let result = race(after(60, Ok("first")), SECOND, after(3, Ok("spare"))).await;
        assert_eq!(result.unwrap(), "spare");
    }
}
