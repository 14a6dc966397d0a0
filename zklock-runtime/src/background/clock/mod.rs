//! The monotonic clock that measures lock timeouts and leases, and its replacement for tests.

#[cfg(test)]
mod simulated;
mod test_clock;

use std::{
    ops::Add,
    time::{Duration, SystemTime},
};

#[cfg(all(test, any(feature = "sqlx", feature = "redis")))]
pub(crate) use self::simulated::SimulatedTime;
pub use self::test_clock::TestClock;

/// The clock of one `Locks`. It is the system clock, unless a test gave a [`TestClock`] to the
/// memory store. Code that only runs against a server calls [`Tick::now`] directly.
#[derive(Clone, Debug)]
pub(crate) enum Clock {
    System,
    Test(TestClock),
}

impl Clock {
    pub(crate) fn now(&self) -> Tick {
        match self {
            Self::System => Tick::now(),
            Self::Test(clock) => clock.now(),
        }
    }

    /// Returns the time that has passed since `tick`, or zero if `tick` is in the future.
    pub(crate) fn elapsed(&self, tick: Tick) -> Duration {
        self.now().since(tick)
    }

    /// Converts `tick` to wall-clock time, assuming that the system time was not changed since
    /// then.
    pub(crate) fn on_the_wall(&self, tick: Tick) -> SystemTime {
        let now = SystemTime::now();
        now.checked_sub(self.elapsed(tick)).unwrap_or(now)
    }

    /// Sleeps until `tick` at the latest. It may return early, so the caller must read the clock
    /// again.
    pub(crate) async fn nap(&self, tick: Tick) {
        match self {
            _ if tick == Tick::NEVER => std::future::pending().await,
            // Tokio's timers stop while the machine is suspended, but `Tick` does not. Sleeping for
            // at most a second bounds the delay after a resume.
            Self::System => tokio::time::sleep(tick.remaining().min(Duration::from_secs(1))).await,
            Self::Test(clock) => clock.nap(tick).await,
        }
    }
}

/// An instant on the monotonic clock that measures lock timeouts and leases, in nanoseconds.
///
/// Unlike `std::time::Instant`, this clock keeps running while the machine is suspended. A machine
/// that slept through its session timeout must know at once that it has lost its locks.
///
/// The default is earlier than every reading of the clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tick(u64);

impl Tick {
    /// A deadline that never passes.
    pub(crate) const NEVER: Self = Self(u64::MAX);

    pub(crate) fn now() -> Self {
        #[cfg(test)]
        if let Some(now) = simulated::now() {
            return now;
        }
        Self(nanoseconds())
    }

    /// Returns the time left until this instant, or zero if it has passed.
    pub(crate) fn remaining(self) -> Duration {
        self.since(Self::now())
    }

    /// Returns the time since this instant, or zero if it is in the future.
    pub(crate) fn elapsed(self) -> Duration {
        Self::now().since(self)
    }

    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    pub(crate) const fn as_nanos(self) -> u64 {
        self.0
    }
}

impl Add<Duration> for Tick {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

#[cfg(any(target_os = "linux", target_vendor = "apple"))]
fn nanoseconds() -> u64 {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // On macOS this clock keeps running during sleep, unlike the clock behind `std::time::Instant`.
    #[cfg(target_vendor = "apple")]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    u64::try_from(time.tv_sec)
        .unwrap_or(0)
        .saturating_mul(1_000_000_000)
        .saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0))
}

/// Falls back to `std::time::Instant`, which stops during suspend on some operating systems.
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
fn nanoseconds() -> u64 {
    use std::{sync::OnceLock, time::Instant};
    // All ticks of the process must count from one instant, or they could not be compared.
    static START: OnceLock<Instant> = OnceLock::new();
    u64::try_from(START.get_or_init(Instant::now).elapsed().as_nanos()).unwrap_or(u64::MAX).saturating_add(1)
}
