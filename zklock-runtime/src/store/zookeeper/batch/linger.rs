//! Decides whether to delay a delete so that the next write can share its request.

use std::time::Duration;

/// Learns whether it pays to delay a delete request briefly ("linger").
///
/// A caller that releases a lock often acquires the next one at once, and the delete and the create
/// can then share a request. Sent separately, the second request would be held back by the kernel
/// until the first is acknowledged, because the ZooKeeper client does not set `TCP_NODELAY`. But if
/// no create follows, the delay only slows down the next holder. So we delay only if that has
/// helped recently, and otherwise try it occasionally.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Linger {
    hopes: u8,
    since_tried: u8,
}

impl Linger {
    pub(super) const LONGEST: Duration = Duration::from_micros(50);
    const MOST: u8 = 8;
    pub(super) const TRIES: u8 = 16;

    pub(super) fn is_worth_it(self) -> bool {
        self.hopes > 0 || self.since_tried == 0
    }

    /// Records whether another write arrived while a delete was delayed. A delay that took much
    /// longer than planned counts as a failure. On a busy core, yielding can take a thousand times
    /// longer than intended, and some write always arrives in that time.
    pub(super) fn learns(&mut self, is_joined: bool, lasted: Duration) {
        self.hopes = if is_joined && lasted <= 2 * Self::LONGEST {
            (self.hopes + 2).min(Self::MOST)
        } else {
            self.hopes.saturating_sub(1)
        };
        self.since_tried = 1;
    }

    /// Records a delete that was sent without a delay.
    pub(super) fn passes(&mut self) {
        self.since_tried = (self.since_tried + 1) % Self::TRIES;
    }
}
