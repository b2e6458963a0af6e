//! The writer's disk interface: one positioned write and one sync per batch.
//!
//! Invariant: a failed or short call is never retried, because the disk's contents are unknown
//! afterwards.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

/// The write side of one journal file. Tests wrap [`FileStorage`] to inject failures.
pub trait Storage: Send {
    /// Writes once at a byte offset and returns the number of bytes written. The writer treats a
    /// short write as a failure, because it is the first sign of a full disk.
    ///
    /// # Errors
    /// MUST report any failure; whether bytes reached the file is then unknown.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Returns once everything written, and the size needed to read it back, is on the disk.
    ///
    /// # Errors
    /// MUST report any failure. The disk's contents are then unknown.
    fn sync_data(&mut self) -> io::Result<()>;

    /// Like [`Storage::sync_data`], but syncs all the file's metadata and then its directory.
    /// Called on open.
    ///
    /// # Errors
    /// As for [`Storage::sync_data`].
    fn sync_all(&mut self) -> io::Result<()>;
}

/// Storage backed by the real file.
#[derive(Debug)]
pub struct FileStorage {
    file: Arc<File>,
    directory: File,
}

impl FileStorage {
    pub(crate) fn new(file: Arc<File>, directory: File) -> FileStorage {
        FileStorage { file, directory }
    }
}

impl Storage for FileStorage {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        // An unlinked file would vanish when this process exits, along with its acknowledged
        // records.
        if self.file.metadata()?.nlink() == 0 {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the journal file was removed while it was open",
            ));
        }
        FileExt::write_at(&*self.file, bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&mut self) -> io::Result<()> {
        self.file.sync_all()?;
        self.directory.sync_all()
    }
}
