//! Overlaps attempts to connect. An attempt that hangs looks like a slow login, so it can neither be
//! cancelled early nor be awaited alone until the lease ends.

use std::time::Duration;

use tokio::{task::JoinSet, time::sleep};

use crate::{error::Error, store::BoxFuture};

/// Returns the result of `first`, unless a spare attempt succeeds sooner. This function calls `spare`
/// after each `interval` in which no attempt has ended. Dropping the future cancels all attempts.
///
/// The failure of a spare attempt is ignored, because `first` may occupy the last connection that
/// the server allows.
pub(super) async fn race<T: Send + 'static>(
    mut first: BoxFuture<Result<T, Error>>,
    interval: Duration,
    mut spare: impl FnMut() -> Option<BoxFuture<Result<T, Error>>>,
) -> Result<T, Error> {
    let mut spares = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            result = &mut first => return result,
            Some(result) = spares.join_next() => {
                if let Ok(Ok(connection)) = result {
                    return Ok(connection);
                }
            }
            () = sleep(interval) => {
                if let Some(attempt) = spare() {
                    spares.spawn(attempt);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn after(seconds: u32, result: Result<&'static str, Error>) -> BoxFuture<Result<&'static str, Error>> {
        Box::pin(async move {
            sleep(seconds * SECOND).await;
            result
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_outlasts_spares_that_fail() {
        let result = race(after(5, Ok("first")), SECOND, || Some(after(0, Err(Error::Closed)))).await;
        assert_eq!(result.unwrap(), "first");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_spare_is_not_cancelled_by_the_next() {
        let result = race(after(60, Ok("first")), SECOND, || Some(after(3, Ok("spare")))).await;
        assert_eq!(result.unwrap(), "spare");
    }
}
