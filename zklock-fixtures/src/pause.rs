use std::future::pending;

use tokio::sync::oneshot;

use crate::{Outcome, soon};

/// A point at which a locked body waits until the test lets it continue. [`pause`] creates one.
#[derive(Debug)]
pub struct Pause {
    reached: oneshot::Sender<()>,
    go_on: oneshot::Receiver<()>,
}

/// The test's handle to a [`Pause`]. If this handle is dropped, the body waits forever.
#[derive(Debug)]
pub struct Paused {
    reached: Option<oneshot::Receiver<()>>,
    go_on: Option<oneshot::Sender<()>>,
}

/// Returns a pause for a body, and the test's handle to that pause.
pub fn pause() -> (Pause, Paused) {
    let (reached, is_reached) = oneshot::channel();
    let (go_on, goes_on) = oneshot::channel();
    (Pause { reached, go_on: goes_on }, Paused { reached: Some(is_reached), go_on: Some(go_on) })
}

impl Pause {
    /// Reports that the body has arrived, and waits for [`Paused::go_on`].
    pub async fn here(self) {
        let _ = self.reached.send(());
        if self.go_on.await.is_err() {
            pending::<()>().await;
        }
    }
}

impl Paused {
    /// Waits until the body has reached the pause.
    pub async fn reached(&mut self) -> Outcome {
        if let Some(reached) = self.reached.take() {
            soon("a body to get to its pause", reached).await?;
        }
        Ok(())
    }

    /// Lets the body continue.
    pub fn go_on(&mut self) {
        if let Some(go_on) = self.go_on.take() {
            // Sending fails if the body has been cancelled in the meantime, which is fine.
            let _ = go_on.send(());
        }
    }
}
