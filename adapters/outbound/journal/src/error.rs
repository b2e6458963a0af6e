//! Errors of opening a journal. Appending has outcomes instead: see [`crate::AppendOutcome`].
//!
//! Invariant: messages include paths and system errors but never record content, and do not repeat
//! their source error.

use std::io;
use std::path::PathBuf;

use crate::rejection::ReadError;

/// A journal could not be opened. Nothing was written, and nothing was repaired.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The path cannot be opened, created or inspected.
    #[error("cannot open the journal {path}")]
    Open {
        /// The path as given.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The path leads to a directory, FIFO, device or socket.
    #[error("{path} is {found}; a journal must be a regular file")]
    NotARegularFile {
        /// The path as given.
        path: PathBuf,
        /// The file type found.
        found: &'static str,
    },
    /// The file is on a network file system, where locks and syncs depend on another machine.
    #[error("{path} is on {file_system}; a journal requires a local file system")]
    RemoteFileSystem {
        /// The path as given.
        path: PathBuf,
        /// The file system's name.
        file_system: &'static str,
    },
    /// This process already has the file open for writing, under this or another name.
    #[error("{path} is already open in this process")]
    AlreadyOpen {
        /// The path as given.
        path: PathBuf,
    },
    /// A write or sync of this file failed in this process, which will not open it again.
    #[error(
        "cannot reopen {path}: an earlier write or sync failed in this process; check the disk, then restart the \
         process"
    )]
    Latched {
        /// The path as given.
        path: PathBuf,
    },
    /// Another process, or an offline reader in this one, has locked the file.
    #[error("{path} is locked by another reader or writer; stop it or wait for it to finish")]
    Locked {
        /// The path as given.
        path: PathBuf,
    },
    /// The lock system call failed.
    #[error("cannot lock {path}")]
    Lock {
        /// The path as given.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The file or its directory could not be synced before reading. [`crate::Journal::open`]
    /// then refuses the file as [`OpenError::Latched`] until the process exits. An offline reader,
    /// which opens a file without a writer, leaves it as it is.
    #[error("cannot sync {path} to disk, so its records cannot be verified as durable")]
    Sync {
        /// The path as given.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The existing records are invalid or unreadable.
    #[error("the journal {path} failed verification")]
    History {
        /// The path as given.
        path: PathBuf,
        /// Which record and why.
        #[source]
        source: ReadError,
    },
    /// The writer thread could not be started.
    #[error("cannot start the journal's writer thread")]
    Thread(#[source] io::Error),
}
