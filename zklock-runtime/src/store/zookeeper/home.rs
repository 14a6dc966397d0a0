use std::sync::Arc;

use tokio::sync::watch;

use super::{answer::Setback, config::Config, io::Tasks, recipe::state::Recipe, session::Session};
use crate::{background::thread::Background, error::Error};

/// What all calls of one `Locks` share.
pub(super) struct Home {
    pub(super) background: Arc<Background>,
    pub(super) tasks: Tasks,
    pub(super) config: Arc<Config>,
    pub(super) current: watch::Receiver<Current>,
    pub(super) recipe: Recipe,
}

impl Home {
    /// Runs `task` on the current session, and again on the next one if that ends first.
    pub(super) async fn on_any_session<T, F>(&self, task: impl Fn(Arc<Session>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Setback>>,
    {
        let mut last = None;
        loop {
            let session = live(&self.current, last.as_ref()).await?;
            match task(session.clone()).await {
                Ok(done) => return Ok(done),
                Err(Setback::Failed(error)) => return Err(error),
                Err(Setback::SessionOver) => last = Some(session),
            }
        }
    }
}

/// The session that is used just now.
#[derive(Clone, Debug)]
pub(super) enum Current {
    Live(Arc<Session>),
    /// The last one is over, and why there is no new one yet.
    None(Option<Error>),
    Closed,
}

/// The session to use, another one than `last`.
pub(super) async fn live(
    current: &watch::Receiver<Current>,
    last: Option<&Arc<Session>>,
) -> Result<Arc<Session>, Error> {
    let mut current = current.clone();
    loop {
        match &*current.borrow_and_update() {
            Current::Live(session) if last.is_none_or(|last| !Arc::ptr_eq(last, session)) => {
                return Ok(session.clone());
            }
            // Waiting does not help against a wrong password.
            Current::None(Some(error @ (Error::Refused { .. } | Error::Config { .. }))) => {
                return Err(error.clone());
            }
            Current::Live(_) | Current::None(_) => {}
            Current::Closed => return Err(Error::Closed),
        }
        if current.changed().await.is_err() {
            return Err(Error::Closed);
        }
    }
}
