//! A `try_acquire` whose result does not depend on the speed of the machine.

use zklock::{Error, Guard, Lock};

use crate::soon;

/// Adds a try to [`Lock`] that waits for the answer of the store.
pub trait TryUntilAnswered {
    /// Like `try_acquire`, but tries again if the store does not answer within the one second that
    /// a try allows. Such a timeout does not show whether the lock is free. If the store answers
    /// the first try, its answer is returned unchanged.
    fn try_until_answered(self) -> impl Future<Output = Result<Option<Guard>, Error>>;
}

impl TryUntilAnswered for Lock {
    async fn try_until_answered(self) -> Result<Option<Guard>, Error> {
        let tries = async {
            let mut follows_timeout = false;
            loop {
                match self.clone().try_acquire().await {
                    Err(Error::Unavailable { .. }) => follows_timeout = true,
                    // The try that timed out may still have had its entry in the lock's queue. The
                    // store has answered since, so that entry is removed before the next try.
                    Ok(None) if follows_timeout => follows_timeout = false,
                    answer => return answer,
                }
            }
        };
        // The future is boxed so that it does not add to the size of every test's future.
        Box::pin(soon("the store's answer to a try", tries)).await
    }
}
