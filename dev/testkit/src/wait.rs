use std::time::{Duration, Instant};

use crate::error::Error;

/// Polls `condition` until it returns `true`, or fails once `deadline` has passed.
///
/// Use this function instead of a fixed sleep. It returns as soon as the condition holds, and its
/// error names the condition. The condition is checked at once, then every 10 ms, and one last time
/// after the deadline. The pause after a slow check, such as one that runs `psql`, is up to 200 ms. A
/// check that is still pending at the deadline is cancelled.
///
/// # Errors
///
/// Returns [`Error::Deadline`], which contains `what` and the time waited.
///
/// # Cancel safety
///
/// This function is cancel safe.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), zklock_testkit::Error> {
/// use std::time::Duration;
///
/// let job = tokio::spawn(async { "done" });
/// zklock_testkit::wait_until(Duration::from_secs(5), "the job to end", async || job.is_finished()).await?;
/// # Ok(())
/// # }
/// ```
pub async fn wait_until(
    deadline: Duration,
    what: impl Into<String>,
    mut condition: impl AsyncFnMut() -> bool,
) -> Result<(), Error> {
    const PAUSE: Duration = Duration::from_millis(10);
    const LONGEST_PAUSE: Duration = Duration::from_millis(200);

    let start = Instant::now();
    loop {
        let asked = Instant::now();
        let last = start.elapsed() >= deadline;
        let answer = tokio::time::timeout(deadline.saturating_sub(start.elapsed()).max(PAUSE), condition());
        if answer.await.unwrap_or(false) {
            return Ok(());
        }
        if last {
            return Err(Error::Deadline { waited_for: what.into(), waited: start.elapsed() });
        }
        tokio::time::sleep((asked.elapsed() * 2).clamp(PAUSE, LONGEST_PAUSE)).await;
    }
}

/// Runs an acquire that has little or no wait time, and repeats it while it fails after a second or
/// more. zklock gives a store one second to reply, so such a failure may only show that the machine
/// is slow. This function needs no runtime.
///
/// # Errors
///
/// Returns the first error that comes within a second, or the latest one after half a minute.
pub async fn until_answered<T, E, F>(mut attempt: impl FnMut() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
    const DEADLINE: Duration = Duration::from_secs(30);

    let start = Instant::now();
    loop {
        let asked = Instant::now();
        // The future is boxed so that it does not add to the size of every test's future.
        let result = Box::pin(attempt()).await;
        if result.is_ok() || asked.elapsed() < REPLY_TIMEOUT || start.elapsed() > DEADLINE {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_names_the_condition() {
        let error = wait_until(Duration::from_millis(30), "pigs to fly", async || false).await.unwrap_err();
        assert!(error.to_string().contains("pigs to fly"), "{error}");
    }

    #[tokio::test]
    async fn a_check_that_hangs_times_out() {
        let never = async || std::future::pending().await;
        assert!(wait_until(Duration::from_millis(30), "an answer", never).await.is_err());
    }

    #[tokio::test]
    async fn only_a_slow_failure_is_repeated() {
        let mut delays = [1_000, 0].into_iter();
        let attempt = || {
            let delay = delays.next();
            async move {
                let Some(delay) = delay else { return Ok(()) };
                tokio::time::sleep(Duration::from_millis(delay)).await;
                Err(delay)
            }
        };
        assert_eq!(until_answered(attempt).await, Err(0));
    }

    #[tokio::test]
    async fn polls_until_the_condition_holds() {
        let mut asked = 0;
        let third = async || {
            asked += 1;
            asked == 3
        };
        wait_until(Duration::from_secs(5), "the third question", third).await.unwrap();
        assert_eq!(asked, 3);
    }
}
