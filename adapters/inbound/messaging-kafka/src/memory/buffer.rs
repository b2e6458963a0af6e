//! The records of one partition that are copied out of the Kafka client, and that its worker has not taken yet.

use application_core::inbox::ports::Record;
use library_kafka::Position;
use std::collections::VecDeque;
use std::time::Instant;

pub(crate) struct Prefetched {
    pub(crate) record: Record,
    /// The identity check that must pass before the record is used.
    pub(crate) ticket: u64,
    pub(super) position: Position,
    pub(super) bytes: usize,
}

#[derive(Default)]
pub(crate) struct Buffer {
    pub(super) records: VecDeque<Prefetched>,
    pub(super) bytes: usize,
    /// Set, with its ticket, if the offset after these records is not in the log.
    pub(crate) out_of_range: Option<u64>,
    /// The offset after the last record that the worker has taken.
    pub(super) taken_to: Option<i64>,
    /// The bytes that it has taken since the prefetcher was last told.
    freed: usize,
    /// When the worker last took a record, or could first have taken one.
    pub(super) used_at: Option<Instant>,
    /// Where fetching continues, while the partition is paused.
    pub(super) paused_at: Option<Position>,
    /// Since when the worker of a paused partition has had nothing to do.
    pub(crate) starving_since: Option<Instant>,
}

impl Buffer {
    pub(crate) fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }

    /// Whether the partition has had a record, even one that was dropped.
    pub(crate) fn has_fetched(&self) -> bool {
        self.used_at.is_some()
    }

    /// Whether the prefetcher should hear of the records that were taken. Waking it for each would be expensive.
    pub(crate) fn has_freed_enough(&mut self) -> bool {
        self.freed > self.bytes / 8 && std::mem::take(&mut self.freed) > 0
    }

    pub(crate) fn front(&mut self) -> Option<&mut Prefetched> {
        self.records.front_mut()
    }

    pub(crate) fn pop(&mut self) -> Option<Record> {
        let Prefetched { record, bytes, .. } = self.records.pop_front()?;
        self.bytes -= bytes;
        self.freed += bytes;
        (self.taken_to, self.used_at) = (Some(record.offset + 1), Some(Instant::now()));
        if self.records.is_empty() {
            self.records.shrink_to_fit();
        }
        Some(record)
    }

    pub(super) fn push(&mut self, record: Record, position: Position, ticket: u64) {
        if self.records.is_empty() {
            (self.used_at, self.starving_since) = (Some(Instant::now()), None);
        }
        let bytes = record.memory();
        self.bytes += bytes;
        self.records.push_back(Prefetched {
            record,
            ticket,
            position,
            bytes,
        });
    }

    pub(super) fn pause(&mut self, next: Position) {
        self.paused_at = Some(next);
        self.used_at.get_or_insert_with(Instant::now);
    }

    /// Drops the records, and returns the position of the first.
    pub(super) fn clear(&mut self) -> Option<Position> {
        self.bytes = 0;
        Some(std::mem::take(&mut self.records).front()?.position)
    }
}
