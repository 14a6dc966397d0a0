use std::time::Duration;

use crate::torture::random::Random;

/// Draws the duration of a fault: under 0.5 s, under 3 s, or up to 7 s, which can exceed the
/// session timeout.
pub(super) fn lasts(random: &mut Random) -> Duration {
    Duration::from_millis(match random.index(10) {
        0..3 => random.between(50, 500),
        3..8 => random.between(500, 3_000),
        _ => random.between(3_000, 7_000),
    })
}
