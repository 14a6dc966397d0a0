use std::time::Duration;

use crate::background::clock::Tick;

/// How much of the lock this process had since others last had their chance.
///
/// A node that is passed on, or deleted and made again in one request, is never free for anybody else. So this is
/// counted over nodes, and when it is used up the node is deleted and the next create waits until whoever watches the node
/// has heard of that and asked (`plain::give_way`).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    since: Option<Tick>,
    pub(super) grants: u32,
}

/// Where a share ends: in time, for what others wait, and in count, for how often they are overtaken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) longest: Duration,
    pub(crate) most: u32,
}

/// Giving way takes three round trips, about a millisecond with a server close by. 20 ms keep that to a twentieth, and
/// are short beside what people who wait for a lock notice. The count matters for holds that do next to nothing: at
/// 10 µs each, 1024 of them are half of that time.
impl Default for Limit {
    fn default() -> Self {
        Self { longest: Duration::from_millis(20), most: 1024 }
    }
}

impl Share {
    pub(super) fn is_used_up(&self, limit: Limit, now: Tick) -> bool {
        self.grants >= limit.most || self.since.is_some_and(|since| now.since(since) >= limit.longest)
    }

    pub(super) fn count(&mut self, now: Tick) {
        self.since.get_or_insert(now);
        self.grants += 1;
    }
}
