//! Verifies that a journal's existing records are synced, valid and on disk before they become
//! visible.
//!
//! A record that is only in the page cache could be validated, read and then lost in a power
//! failure, and its sequence number reused. The file and its directory are therefore synced first.
//! That is not enough after an *earlier* failed sync: the kernel may have marked unwritten pages
//! clean, so the next sync succeeds without writing them. Only the file's last batch can be
//! affected, because its writer stopped. So the last [`MAX_BATCH_BYTES`] are read directly from the
//! disk and compared with the page cache.
//!
//! Invariant: the *head*, which identifies the last valid record, is returned only after the file
//! was synced, its records were validated and its end was compared with the disk, in this order.

use journal_core::ChainHead;
use std::fs::File;
use std::io;

use crate::error::OpenError;
use crate::limits::MAX_BATCH_BYTES;
use crate::opened_file::Location;
use crate::rejection::{Fault, NotOnDisk, ReadError, Rejection};
use crate::scan::{Scanner, Schemas, Source, Watch};
use crate::storage::Storage;

/// Whether the end of the journal was compared with the disk.
///
/// Some file systems accept direct reads but serve them from the page cache (tmpfs, ZFS, and ext4
/// with `data=journal`). The comparison then proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBack {
    /// The last bytes were read directly from the disk and match the page cache.
    Compared {
        /// The number of bytes compared.
        bytes: u64,
    },
    /// The file system does not support direct reads. If an earlier process's sync failed, records
    /// of its last batch may be visible although a power failure would lose them.
    Unavailable,
}

/// A verified history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    pub(crate) head: ChainHead,
    pub(crate) read_back: ReadBack,
}

/// Opens the history of a file that is locked.
pub(crate) fn open(
    storage: &mut dyn Storage,
    file: &File,
    location: &Location,
    schemas: Schemas,
    watch: Watch<'_>,
) -> Result<History, OpenError> {
    let path = || location.path.clone();
    storage.sync_all().map_err(|source| OpenError::Sync { path: path(), source })?;
    let disk = location.reopen_direct()?;
    // Read the length once, so that bytes which appear later are not treated as validated.
    let length = file.metadata().map(|metadata| metadata.len());
    length
        .map_err(|source| ReadError::Io { offset: 0, source })
        .and_then(|length| check(file, disk.as_ref(), length, schemas, watch))
        .map_err(|source| OpenError::History { path: path(), source })
}

/// Validates the cached contents, then compares their end with the disk.
pub(crate) fn check(
    cached: &(impl Source + ?Sized),
    disk: Option<&(impl Source + ?Sized)>,
    length: u64,
    schemas: Schemas,
    watch: Watch<'_>,
) -> Result<History, ReadError> {
    let head = Scanner::new(cached, schemas).run(length, watch)?;
    let read_back = match disk {
        Some(disk) => compare(cached, disk, length)?,
        None => ReadBack::Unavailable,
    };
    Ok(History { head, read_back })
}

/// Compares the end of the cached contents, up to the maximum batch size, with the disk.
pub(crate) fn compare(
    cached: &(impl Source + ?Sized),
    disk: &(impl Source + ?Sized),
    length: u64,
) -> Result<ReadBack, ReadError> {
    let offset = length.saturating_sub(MAX_BATCH_BYTES as u64) / BLOCK as u64 * BLOCK as u64;
    let bytes = length - offset;
    let io_error = |source| ReadError::Io { offset, source };
    let on_disk = match read_blocks(disk, offset, bytes as usize) {
        // The file system or the disk rejects direct reads with this alignment.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            return Ok(ReadBack::Unavailable);
        }
        on_disk => on_disk.map_err(io_error)?,
    };

    let in_cache = read_blocks(cached, offset, bytes as usize).map_err(io_error)?;
    if in_cache == on_disk {
        return Ok(ReadBack::Compared { bytes });
    }

    let same = common_prefix(&in_cache, &on_disk);
    Err(not_on_disk(cached, length, offset + same as u64))
}

/// The length of two slices' common prefix.
pub(crate) fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    // Comparing whole chunks first is faster than comparing byte by byte.
    const STRIDE: usize = 512;
    let strides = one.chunks(STRIDE).zip(other.chunks(STRIDE));
    let equal = strides.take_while(|(a, b)| a == b).count() * STRIDE;
    let rest = one.iter().zip(other).skip(equal);
    (equal + rest.take_while(|(a, b)| a == b).count()).min(one.len())
}

/// The alignment for direct reads. It suits common disks; one with larger blocks rejects the read.
const BLOCK: usize = 4_096;

/// Reads `wanted` bytes, or to the end of the source, as direct I/O requires: whole blocks, from a
/// block boundary, into aligned memory.
fn read_blocks(source: &(impl Source + ?Sized), offset: u64, wanted: usize) -> io::Result<Vec<u8>> {
    let blocks = wanted.next_multiple_of(BLOCK);
    let mut buffer = vec![0; blocks + BLOCK];
    let start = buffer.as_ptr().align_offset(BLOCK);
    let target = &mut buffer[start..start + blocks];

    let mut filled = 0;
    while filled < wanted {
        match source.read_at(&mut target[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    buffer.truncate(start + filled.min(wanted));
    buffer.drain(..start);
    Ok(buffer)
}

/// Names the record that holds the first differing byte.
fn not_on_disk(cached: &(impl Source + ?Sized), length: u64, at: u64) -> ReadError {
    // These bytes have just been validated, so the schema check can be skipped.
    let mut scanner = Scanner::new(cached, Schemas::Unchecked);
    let mut before_record = scanner.head();
    while scanner.head().end_offset() <= at {
        before_record = scanner.head();
        if let Err(error) = scanner.next(length) {
            return error;
        }
    }

    ReadError::Rejected(Rejection {
        sequence: before_record.records() + 1,
        offset: before_record.end_offset(),
        fault: Fault::Durability(NotOnDisk { at }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_past_the_cache_give_the_same_bytes() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("bytes");
        let bytes: Vec<u8> = (0..200_000_u32).map(|at| (at * 31 / 7) as u8).collect();
        std::fs::write(&path, &bytes).expect("written");

        let opened_file =
            crate::opened_file::OpenedFile::open(&path, crate::opened_file::Access::Read)
                .expect("opened");
        opened_file.file.sync_all().expect("synced");
        let direct = opened_file.location.reopen_direct().expect("opened");

        // The temporary directory may be on a file system without direct reads.
        let direct = direct.unwrap_or(opened_file.file);
        for (block, wanted) in [(0, 1), (0, 200_000), (1, 5_000), (48, 9_000)] {
            let offset = block * BLOCK;
            let read = read_blocks(&direct, offset as u64, wanted).expect("read");
            let expected = &bytes[offset..bytes.len().min(offset + wanted)];
            assert!(read == expected, "{wanted} bytes at {offset}");
        }
    }
}
