//! Hands one partition's prefetched records to its worker, once the topic is verified and there is
//! memory for them.
//!
//! A source can silently follow a recreated topic at its old offset. So each record waits for a
//! check of the topic id that started after the fetch; its *ticket* is that check's number. If this
//! member may filter the record out, the check also reads the contracts of its *peers*, the group's
//! other members, which can differ during a rolling deploy.
//!
//! Invariant: the feed stops if the log was truncated, and at a record that only a peer accepts. A
//! record counts against the memory budget until the worker has dropped it.

use crate::memory::{Account, Buffer, Loan};
use crate::shared::{Shared, Wait};
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::inbox::ports::Record;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// A batch ends with the record that reaches this size.
const BATCH_BYTES: usize = 4 << 20;
/// How often a partition checks whether a short wait is over.
const SHORT_WAIT_POLL: Duration = Duration::from_millis(20);

/// The memory that taken records count against.
#[derive(Clone, Copy)]
enum Memory {
    /// The consumer's share of the budget. The function returns the account's room under a limit.
    Share(fn(&Account, usize) -> usize),
    /// Memory that other consumers do not use, and that must be returned when they need it.
    Loan,
}

pub(crate) struct Feed {
    partition: i32,
    shared: Arc<Shared>,
    buffer: Arc<Mutex<Buffer>>,
    ready: Arc<Notify>,
    /// The memory of the records from the source that the worker holds.
    fetched: Account,
    /// The fetched records beyond what `fetched` allows.
    loan: Loan,
    /// The memory of the records that were read back from the inbox for a retry.
    stored: Account,
    /// The size of the last *stored* record (one kept in the inbox for a retry), as an estimate for
    /// the next ones.
    stored_size: usize,
}

impl Feed {
    /// `ready` is notified whenever [`Self::take`] may have something new.
    pub(crate) fn new(
        shared: Arc<Shared>,
        partition: i32,
        buffer: Arc<Mutex<Buffer>>,
        ready: &Arc<Notify>,
    ) -> Self {
        Self {
            partition,
            buffer,
            ready: Arc::clone(ready),
            fetched: Account::open(&shared.fetched, ready),
            stored: Account::open(&shared.stored, ready),
            loan: Loan::default(),
            stored_size: 1,
            shared,
        }
    }

    /// Returns up to `most` records without waiting.
    pub(crate) fn take(&mut self, most: usize) -> Vec<Record> {
        self.take_within(most, Memory::Share(Account::request))
    }

    /// Like [`Self::take`], but may use all free memory.
    /// A failing batch calls it to test whether other keys fail too.
    pub(crate) fn look_ahead(&mut self, most: usize) -> Vec<Record> {
        self.take_within(most, Memory::Share(Account::free))
    }

    /// Like [`Self::take`], for a scheduler whose keys are all busy, and which looks for others. It
    /// uses the room for reading ahead, then a loan, and otherwise reports that memory is full.
    pub(crate) fn read_ahead(&mut self, most: usize) -> Vec<Record> {
        let share = &self.shared.share;
        if self.fetched.room_ahead(share.fetched()) > 0 {
            return self.take_within(most, Memory::Share(Account::room_ahead));
        }
        if Loan::room(share.budget()) > 0 {
            return self.take_within(most, Memory::Loan);
        }

        if self.has_more() {
            self.shared.incidents.key_fills_memory(self.partition);
        }
        Vec::new()
    }

    /// Takes ready records from the buffer, up to `most` and as far as `memory` has room.
    fn take_within(&mut self, most: usize, memory: Memory) -> Vec<Record> {
        let shared = &self.shared;
        let limit = self.shared.share.fetched();
        // A truncated log can grow past the old position again, and then holds other records there.
        if shared.status.is_truncated(self.partition) {
            return Vec::new();
        }

        let room = || match memory {
            Memory::Share(room) => room(&self.fetched, limit),
            Memory::Loan => Loan::room(shared.share.budget()),
        };
        let mut records = Vec::new();
        let mut bytes = 0;

        // The byte budget, which is requested only once a record is ready.
        let mut granted = None;
        while records.len() < most && !shared.session.is_ended() {
            // The prefetcher must not wait while a record is decoded, so the record leaves the
            // buffer meanwhile.
            let Some(mut next) = lock(&self.buffer).lend(|next| {
                shared.session.is_verified(next.ticket)
                    && bytes < *granted.get_or_insert_with(|| room().min(BATCH_BYTES))
            }) else {
                break;
            };

            let record = next.record.decode(&shared.subscription);
            // A record that may be filtered out must first wait for a check that reads the peers.
            let needs_peers = !next.checks_peers && shared.may_filter(record);
            if needs_peers || !self.admit(record) {
                let mut buffer = lock(&self.buffer);
                buffer.put_back(next);
                if needs_peers {
                    let may_filter = true;
                    buffer.await_peers(shared.session.request_check(&self.ready, may_filter));
                }
                break;
            }

            bytes += record.memory();
            records.push(lock(&self.buffer).release(next, &shared.subscription));
        }

        // Count the taken records against the share or the loan.
        let mut buffer = lock(&self.buffer);
        let mut borrowed = self.loan.borrowed();
        match memory {
            Memory::Share(_) => self.fetched.add(bytes),
            Memory::Loan => borrowed += bytes,
        }
        self.loan.set(self.fetched.bytes(), borrowed);
        if let Some(last) = records.last() {
            shared.status.queued(self.partition, last.offset);
        }

        self.report_out_of_range_if_verified(&mut buffer);
        let was_refused = granted == Some(0);
        self.report_memory_needs(&mut buffer, limit, was_refused);
        records
    }

    /// Reports an offset that has left the log, once the earlier records are taken and a check has
    /// shown that the topic was not recreated.
    fn report_out_of_range_if_verified(&self, buffer: &mut Buffer) {
        let session = &self.shared.session;
        if buffer.is_empty()
            && buffer.out_of_range.take_if(|ticket| session.is_verified(*ticket)).is_some()
        {
            self.report_out_of_range(buffer);
        }
    }

    /// Tells the status whether the partition waits for memory, and wakes the prefetcher if it
    /// should fetch more.
    fn report_memory_needs(&self, buffer: &mut Buffer, limit: usize, was_refused: bool) {
        let shared = &self.shared;
        let is_idle = self.fetched.is_empty();
        let waits_for_fetch = is_idle && buffer.is_empty() && buffer.is_paused();
        shared.status.waits_for_memory(self.partition, waits_for_fetch || (is_idle && was_refused));

        // A starving worker has room for records, but its partition's fetching is paused.
        let is_starving = waits_for_fetch && self.fetched.room(limit) > 0;
        buffer.starving_since =
            is_starving.then(|| buffer.starving_since.unwrap_or_else(Instant::now));
        if is_starving || buffer.has_freed_enough() {
            shared.prefetcher.wake();
        }
    }

    /// Prepares a fetched record, and returns whether it is ready.
    fn admit(&self, record: &mut Record) -> bool {
        let wait = self.shared.admit(record).err();
        let mut waiting_for_peer = lock(&self.shared.session.waiting_for_peer);
        match wait {
            Some(Wait::Peer) => waiting_for_peer.insert(self.partition),
            _ => waiting_for_peer.remove(&self.partition),
        };

        if wait == Some(Wait::Short) {
            let ready = Arc::clone(&self.ready);
            tokio::spawn(async move {
                Sleep.sleep(SHORT_WAIT_POLL).await;
                ready.notify_one();
            });
        }
        wait.is_none()
    }

    /// Marks the partition as truncated, unless it had no position of its own that could be lost.
    fn report_out_of_range(&self, buffer: &Buffer) {
        let Shared { session, status, replay, .. } = &*self.shared;
        if session.is_ended() {
            return;
        }
        if replay.is_some() || session.was_resumed(self.partition) || buffer.has_fetched() {
            status.truncated(self.partition);
        } else {
            // The lookup of the log's start failed. No offset was lost.
            session.end();
        }
    }

    /// Sets the bytes of the fetched and the stored records that the worker still has.
    pub(crate) fn holds(&mut self, fetched: usize, stored: usize) {
        // Finished records repay the loan first.
        let borrowed = self.loan.borrowed().min(fetched.saturating_sub(self.fetched.bytes()));
        self.fetched.set(fetched - borrowed);
        self.loan.set(fetched - borrowed, borrowed);
        self.stored.set(stored);

        // Ending the session drops the records whatever the receiver does. The next one fetches them
        // again.
        let Shared { share, session, status, .. } = &*self.shared;
        if self.loan.is_recalled(share.budget()) && !session.is_ended() {
            tracing::info!(
                subscription = status.log.subscription,
                bytes = borrowed,
                "returning borrowed memory; resuming from the checkpoints"
            );
            session.end();
        }
    }

    /// Whether further records wait in the buffer or in the source.
    fn has_more(&self) -> bool {
        let buffer = lock(&self.buffer);
        buffer.is_paused() || !buffer.is_empty()
    }

    /// Whether further records wait, and the worker has used at least half of its memory.
    pub(crate) fn is_crowded(&self) -> bool {
        self.has_more() && self.fetched.room(self.shared.share.fetched() / 2) == 0
    }

    /// About how many stored records would fit.
    pub(crate) fn stored_room(&self) -> usize {
        let records = self.stored.room(self.shared.share.stored()).div_ceil(self.stored_size);
        // An empty account can always ask for one record.
        if self.stored.is_empty() { records.max(1) } else { records }
    }

    /// Prepares a stored record and counts its memory.
    /// Returns `false` if it must stay in the inbox for now.
    pub(crate) fn admit_stored(&mut self, record: &mut Record) -> bool {
        let is_admitted = self.stored.request(self.shared.share.stored()) > 0
            && self.shared.admit(record).is_ok();
        self.stored_size = record.memory();
        if is_admitted {
            self.stored.add(self.stored_size);
        }
        is_admitted
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        lock(&self.shared.session.waiting_for_peer).remove(&self.partition);
    }
}
