use tokio::sync::oneshot;

use crate::{
    error::Error,
    store::zookeeper::{answer::Setback, session::Session},
};

/// Runs `write` to its end even if the caller leaves. Its result is then dropped, which deletes any new nodes.
pub(super) async fn uncancelled<T: Send + 'static>(
    session: &Session,
    write: impl Future<Output = Result<T, Setback>> + Send + 'static,
) -> Result<T, Setback> {
    let (answer, answered) = oneshot::channel();
    session.tasks.spawn(async move { drop(answer.send(write.await)) });
    answered.await.map_err(|_| Error::Closed)?
}
