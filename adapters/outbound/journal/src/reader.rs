//! Independent readers of a journal, each with its own descriptor and a fixed 1,024-byte buffer.
//! The writer *publishes* its head once the records before it are synced.
//!
//! Invariant: every record is fully validated again when it is read. A [`Reader`] never reads past
//! the published head, and an [`OfflineReader`] never past the history that it validated.

use journal_core::ChainHead;
use std::fmt;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::error::OpenError;
use crate::history::{self, History, ReadBack};
use crate::opened_file::{Access, Lock, OpenedFile};
use crate::published::Published;
use crate::rejection::ReadError;
use crate::scan::{Record, Scanner, Schemas};
use crate::storage::FileStorage;

/// Reads concurrently with the writer, up to the published head. It can outlive its journal.
pub struct Reader {
    scanner: Scanner<File>,
    published: Arc<Published>,
}

/// Reads a journal that has no writer, under a shared lock.
pub struct OfflineReader {
    scanner: Scanner<Arc<File>>,
    end: ChainHead,
    read_back: ReadBack,
    _lock: Lock,
}

impl Reader {
    pub(crate) fn new(file: File, schemas: Schemas, published: Arc<Published>) -> Reader {
        Reader { scanner: Scanner::new(file, schemas), published }
    }

    /// The next record, or `None` at the published head; later calls see a later head.
    ///
    /// # Errors
    /// [`ReadError`]. The reader does not move past a refused record.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        let limit = self.published.head().end_offset();
        self.scanner.next(limit)
    }

    /// Blocks until a record is available, the writer ends, or `patience` elapses. Returns whether
    /// a record is available. Do not call it from async tasks.
    pub fn wait_for_next(&self, patience: Duration) -> bool {
        let read = self.position().records();
        self.published.wait_beyond(read, patience).records() > read
    }

    /// Head after the last record read.
    pub fn position(&self) -> ChainHead {
        self.scanner.head()
    }
}

impl OfflineReader {
    /// Opens a journal read-only, with the same checks as a writer: it syncs the file, validates
    /// every record and compares the end with the disk.
    ///
    /// The lock is shared, so several readers can coexist. Opening fails with [`OpenError::Locked`]
    /// while a writer holds the file.
    ///
    /// # Errors
    /// [`OpenError`], as for [`crate::Journal::open`].
    pub fn open(path: &Path, schemas: Schemas) -> Result<OfflineReader, OpenError> {
        OfflineReader::open_watched(path, schemas, |_, _| {})
    }

    /// Like [`OfflineReader::open`], but calls `watch` periodically with the bytes validated and
    /// the total.
    ///
    /// # Errors
    /// As for [`OfflineReader::open`].
    pub fn open_watched(
        path: &Path,
        schemas: Schemas,
        mut watch: impl FnMut(u64, u64),
    ) -> Result<OfflineReader, OpenError> {
        let OpenedFile { file, location } = OpenedFile::open(path, Access::Read)?;
        let file = Arc::new(file);
        let lock = Lock::take(Arc::clone(&file), path, Access::Read)?;
        let mut storage = FileStorage::new(Arc::clone(&file), location.directory()?);
        let History { head, read_back } =
            history::open(&mut storage, &file, &location, schemas.clone(), &mut watch)?;

        Ok(OfflineReader {
            scanner: Scanner::new(file, schemas),
            end: head,
            read_back,
            _lock: lock,
        })
    }

    /// The next record, or `None` at the end of the validated history.
    ///
    /// # Errors
    /// [`ReadError`], when the file changed under its lock or cannot be read.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        self.scanner.next(self.end.end_offset())
    }

    /// Where the validated history ends.
    pub fn head(&self) -> ChainHead {
        self.end
    }

    /// Head after the last record read.
    pub fn position(&self) -> ChainHead {
        self.scanner.head()
    }

    /// Whether the end of the history was compared with the disk.
    pub fn read_back(&self) -> ReadBack {
        self.read_back
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Reader").field("position", &self.position()).finish_non_exhaustive()
    }
}

impl fmt::Debug for OfflineReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("OfflineReader").field("head", &self.end).finish_non_exhaustive()
    }
}
