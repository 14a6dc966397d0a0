use std::time::Duration;

/// Whether it pays to keep a delete back for a moment.
///
/// Nobody waits for a delete, and whoever released a lock often takes the next one at once, which can then travel with
/// it. A request of its own, right after that of the delete, would be held back by the kernel until the first is
/// acknowledged (the client library does not set `TCP_NODELAY`). Where nobody comes, the next holder elsewhere waits for
/// nothing: so it is done only where it has worked of late, and tried now and then.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Patience {
    hopes: u8,
    since_tried: u8,
}

impl Patience {
    pub(super) const LONGEST: Duration = Duration::from_micros(50);
    const MOST: u8 = 8;
    pub(super) const TRIES: u8 = 16;

    pub(super) fn is_worth_it(self) -> bool {
        self.hopes > 0 || self.since_tried == 0
    }

    /// Where others want this core too, to yield to them can take a thousand times as long as was meant, and somebody always
    /// comes meanwhile: that is not what is hoped for.
    pub(super) fn learns(&mut self, is_joined: bool, lasted: Duration) {
        self.hopes = if is_joined && lasted <= 2 * Self::LONGEST {
            (self.hopes + 2).min(Self::MOST)
        } else {
            self.hopes.saturating_sub(1)
        };
        self.since_tried = 1;
    }

    /// It was not tried.
    pub(super) fn passes(&mut self) {
        self.since_tried = (self.since_tried + 1) % Self::TRIES;
    }
}
