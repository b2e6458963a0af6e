//! A hash-chained, append-only journal in one file. Appends are synced before they are
//! acknowledged, and the whole file is validated on open. With the `broker` feature it is the
//! relay's embedded broker, whose terms `docs/guides/concepts.md` defines. A *head* is a position
//! after a record: the record count, the file offset and the checksum.
//!
//! A journal is a file of records with one writer and any number of readers. Each record has at
//! most [`MAX_RECORD_BYTES`], uses the binary Polymorph Data Encoding (PDE), and is chained to the
//! previous one by SHA-256:
//!
//! - [`Journal`] locks the file exclusively and appends with group commit. An append ends in
//!   exactly one [`AppendOutcome`]: committed, refused, uncertain or latched.
//! - [`Reader`] reads concurrently with the writer, up to the published head. [`OfflineReader`]
//!   reads a file that has no writer.
//! - [`Registry`] holds a codec for every stored version of each event.
//!   The caller supplies it; [`facts`] is one example.
//! - [`Journal::subscribe`] delivers past events and then new ones to a [`Consumer`], once each and
//!   in order. See [`subscription`], and `examples/owners.rs` for a complete program.
//!
//! # Guarantees and limits
//!
//! `Committed` means that the record's batch was written and `fdatasync` succeeded. A failed or
//! short write, or a failed sync, *latches* the file: it accepts no more records until the process
//! exits. Nothing is retried, repaired or truncated, and the batch's fate is unknown until another
//! process opens the file.
//!
//! Opening syncs the file and its directory, validates every record, and reads the last batch
//! directly from the disk. After an *earlier process's* failed sync, the kernel may have marked
//! unwritten pages clean; such a file is rejected (layer `durability`). This check needs Linux and
//! a file system with `O_DIRECT`. Without it, a journal may validate from the page cache and lose
//! its last batch in a power failure. [`ReadBack`] reports whether the check ran.
//!
//! A hash chain cannot detect whole records removed from its end: such a file opens normally. To
//! detect that, save the head elsewhere. A file that ends *inside* a record is rejected with the
//! layer (`framing`: truncated tail) and the offset. Nothing is repaired in place; [`export_valid`]
//! writes the valid prefix to a new file.
//!
//! A subscription's `processed_through` and barriers apply only to the current process. They are
//! not stored, so each process replays.
//!
//! Invariant: the modules are layered. [`pde`] does not depend on records, records do not depend on
//! files, and files do not depend on events. The chain's rules are in [`journal_core`].
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod broker;
#[cfg(feature = "command")]
pub mod command;
pub mod facts;
pub mod pde;
pub mod schema;
pub mod subscription;

mod append;
mod claim;
#[cfg(test)]
mod crash;
mod error;
mod export;
mod history;
mod journal;
mod limits;
mod opened_file;
mod published;
mod reader;
mod record;
mod rejection;
mod scan;
mod storage;
mod sync;
mod writer;

pub use append::{Append, AppendOutcome, CommitFailure, NewRecord, Refusal};
pub use error::OpenError;
pub use export::{ExportError, Exported, export_valid};
pub use history::ReadBack;
pub use journal::Journal;
pub use journal_core::Sequence;
pub use limits::{InvalidLimit, Limits, MAX_BATCH_BYTES};
pub use reader::{OfflineReader, Reader};
pub use record::{
    EventType, EventVersion, FramingError, IntegrityError, InvalidEventType, MAX_RECORD_BYTES,
    Payload,
};
pub use rejection::{Fault, Layer, NotOnDisk, ReadError, Rejection};
pub use scan::{Record, Schemas};
pub use schema::{Codec, Event, Registry, WritingCodec};
pub use storage::{FileStorage, Storage};
pub use subscription::{Consumer, SubscribeOptions, Subscription};
