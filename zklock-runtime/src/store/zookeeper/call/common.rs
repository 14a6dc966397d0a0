//! The state that all calls share, including the current session.

use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    background::thread::Background,
    error::Error,
    store::zookeeper::{
        config::Config,
        errors::AttemptError,
        session::{Session, io::Tasks},
        shared::Recipe,
    },
};

/// The state that is common to all calls of one `Locks`.
pub(crate) struct Common {
    pub(crate) background: Arc<Background>,
    pub(crate) tasks: Tasks,
    pub(crate) config: Arc<Config>,
    pub(crate) current: watch::Receiver<Current>,
    pub(crate) recipe: Recipe,
}

impl Common {
    /// Runs `task` on the current session, and again on the next session if the current one ends
    /// first.
    pub(crate) async fn on_any_session<T, F>(&self, task: impl Fn(Arc<Session>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, AttemptError>>,
    {
        let mut last = None;
        loop {
            let session = live(&self.current, last.as_ref()).await?;
            match task(session.clone()).await {
                Ok(done) => return Ok(done),
                Err(AttemptError::Failed(error)) => return Err(error),
                Err(AttemptError::SessionOver) => last = Some(session),
            }
        }
    }
}

/// The session that calls currently use.
#[derive(Clone, Debug)]
pub(crate) enum Current {
    Live(Arc<Session>),
    /// The last session has ended. Contains the error of the latest attempt to open a new one.
    None(Option<Error>),
    Closed,
}

impl Current {
    pub(crate) fn session(&self) -> Option<&Arc<Session>> {
        if let Self::Live(session) = self { Some(session) } else { None }
    }
}

/// Waits for a live session other than `last`.
pub(crate) async fn live(
    current: &watch::Receiver<Current>,
    last: Option<&Arc<Session>>,
) -> Result<Arc<Session>, Error> {
    let mut current = current.clone();
    loop {
        match &*current.borrow_and_update() {
            Current::Live(session) if last.is_none_or(|last| !Arc::ptr_eq(last, session)) => {
                return Ok(session.clone());
            }
            // Fail at once, because waiting does not fix wrong credentials or settings.
            Current::None(Some(error @ (Error::Refused { .. } | Error::Config { .. }))) => {
                return Err(error.clone());
            }
            Current::Live(_) | Current::None(_) => {}
            Current::Closed => return Err(Error::closed()),
        }

        if current.changed().await.is_err() {
            return Err(Error::closed());
        }
    }
}
