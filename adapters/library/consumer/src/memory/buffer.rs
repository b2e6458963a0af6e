//! The records of one partition that are copied out of the source, and that its worker has
//! not taken yet. The worker borrows the first record to decode it outside the lock (`lend`), then
//! takes it (`release`) or returns it.

use crate::record::Copied;
use application_core::inbox::ports::Record;
use contracts::Subscription;
use std::collections::VecDeque;
use std::time::Instant;

/// Where a source fetches a dropped record again.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub offset: i64,
    /// Lets the source detect that its log was truncated meanwhile. It is -1 if unknown.
    pub leader_epoch: i32,
}

pub(crate) struct Prefetched {
    pub(crate) record: Copied,
    /// The number of the topic id check that must pass before the record is used; see `feed`.
    pub(crate) ticket: u64,
    /// Whether that check also reads the other members' contracts.
    pub(crate) checks_peers: bool,
    position: Position,
    bytes: usize,
}

#[derive(Default)]
pub struct Buffer {
    records: VecDeque<Prefetched>,
    is_lent: bool,
    /// The memory of the records, including one that is lent.
    pub bytes: usize,
    /// Set if the offset after these records is not in the log.
    /// The value is the check that must pass to report that.
    pub out_of_range: Option<u64>,
    /// The offset after the last record that the worker has taken.
    pub taken_to: Option<i64>,
    /// The bytes that it has taken since the prefetcher was last notified.
    freed: usize,
    /// When the worker last took a record, or could first have taken one.
    pub used_at: Option<Instant>,
    /// Where fetching continues, while the partition is paused.
    pub paused_at: Option<Position>,
    /// Since when the worker of a paused partition has had nothing to do.
    pub starving_since: Option<Instant>,
}

impl Buffer {
    pub fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }

    /// Whether the partition has had a record, even one that was dropped.
    pub(crate) fn has_fetched(&self) -> bool {
        self.used_at.is_some()
    }

    /// Whether the prefetcher should hear of the records that were taken.
    /// Waking it for each would be expensive, so this holds once they exceed an eighth of the
    /// buffer, and then restarts the count.
    pub(crate) fn has_freed_enough(&mut self) -> bool {
        let is_enough = self.freed > self.bytes / 8;
        if is_enough {
            self.freed = 0;
        }
        is_enough
    }

    /// A record that is lent still counts.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Takes the first record out if it is `ready`, until it is put back or released.
    pub(crate) fn lend(
        &mut self,
        ready: impl FnOnce(&mut Prefetched) -> bool,
    ) -> Option<Prefetched> {
        let first = self.records.pop_front_if(ready)?;
        self.is_lent = true;
        Some(first)
    }

    pub(crate) fn put_back(&mut self, first: Prefetched) {
        self.is_lent = false;
        self.records.push_front(first);
    }

    /// Makes every record wait for a later check, which reads the other members' contracts.
    pub(crate) fn await_peers(&mut self, ticket: u64) {
        for record in &mut self.records {
            record.ticket = ticket;
            record.checks_peers = true;
        }
    }

    /// Hands the lent record to the worker for good, and frees its memory in the buffer.
    pub(crate) fn release(&mut self, first: Prefetched, subscription: &Subscription) -> Record {
        let Prefetched { record, bytes, .. } = first;
        self.is_lent = false;
        let record = record.into_record(subscription);
        self.bytes -= bytes;
        self.freed += bytes;
        self.taken_to = Some(record.offset + 1);
        self.used_at = Some(Instant::now());
        if self.records.len() <= self.records.capacity() / 4 {
            self.records.shrink_to_fit();
        }
        record
    }

    /// Appends a fetched record, which may be used once the check numbered `ticket` has passed.
    pub fn push(&mut self, record: Copied, position: Position, ticket: u64, checks_peers: bool) {
        if self.is_empty() {
            self.used_at = Some(Instant::now());
            self.starving_since = None;
        }
        let bytes = record.memory();
        self.bytes += bytes;
        self.records.push_back(Prefetched { record, ticket, checks_peers, position, bytes });
    }

    pub fn pause(&mut self, next: Position) {
        self.paused_at = Some(next);
        self.used_at.get_or_insert_with(Instant::now);
    }

    /// Drops the records after the one that reaches `keep` bytes, and returns the position of the
    /// first of them. It drops nothing while an offset is out of range.
    pub fn truncate(&mut self, keep: usize) -> Option<Position> {
        let mut first = None;
        while self.out_of_range.is_none()
            && let Some(last) = self.records.pop_back_if(|last| self.bytes - last.bytes >= keep)
        {
            self.bytes -= last.bytes;
            first = Some(last.position);
        }
        first.inspect(|_| self.records.shrink_to_fit())
    }

    /// Drops the records, and returns the position of the first.
    /// It drops nothing while that one is lent.
    pub fn clear(&mut self) -> Option<Position> {
        if self.is_lent {
            return None;
        }
        self.bytes = 0;
        Some(std::mem::take(&mut self.records).front()?.position)
    }
}
