use rustix::time::{ClockId, clock_gettime};

/// Returns the time in nanoseconds of `CLOCK_MONOTONIC`, which all processes on this machine share.
/// Java's `System.nanoTime` and Python's `time.monotonic_ns` read the same clock.
pub(crate) fn shared_nanos() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}
