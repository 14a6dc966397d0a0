//! A writer goes on as a reader.

use std::sync::{Arc, atomic::Ordering};

use super::{Hold, place::Place};
use crate::{error::Error, kind::Kind};

impl Hold {
    /// Stops being a writer here first, and then tells the store, which lets other readers in.
    pub(crate) async fn downgrade(self: &Arc<Self>) -> Result<(), Error> {
        self.check().map_err(|reason| self.error(reason))?;
        if let Some(reason) = self.parts().iter().find_map(|part| part.why_not_downgraded()) {
            let reason = format!("lock \"{}\" cannot go on as a read lock: {reason}", self.path());
            return Err(Error::Config { reason });
        }
        self.kind.store(Kind::Read.pack(), Ordering::SeqCst);
        for part in self.parts() {
            part.kind.store(Kind::Read.pack(), Ordering::SeqCst);
            part.notify();
            let told = match &mut part.slot().place {
                Some(Place::Contender(contender)) => contender.downgrade(),
                Some(Place::Registered(register)) => {
                    let (register, part) = (register.clone(), part.clone());
                    Box::pin(async move {
                        register.downgrade(&part);
                        Ok(())
                    })
                }
                None => break,
            };
            tokio::select! {
                told = told => told?,
                reason = self.ended() => return Err(self.error(reason)),
            }
        }
        self.check().map_err(|reason| self.error(reason))
    }

    fn why_not_downgraded(&self) -> Option<String> {
        if self.kind() != Kind::Write {
            Some(format!("it is {}; take it with `Locks::write`", self.kind()))
        } else if self.is_nested() {
            Some("a call around this one still holds it as a writer".to_owned())
        } else if self.slot().has_transactions() {
            Some("a transaction under it is still open".to_owned())
        } else {
            None
        }
    }

    /// The kind that the store knows, whichever entry into the grant this is.
    pub(crate) fn granted_kind(&self) -> Kind {
        self.root().kind()
    }

    /// It entered a write lock again, and its guard has outlived the downgrade of that lock.
    pub(super) fn is_writer_in_reader(&self) -> bool {
        self.is_nested() && self.granted_kind() == Kind::Read && self.kind() != Kind::Read
    }
}
