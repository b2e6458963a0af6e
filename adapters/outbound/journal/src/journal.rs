//! Opens a journal file, starts its writer thread and queues appends for it.
//! The *head* is the last synced record.
//!
//! Invariant: readers see only records that are on disk. Opening syncs the file and then its
//! directory, validates every record, and compares the end of the file with the disk.

use journal_core::ChainHead;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use crate::append::{Append, AppendOutcome, CommitFailure, NewRecord, Refusal, Ticket};
use crate::claim::Claim;
use crate::error::OpenError;
use crate::history::{self, History, ReadBack};
use crate::limits::Limits;
use crate::opened_file::{Access, Location, OpenedFile};
use crate::published::Published;
use crate::reader::Reader;
use crate::scan::Schemas;
use crate::schema::{Event, Registry};
use crate::storage::{FileStorage, Storage};
use crate::sync::Mutex;
use crate::sync::thread::{self, JoinHandle, ThreadId};
use crate::writer::{Pending, Queue, Writer};

/// A hash-chained journal with its writer thread. Share it as `Arc<Journal>`.
///
/// Dropping it, or calling [`Journal::close`], commits the queued records and releases the file.
pub struct Journal {
    queue: Arc<Queue>,
    /// The head and the subscriptions, which the writer shares with readers.
    pub(crate) published: Arc<Published>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) location: Location,
    read_back: ReadBack,
    // The writer thread's id. It is outside the mutex below, which `close` holds while it joins
    // that thread.
    writer: ThreadId,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Journal {
    /// Opens a journal, or creates an empty one, and validates its whole history.
    ///
    /// Opening writes nothing to an existing file, so it works on a full disk.
    ///
    /// # Errors
    /// [`OpenError`]. A file that ends inside a record is refused as a truncated tail and never
    /// repaired. A file cut exactly between two records opens shorter: a chain cannot see that its
    /// end was removed.
    pub fn open(
        path: &Path,
        registry: Arc<Registry>,
        limits: Limits,
    ) -> Result<Journal, OpenError> {
        Journal::open_with_storage(path, registry, limits, |storage| Box::new(storage))
    }

    /// Like [`Journal::open`], but wraps the storage that the writer uses.
    ///
    /// # Errors
    /// As for [`Journal::open`].
    pub fn open_with_storage(
        path: &Path,
        registry: Arc<Registry>,
        limits: Limits,
        wrap: impl FnOnce(FileStorage) -> Box<dyn Storage>,
    ) -> Result<Journal, OpenError> {
        let OpenedFile { file, location } = OpenedFile::open(path, Access::Write)?;
        let file = Arc::new(file);
        let directory = location.directory()?;
        let claim = Claim::take(path, location.identity, Arc::clone(&file))?;
        let mut storage = wrap(FileStorage::new(Arc::clone(&file), directory));

        let schemas = Schemas::Registry(Arc::clone(&registry));
        let opened = history::open(&mut *storage, &file, &location, schemas, &mut |_, _| {});
        // A failed sync leaves pages marked clean, so a second try would succeed without having
        // written them. Latching keeps this process from opening the file again.
        if let Err(OpenError::Sync { .. }) = opened {
            claim.latch();
        }
        let History { head, read_back } = opened?;

        let queue = Arc::new(Queue::new(limits));
        let published = Arc::new(Published::new(head));
        let writer = Writer::new(claim, storage, Arc::clone(&queue), Arc::clone(&published));
        let thread = thread::Builder::new()
            .name("journal-writer".to_owned())
            .spawn(move || writer.run())
            .map_err(OpenError::Thread)?;

        Ok(Journal {
            queue,
            published,
            registry,
            location,
            read_back,
            writer: thread.thread().id(),
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Appends a record. The schema is checked before this returns, and the writer thread does the
    /// rest.
    ///
    /// Dropping the returned future does not cancel the append.
    pub fn append(&self, record: NewRecord) -> Append {
        let (append, ticket) = Append::pending();
        self.submit(record, ticket);
        append
    }

    /// Appends an event in its current version.
    /// The event is rejected if the registry has no codec that writes it.
    ///
    /// Dropping the returned future does not cancel the append.
    pub fn append_event(&self, event: &dyn Event) -> Append {
        match self.registry.record_of(event) {
            Ok(record) => self.append(record),
            Err(error) => {
                let (append, ticket) = Append::pending();
                ticket.answer(AppendOutcome::Refused(Refusal::Schema(error)));
                append
            }
        }
    }

    /// Appends a record and passes its outcome to a callback.
    ///
    /// The callback runs on the writer thread and blocks it, or on the calling thread if the record
    /// is rejected immediately. Keep it short. It must not wait for anything that depends on the
    /// writer: another append, a later head, or a subscription, whose consumer may itself be
    /// waiting for an append.
    pub fn append_with(
        &self,
        record: NewRecord,
        on_outcome: impl FnOnce(AppendOutcome) + Send + 'static,
    ) {
        self.submit(record, Ticket::new(on_outcome));
    }

    /// The current head. All records up to it are synced and readable.
    pub fn head(&self) -> ChainHead {
        self.published.head()
    }

    /// Blocks until the journal has more than `records` records, the writer ends, or `patience`
    /// elapses. Returns the head at that moment. Do not call it from async tasks.
    pub fn wait_beyond(&self, records: u64, patience: Duration) -> ChainHead {
        self.published.wait_beyond(records, patience)
    }

    /// Whether the end of the history was compared with the disk when the journal was opened.
    pub fn read_back(&self) -> ReadBack {
        self.read_back
    }

    /// The failure that *latched* the journal, if any. A latched journal accepts no more records,
    /// but the synced ones stay readable.
    pub fn failure(&self) -> Option<Arc<CommitFailure>> {
        self.queue.failure()
    }

    /// Opens a reader at the first record, with its own descriptor and buffer.
    ///
    /// # Errors
    /// [`OpenError::Open`] if the file was removed or replaced.
    pub fn reader(&self) -> Result<Reader, OpenError> {
        let file = self.location.reopen()?;
        let schemas = Schemas::Registry(Arc::clone(&self.registry));
        Ok(Reader::new(file, schemas, Arc::clone(&self.published)))
    }

    /// Stops accepting records, commits the queued ones and releases the file. Returns when that is
    /// complete, even if another thread is closing the journal too. From an append callback it
    /// returns immediately, and closing completes later.
    ///
    /// Subscriptions end and their waiters are woken. Closing does not wait for consumers: each may
    /// still run one last callback. The next process replays the events. A consumer that fails from
    /// now on, for example because its append is rejected, counts as ended rather than degraded.
    pub fn close(&self) {
        // First, so that a caller whose append is rejected can see that the journal is closing.
        self.published.close();
        self.queue.close();
        if thread::current().id() == self.writer {
            return;
        }

        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = thread.take() {
            // A panic of the writer has latched the journal; there is nothing to add here.
            _ = thread.join();
        }
    }

    /// Validates a record and queues it. `ticket` delivers the outcome to the caller.
    fn submit(&self, record: NewRecord, ticket: Ticket) {
        let checked = self.registry.validate(
            record.event_type.as_str(),
            record.version.value(),
            record.payload.as_bytes(),
        );
        match checked {
            Ok(()) => self.queue.push(Pending::new(record, ticket)),
            Err(error) => ticket.answer(AppendOutcome::Refused(Refusal::Schema(error))),
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Journal")
            .field("path", &self.location.path)
            .field("head", &self.head())
            .finish_non_exhaustive()
    }
}
