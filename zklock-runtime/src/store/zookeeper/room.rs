use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{AcquireError, Mutex, OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use crate::store::BoxFuture;

/// Room for the watches of one session.
///
/// After a reconnect the client library (0.11.2) tells the server anew what is watched. Paths of more than 128 KiB go in
/// several requests of one number, and it takes the second answer for an error: the session never comes back, and all that
/// it holds is lost. So there are no more watches than fit into one. Who waits for a lock and finds no room waits for
/// that too, first come, first served, and looks from time to time; held locks without a watch are looked at in turn.
#[derive(Debug)]
pub(super) struct Room {
    /// For the contenders before ours.
    pub(super) others: Share,
    /// For nodes of ours.
    pub(super) own: Share,
}

/// A part of it that the rest cannot take.
#[derive(Debug)]
pub(super) struct Share {
    bytes: Arc<Semaphore>,
    size: usize,
    /// How many bytes each takes at least.
    least: usize,
    /// Held by whoever looks next.
    pace: Mutex<()>,
}

/// To be kept as long as the watch.
#[derive(Debug)]
pub(super) struct Taken {
    _bytes: OwnedSemaphorePermit,
}

/// A place in the line for room.
pub(super) struct Waiting<'a> {
    share: &'a Share,
    bytes: BoxFuture<Result<OwnedSemaphorePermit, AcquireError>>,
}

impl Waiting<'_> {
    /// Resolves with room, or with `None` when it is time to look instead. To be called again after that. Cancel-safe.
    pub(super) async fn room_or_turn(&mut self) -> Option<Taken> {
        let turn = async {
            let _turn = self.share.pace.lock().await;
            sleep(Share::PACE).await;
        };
        tokio::select! {
            biased;
            // Never closed.
            Ok(bytes) = &mut self.bytes => Some(Taken { _bytes: bytes }),
            () = turn => None,
        }
    }
}

impl Default for Room {
    /// Together well below 128 KiB: what is dropped here is taken off the library's list a little later.
    fn default() -> Self {
        // A watch costs some 700 bytes here, however short its path is, and each lock that is held for long wants one.
        Self { others: Share::new(72 * 1024, 0), own: Share::new(40 * 1024, 100) }
    }
}

impl Share {
    /// All that wait for room in it look so often together.
    const PACE: Duration = Duration::from_millis(5);

    fn new(size: usize, least: usize) -> Self {
        Self { bytes: Arc::new(Semaphore::new(size)), size, least, pace: Mutex::new(()) }
    }

    /// For a watch on a path of this length, from the root, if there is room now.
    pub(super) fn try_take(&self, length: usize) -> Option<Taken> {
        self.bytes
            .clone()
            .try_acquire_many_owned(self.bytes(length))
            .ok()
            .map(|bytes| Taken { _bytes: bytes })
    }

    /// The same, for whoever can wait for it.
    pub(super) fn wait(&self, length: usize) -> Waiting<'_> {
        Waiting { share: self, bytes: Box::pin(self.bytes.clone().acquire_many_owned(self.bytes(length))) }
    }

    /// One that is longer than all there is gets all there is.
    fn bytes(&self, length: usize) -> u32 {
        u32::try_from(length.max(self.least).min(self.size)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_finds_no_room_looks_until_there_is_some() {
        let share = Share::new(100, 40);
        let first = share.try_take(60).unwrap();
        assert!(share.try_take(60).is_none());
        let mut second = share.wait(60);
        assert!(second.room_or_turn().await.is_none());
        assert!(second.room_or_turn().await.is_none());
        let mut last = share.wait(1_000);
        drop(first);
        let second = second.room_or_turn().await.unwrap();
        assert!(last.room_or_turn().await.is_none(), "there is less than it wants");
        drop(second);
        drop(last.room_or_turn().await.unwrap());
        let short = [1, 1].map(|length| share.try_take(length).unwrap());
        assert!(share.try_take(1).is_none(), "each takes the least there is");
        drop(short);
        assert!(share.try_take(100).is_some());
    }
}
