//! Protects a write from cancellation.

use tokio::sync::oneshot;

use crate::{
    error::Error,
    store::zookeeper::{errors::AttemptError, session::Session},
};

/// Runs `write` to completion even if the caller is cancelled. In that case the result is dropped,
/// which deletes any ZooKeeper nodes that the result owns.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    session: &Session,
    write: impl Future<Output = Result<T, AttemptError>> + Send + 'static,
) -> Result<T, AttemptError> {
    let (answer, answered) = oneshot::channel();
    session.tasks.spawn(async move { drop(answer.send(write.await)) });
    answered.await.map_err(|_| Error::closed())?
}
