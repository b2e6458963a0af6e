//! Copies the valid prefix of a damaged journal to a new file.
//!
//! Invariant: the damaged file is only read, no existing file is overwritten, and the new file gets
//! its name only once it is complete and synced. A record that fails only schema validation is not
//! damage: it fails the export instead of ending the prefix.

use journal_core::ChainHead;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::OpenError;
use crate::opened_file::{Access, Lock, OpenedFile};
use crate::rejection::{Layer, ReadError, Rejection};
use crate::scan::{Scanner, Schemas, Source, Watch};

/// The result of an export.
#[derive(Debug)]
pub struct Exported {
    /// The new file's record count, length and last checksum.
    pub head: ChainHead,
    /// The number of trailing bytes that were not exported.
    pub left_out: u64,
    /// Why they were left out; `None` when the whole file was valid.
    pub reason: Option<ReadError>,
}

/// Nothing was exported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The damaged journal cannot be opened or locked.
    #[error("cannot read the journal")]
    Open(#[source] OpenError),
    /// A record is intact but does not match the registry. It may match another registry.
    #[error(
        "an intact record does not match the registry; use the registry that the journal was written with"
    )]
    Schema(#[source] Rejection),
    /// The new file already exists, or cannot be created or written.
    #[error("cannot write {path}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// Writes the valid prefix of `from` to the new file `to`, which must not exist.
///
/// The prefix is read through the page cache. It contains every acknowledged record before the
/// damage, and may contain whole records of an unacknowledged batch, which count as committed in
/// the new file. `from` is locked in shared mode and not modified. `watch` is called periodically
/// with the bytes copied and the total.
///
/// # Errors
/// [`ExportError`]. A read error in the damaged file only ends the prefix.
pub fn export_valid(
    from: &Path,
    to: &Path,
    schemas: Schemas,
    mut watch: impl FnMut(u64, u64),
) -> Result<Exported, ExportError> {
    let OpenedFile { file, .. } =
        OpenedFile::open(from, Access::Read).map_err(ExportError::Open)?;
    let file = Arc::new(file);
    let _lock = Lock::take(Arc::clone(&file), from, Access::Read).map_err(ExportError::Open)?;
    let length = file
        .metadata()
        .map(|metadata| metadata.len())
        .map_err(|source| ExportError::Open(OpenError::Open { path: from.to_owned(), source }))?;

    let write_error = |source| ExportError::Write { path: to.to_owned(), source };
    if fs::symlink_metadata(to).is_ok() {
        return Err(write_error(io::ErrorKind::AlreadyExists.into()));
    }

    let folder = match to.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };

    // The temporary file is deleted on drop unless it is renamed.
    // Its suffix keeps it from being mistaken for a journal.
    let draft =
        tempfile::Builder::new().suffix(".partial").tempfile_in(folder).map_err(write_error)?;
    let mut out = BufWriter::new(&draft);
    let (head, reason) = copy_valid(&file, length, schemas, &mut out, &mut watch)
        .and_then(|copied| out.flush().map(|()| copied))
        .map_err(write_error)?;
    drop(out);

    let reason = match reason {
        Some(ReadError::Rejected(refused)) if refused.layer() == Layer::Schema => {
            return Err(ExportError::Schema(refused));
        }
        reason => reason,
    };

    let published = draft.as_file().sync_all().and_then(|()| {
        // Do not overwrite a file that was created in the meantime.
        draft.persist_noclobber(to).map_err(|refused| refused.error)?;
        File::open(folder)?.sync_all()
    });
    published.map_err(write_error)?;
    Ok(Exported { head, left_out: length - head.end_offset(), reason })
}

/// Copies records until the source ends or one cannot be read. Returns the head after the last
/// copied record, and the error that stopped it, if any. It fails only if writing fails.
pub(crate) fn copy_valid(
    source: &(impl Source + ?Sized),
    length: u64,
    schemas: Schemas,
    out: &mut impl Write,
    watch: Watch<'_>,
) -> io::Result<(ChainHead, Option<ReadError>)> {
    let mut scanner = Scanner::new(source, schemas);
    loop {
        match scanner.next(length) {
            Ok(Some(_)) => {}
            Ok(None) => return Ok((scanner.head(), None)),
            Err(reason) => return Ok((scanner.head(), Some(reason))),
        }
        out.write_all(scanner.last_stored())?;
        scanner.report_progress(length, watch);
    }
}
