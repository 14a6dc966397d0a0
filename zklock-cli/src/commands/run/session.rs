//! Opens and closes the session of `zklock run`.

use tokio::time::timeout;
use zklock::{LockPath, Locks, LocksBuilder};

use super::Args;
use crate::{failure::Failure, store::Store};

/// The command's session with the lock store. A standby may close it and connect again.
pub(super) struct Session<'a> {
    pub(super) path: &'a LockPath,
    pub(super) args: &'a Args,
    pub(super) store: &'a Store,
    locks: Option<Locks>,
}

impl<'a> Session<'a> {
    pub(super) fn new(path: &'a LockPath, args: &'a Args, store: &'a Store) -> Self {
        Self { path, args, store, locks: None }
    }

    pub(super) async fn connect(&mut self) -> Result<Locks, Failure> {
        let Self { path, args, store, .. } = *self;
        let configure = |builder: LocksBuilder| {
            let builder = builder.session_timeout(args.session_timeout).migrate(!args.no_migrate);
            let builder = builder.__watch_holders_of(path.clone());
            match &args.identity {
                Some(identity) => builder.identity(identity),
                None => builder,
            }
        };
        Ok(self.locks.insert(store.connect(configure).await?).clone())
    }

    /// Disconnects, which releases the lock. If the store does not respond, it frees the lock by itself
    /// after the session timeout, so a longer wait would gain nothing.
    pub(super) async fn close(&mut self) {
        if let Some(locks) = &self.locks {
            let _ = timeout(self.args.session_timeout, locks.close()).await;
        }
        self.locks = None;
    }
}
