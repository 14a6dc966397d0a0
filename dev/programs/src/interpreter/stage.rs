//! What the programs of one round share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, SetOnce};
use zklock::{Lock, Locks};
use zklock_testkit::Proxy;

use crate::database::Pool;
use crate::history::{History, Tag, Tick};
use crate::language::{Account, GUEST, HOST, Kind};
use crate::setups::Setup;

/// The `wait` of a call that sets none.
pub(crate) const WAIT: Duration = Duration::from_millis(300);
/// The `timeout` of a call that sets none.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct Stage {
    pub(crate) setup: &'static Setup,
    pub(crate) instances: Rc<[Instance; 2]>,
    pub(super) outside: Rc<Outside>,
    /// A pool that bypasses the proxies.
    pub(crate) admin: Pool,
    /// The number of earlier rounds in this database.
    pub(crate) number: u32,
    pub(crate) history: RefCell<History>,
    /// The accounts whose paths the programs have asked for.
    pub(crate) requested: RefCell<BTreeSet<Account>>,
    /// The accounts whose holders have been killed.
    pub(super) killed: RefCell<BTreeSet<Account>>,
    pub(super) clock: Clock,
    pub(super) finished_work: Arc<Mutex<Vec<FinishedWork>>>,
    started: Instant,
    has_arrival: Cell<bool>,
    second_arrival: Notify,
    invitation: SetOnce<()>,
    end_of_guest: SetOnce<()>,
}

/// One process of the service.
pub(crate) struct Instance {
    pub(crate) locks: Locks,
    pub(crate) pool: Pool,
    pub(crate) proxy: Option<Rc<Proxy>>,
}

/// A program that shares only the lock store with the service.
pub(crate) struct Outside {
    /// These locks have no pool, and bypass the proxies.
    pub(crate) locks: Locks,
    /// The address of the lock store.
    pub(crate) store: String,
}

/// The tag of `after_commit` work, which it gets once zklock has accepted it, and the time at which it ran.
type FinishedWork = (Arc<OnceLock<Tag>>, Tick);

/// Numbers the events of a round. `after_commit` work reads it on another thread.
#[derive(Clone, Default)]
pub(super) struct Clock(Arc<AtomicU64>);

impl Clock {
    pub(super) fn tick(&self) -> Tick {
        self.0.fetch_add(1, Ordering::SeqCst)
    }
}

impl Stage {
    pub(crate) fn new(
        setup: &'static Setup,
        instances: Rc<[Instance; 2]>,
        outside: Rc<Outside>,
        admin: Pool,
        number: u32,
    ) -> Self {
        Self {
            setup,
            instances,
            outside,
            admin,
            number,
            history: RefCell::default(),
            requested: RefCell::default(),
            killed: RefCell::default(),
            clock: Clock::default(),
            finished_work: Arc::default(),
            started: Instant::now(),
            has_arrival: Cell::new(false),
            second_arrival: Notify::new(),
            invitation: SetOnce::new(),
            end_of_guest: SetOnce::new(),
        }
    }

    /// Returns the last segment of an account's path.
    ///
    /// Four rounds in a row share their paths, so some paths are new, and others already have a fence row.
    pub(super) fn segment(&self, account: Account) -> String {
        format!("{}-{account}", self.number / 4)
    }

    pub(super) fn path(&self, account: Account) -> String {
        format!("/accounts/{}", self.segment(account))
    }

    pub(crate) fn lock(&self, locks: &Locks, kind: Kind, accounts: &[Account]) -> Lock {
        let paths: Vec<_> = accounts.iter().map(|account| self.path(*account)).collect();
        kind.lock(locks, &paths)
    }

    /// Returns the `after_commit` work that has run so far. Work that zklock had refused has the largest tag.
    pub(crate) fn finished_work(&self) -> Vec<(Tag, Tick)> {
        let finished = self.finished_work.lock().unwrap_or_else(PoisonError::into_inner);
        finished.iter().map(|(tag, tick)| (tag.get().copied().unwrap_or(Tag::MAX), *tick)).collect()
    }

    /// Makes the first program that arrives wait briefly for a second one.
    pub(super) async fn meet(&self) {
        if self.has_arrival.replace(true) {
            self.second_arrival.notify_one();
        } else {
            let _ = tokio::time::timeout(WAIT, self.second_arrival.notified()).await;
        }
    }

    pub(super) async fn invite(&self, limit: Duration) {
        let _ = self.invitation.set(());
        let _ = tokio::time::timeout(limit, self.end_of_guest.wait()).await;
    }

    pub(super) async fn await_invitation(&self) {
        self.invitation.wait().await;
    }

    /// Wakes the program that waits for the one that has ended.
    pub(super) fn on_end_of(&self, program: usize) {
        let _ = match program {
            HOST => self.invitation.set(()),
            GUEST => self.end_of_guest.set(()),
            _ => Ok(()),
        };
    }

    pub(super) fn log(&self, program: usize, text: &str) {
        let millis = self.started.elapsed().as_millis();
        self.history.borrow_mut().log.push(format!("{millis:5} ms  program {program} {text}"));
    }
}
