//! Scans a journal sequentially through a fixed 1,024-byte buffer.
//!
//! Invariant: a record is returned only after it passes the framing, PDE, integrity (checksum,
//! chain, contiguity) and schema checks, in that order. No byte at or past the caller's limit is
//! read. After an error the scanner does not advance, and returns the same error again.

use journal_core::{ChainBreak, ChainHead, Sequence};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::record::{self, IntegrityError, MAX_RECORD_BYTES};
use crate::rejection::{Fault, ReadError, Rejection};
use crate::schema::Registry;

/// How far the schema layer is checked.
#[derive(Clone, Debug)]
pub enum Schemas {
    /// Event types, versions and payloads must satisfy this registry.
    Registry(Arc<Registry>),
    /// Framing, PDE and chain only. A journal that is written to is never opened this way.
    Unchecked,
}

/// One record that passed every layer. It borrows the reader's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The record's position in the journal, from 1.
    pub sequence: Sequence,
    /// File offset of its first byte.
    pub offset: u64,
    /// The event's stable name.
    pub event_type: &'a str,
    /// The payload's persistent version.
    pub event_version: u32,
    /// The encoded payload object, its header included.
    pub payload: &'a [u8],
}

/// A progress callback, called periodically with the bytes processed and the total.
pub(crate) type Watch<'a> = &'a mut dyn FnMut(u64, u64);

/// Positioned reads, implemented by files and test images.
pub(crate) trait Source {
    /// Reads at most `buffer.len()` bytes; 0 means that the source ends here.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

impl Source for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }
}

impl<S: Source + ?Sized> Source for &S {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        (**self).read_at(buffer, offset)
    }
}

impl<S: Source + ?Sized> Source for Arc<S> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        (**self).read_at(buffer, offset)
    }
}

pub(crate) struct Scanner<S> {
    source: S,
    schemas: Schemas,
    head: ChainHead,
    buffer: Box<[u8; MAX_RECORD_BYTES]>,
    // `buffer[start..end]` holds the file's bytes from the head's end offset on.
    start: usize,
    end: usize,
    // Where the record before `start` begins; meaningless after a refill.
    last: usize,
}

impl<S: Source> Scanner<S> {
    pub(crate) fn new(source: S, schemas: Schemas) -> Scanner<S> {
        Scanner {
            source,
            schemas,
            head: ChainHead::EMPTY,
            buffer: Box::new([0; MAX_RECORD_BYTES]),
            start: 0,
            end: 0,
            last: 0,
        }
    }

    /// Continues after `head`, which must be a valid position in this source.
    pub(crate) fn resume(&mut self, head: ChainHead) {
        self.head = head;
        (self.start, self.end) = (0, 0);
    }

    /// The head after the last returned record.
    pub(crate) fn head(&self) -> ChainHead {
        self.head
    }

    /// The stored bytes of the record that `next` returned last.
    pub(crate) fn last_stored(&self) -> &[u8] {
        &self.buffer[self.last..self.start]
    }

    /// Scans up to `limit`, and returns the head there.
    pub(crate) fn run(&mut self, limit: u64, watch: Watch<'_>) -> Result<ChainHead, ReadError> {
        while self.next(limit)?.is_some() {
            self.report_progress(limit, watch);
        }
        Ok(self.head)
    }

    /// Reports progress periodically.
    pub(crate) fn report_progress(&self, limit: u64, watch: Watch<'_>) {
        const RECORDS_PER_REPORT: u64 = 1 << 14;
        if self.head.records().is_multiple_of(RECORDS_PER_REPORT) {
            watch(self.head.end_offset(), limit);
        }
    }

    /// The next record that ends at or before `limit`, or `None` at the limit.
    pub(crate) fn next(&mut self, limit: u64) -> Result<Option<Record<'_>>, ReadError> {
        let offset = self.head.end_offset();
        if offset >= limit {
            return Ok(None);
        }

        let length = self.frame(limit)?;
        let record = &self.buffer[self.start..self.start + length];
        let reject = |fault| {
            ReadError::Rejected(Rejection { sequence: self.head.records() + 1, offset, fault })
        };
        let parsed = record::parse(record).map_err(reject)?;
        let broken = |source| reject(Fault::Integrity(IntegrityError::Chain(source)));
        let sequence = self.head.next_sequence().ok_or(ChainBreak::Exhausted).map_err(broken)?;
        let head = self.head.accept(&parsed.link).map_err(broken)?;

        if let Schemas::Registry(registry) = &self.schemas {
            registry
                .validate(parsed.event_type, parsed.event_version, parsed.payload)
                .map_err(|error| reject(Fault::Schema(error)))?;
        }

        self.head = head;
        self.last = self.start;
        self.start += length;
        Ok(Some(Record {
            sequence,
            offset,
            event_type: parsed.event_type,
            event_version: parsed.event_version,
            payload: parsed.payload,
        }))
    }

    /// Brings the whole next record into the buffer and returns its length.
    fn frame(&mut self, limit: u64) -> Result<usize, ReadError> {
        let mut at_end = false;
        loop {
            let available = &self.buffer[self.start..self.end];
            let input = if at_end { record::Input::Ended } else { record::Input::Continues };
            match record::framed_len(available, input) {
                Ok(Some(length)) => return Ok(length),
                Ok(None) => at_end = !self.refill(limit)?,
                Err(fault) => {
                    return Err(ReadError::Rejected(Rejection {
                        sequence: self.head.records() + 1,
                        offset: self.head.end_offset(),
                        fault: record::framing_fault(fault, available),
                    }));
                }
            }
        }
    }

    /// Moves the unread bytes to the front of the buffer and reads more.
    /// Returns `false` if there are no more.
    fn refill(&mut self, limit: u64) -> Result<bool, ReadError> {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;

        let offset = self.head.end_offset() + self.end as u64;
        let room = (MAX_RECORD_BYTES - self.end) as u64;
        let wanted = room.min(limit.saturating_sub(offset)) as usize;
        if wanted == 0 {
            return Ok(false);
        }

        let target = &mut self.buffer[self.end..self.end + wanted];
        let read = loop {
            match self.source.read_at(target, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(ReadError::Io { offset, source }),
                Ok(read) => break read,
            }
        };
        self.end += read;
        Ok(read > 0)
    }
}

#[cfg(test)]
#[path = "scan_tests.rs"]
mod tests;
