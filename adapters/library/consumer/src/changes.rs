//! Skips a periodic database poll while nothing has changed. The store's *heartbeat* is an opaque
//! value that changes whenever the consumer's checkpoints, stored records, group, topics or replays
//! do.

use application_core::inbox::ports::CheckpointStore;
use std::time::{Duration, Instant};

/// A poll runs at least this often, whatever the heartbeat shows.
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

pub struct Changes<'a> {
    store: &'a dyn CheckpointStore,
    /// The heartbeat at the last call of [`Self::any`]. Without one, the poll always runs.
    latest: Option<String>,
    /// The heartbeat from before the last poll that succeeded, and the time of that poll.
    polled: Option<(String, Instant)>,
}

impl<'a> Changes<'a> {
    pub fn of(store: &'a dyn CheckpointStore) -> Self {
        Self { store, latest: None, polled: None }
    }

    /// Whether the poll must run. That stays so until [`Self::polled`] is called.
    pub fn any(&mut self) -> bool {
        self.latest = self.store.heartbeat();
        self.polled.take_if(|(seen, at)| {
            Some(&*seen) != self.latest.as_ref() || at.elapsed() >= LONGEST_PAUSE
        });
        self.polled.is_none()
    }

    /// Records a successful poll, so that the next is skipped until the heartbeat changes.
    pub fn polled(&mut self) {
        self.polled = self.latest.take().map(|seen| (seen, Instant::now()));
    }
}
