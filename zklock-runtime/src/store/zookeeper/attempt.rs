use std::sync::Arc;

use uuid::Uuid;

use super::{answer::Setback, call::Call, progress::Stage, session::Session, tag::Tag};
use crate::{error::Error, path::LockPath};

/// One try to get a lock, on one session.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) session: &'a Arc<Session>,
    pub(super) call: &'a Arc<Call>,
}

impl Attempt<'_> {
    pub(super) fn path(&self) -> &LockPath {
        &self.call.request.path
    }

    /// The node of the lock, below the chroot.
    pub(super) fn node(&self) -> &Arc<str> {
        self.path().shared()
    }

    /// The same as seen from the root, for messages and the fence.
    pub(super) fn full(&self, node: &str) -> String {
        format!("{}{node}", self.session.config.address.chroot())
    }

    pub(super) fn tag(&self, uuid: Uuid) -> Vec<u8> {
        Tag::new(&self.session.config.identity, &self.call.request.options, uuid).to_bytes()
    }

    /// What is being waited for now.
    pub(super) fn is(&self, stage: Stage) {
        self.call.progress.is(stage);
    }

    /// Others are before us: an error if waiting was not asked for.
    pub(super) fn must_wait(&self, holder: Option<String>) -> Result<(), Setback> {
        if !self.call.tries_once() {
            return Ok(());
        }
        Err(Error::Busy { path: self.path().clone(), waited: self.call.started.elapsed(), holder }.into())
    }
}
