//! Reads a *log*, a destination's events in PostgreSQL, into the buffer from which the worker of
//! its only partition takes records. Deleted events leave gaps in the log's offsets.
//!
//! Invariant: the offsets of deleted events count as finished only once every record before them
//! is.

use super::watch::{Hint, Reading};
use super::{Logs, PARTITION};
use crate::attach::{GRACE, RETRY};
use crate::error::ConsumerError;
use crate::memory::{Buffer, Position};
use crate::record::Copied;
use crate::shared::Shared;
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::ReadLimit;
use application_core::store::StoreError;
use domain_core::inbox::Grant;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::timeout;

/// How often a reader without work looks whether the worker has finished its records.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// About how much memory a small record takes.
const SMALL_RECORD_BYTES: usize = 1_024;
/// The number of the topic check that always counts as passed.
const NO_CHECK_NEEDED: u64 = 0;
/// A log has no leader epochs.
const NO_LEADER_EPOCH: i32 = -1;

pub(super) struct Reader<'a> {
    pub(super) logs: &'a Logs,
    pub(super) destination: &'a str,
    pub(super) shared: &'a Shared,
    /// Identifies this assignment of the partition.
    pub(super) grant: Grant,
    pub(super) buffer: &'a Mutex<Buffer>,
    /// Tells the worker that the buffer has new records.
    pub(super) ready: &'a Notify,
}

impl Reader<'_> {
    /// Reads from the offset `next` on, until the future is dropped.
    pub(super) async fn run(&self, mut next: i64) -> ! {
        let drained = Arc::new(Notify::new());
        let on_room = Arc::clone(&drained);
        self.shared.prefetcher.set(move || on_room.notify_one());
        let reading = self.logs.watch.start_reading(self.destination);

        loop {
            self.record_progress(next);
            if !self.wants(next) {
                let _ = timeout(IDLE_INTERVAL, drained.notified()).await;
                continue;
            }

            let Ok(hint) = timeout(IDLE_INTERVAL, reading.hint(next)).await else {
                continue;
            };
            let first = next;
            next = self.read_page(&reading, first).await;

            // If the log has nothing before its known end, that end is from before a failover. This
            // will end the session, and until then the pause avoids a busy loop.
            if next == first && hint == Hint::Behind {
                Sleep.sleep(RETRY).await;
            }
        }
    }

    /// Whether the worker will need the record at `next`, and there is room for it.
    fn wants(&self, next: i64) -> bool {
        let Shared { session, replay, share, .. } = self.shared;
        let is_in_range = replay
            .as_ref()
            .is_none_or(|plan| plan.range(PARTITION).is_some_and(|range| next < range.end));

        // Two pages keep the worker busy during a read. Anything more can stay in the database.
        let room = share.prefetched().min(2 * share.fetch_bytes());
        is_in_range && !session.is_paused && lock(self.buffer).bytes < room
    }

    /// Once the worker has finished every record that was read, marks everything before `next` as
    /// finished, which includes deleted events. A log has no commits, so it also reports the offset
    /// that is saved in the database as committed.
    fn record_progress(&self, next: i64) {
        let buffer = lock(self.buffer);
        let taken_to = buffer.is_empty().then_some(buffer.taken_to);
        drop(buffer);

        let mut ownership = self.shared.ownership();
        if taken_to.is_some_and(|taken_to| ownership.next(PARTITION) >= taken_to) {
            ownership.pass(self.grant, next);
        }
        drop(ownership);

        let saved = self.shared.committable().next(PARTITION);
        if let Some(saved) = saved {
            self.shared.checkpoints.note_commit(PARTITION, saved);
        }
    }

    /// Adds a page to the buffer, and returns the offset after it. It retries until that succeeds.
    async fn read_page(&self, reading: &Reading<'_>, first: i64) -> i64 {
        let Shared { share, status, failed, .. } = self.shared;
        let bytes = share.fetch_bytes();
        let records = u32::try_from(bytes / SMALL_RECORD_BYTES).unwrap_or(u32::MAX);

        let started = Instant::now();
        let page = loop {
            match self.logs.reader.read(self.destination, first, ReadLimit { records, bytes }).await
            {
                Ok(page) => break page,
                // Without a receiver the consumer is ending anyway.
                Err(error @ StoreError::Refused { .. }) => {
                    drop(failed.send(ConsumerError::Store(error)));
                }
                Err(error) if started.elapsed() > GRACE => {
                    status.fetch_failed(PARTITION, chain(&error));
                }
                Err(_) => {}
            }
            Sleep.sleep(RETRY).await;
        };
        status.fetched(PARTITION);
        if page.next == first {
            return first;
        }

        let page_bytes: usize = page.records.iter().map(|record| record.value.len()).sum();
        reading.found(page.next, page.next - first >= i64::from(records) || page_bytes >= bytes);

        // A log is never recreated, so its records wait for no identity check.
        for record in page.records {
            let position = Position { offset: record.offset, leader_epoch: NO_LEADER_EPOCH };
            let checks_peers = false;
            lock(self.buffer).push(
                Copied::envelope(record),
                position,
                NO_CHECK_NEEDED,
                checks_peers,
            );
        }
        self.ready.notify_one();
        page.next
    }
}
