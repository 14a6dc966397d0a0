use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use crate::{
    background::clock::{Clock, Tick},
    error::LostReason,
};

/// Until when the server surely keeps our nodes, and below which node; shared by all holds of one session.
#[derive(Debug)]
pub(crate) struct Lease {
    until: AtomicU64,
    connected: AtomicBool,
    ended: AtomicBool,
    /// All paths of the session are below this one; empty where the paths are whole.
    chroot: Box<str>,
    clock: Clock,
}

impl Lease {
    /// As if there were no session.
    #[cfg(any(test, feature = "postgres", feature = "mysql"))]
    pub(crate) fn unlimited() -> Arc<Self> {
        Self::unlimited_on(Clock::System)
    }

    /// No session, and holds that are judged by `clock`.
    pub(crate) fn unlimited_on(clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            until: AtomicU64::new(Tick::NEVER.as_nanos()),
            connected: AtomicBool::new(true),
            ended: AtomicBool::new(false),
            chroot: Box::default(),
            clock,
        })
    }

    #[cfg_attr(
        not(any(feature = "zookeeper", feature = "sqlx", feature = "redis")),
        expect(dead_code, reason = "memory has no sessions")
    )]
    pub(crate) fn until(until: Tick, chroot: &str) -> Arc<Self> {
        Arc::new(Self {
            until: AtomicU64::new(until.as_nanos()),
            connected: AtomicBool::new(true),
            ended: AtomicBool::new(false),
            chroot: chroot.into(),
            clock: Clock::System,
        })
    }

    /// The server confirmed the session: it stands until then, if not longer already.
    #[cfg_attr(
        not(any(feature = "zookeeper", feature = "sqlx", feature = "redis")),
        expect(dead_code, reason = "memory has no sessions")
    )]
    pub(crate) fn confirm(&self, until: Tick) {
        self.until.fetch_max(until.as_nanos(), Ordering::AcqRel);
    }

    #[cfg_attr(
        not(any(feature = "zookeeper", feature = "sqlx", feature = "redis")),
        expect(dead_code, reason = "memory has no sessions")
    )]
    pub(crate) fn connected(&self, connected: bool) {
        self.connected.store(connected, Ordering::Release);
    }

    /// The session is over for good.
    #[cfg_attr(
        not(any(feature = "zookeeper", feature = "sqlx", feature = "redis")),
        expect(dead_code, reason = "memory has no sessions")
    )]
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    #[cfg_attr(
        not(any(feature = "zookeeper", feature = "sqlx", feature = "redis")),
        expect(dead_code, reason = "memory has no sessions")
    )]
    pub(crate) fn valid_until(&self) -> Tick {
        Tick::from_nanos(self.until.load(Ordering::Acquire))
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn chroot(&self) -> &str {
        &self.chroot
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Why nothing of this session is held any more, if so.
    pub(crate) fn verdict(&self, now: Tick) -> Option<LostReason> {
        if self.has_ended() {
            Some(LostReason::SessionExpired)
        } else if now >= Tick::from_nanos(self.until.load(Ordering::Acquire)) {
            Some(LostReason::Unconfirmed)
        } else {
            None
        }
    }
}
