//! Validation errors for stored records.
//!
//! Invariant: every error names the layer, the expected sequence number and the byte offset, and
//! never includes content.

use std::fmt;
use std::io;

use crate::pde;
use crate::record::{FramingError, IntegrityError};
use crate::schema;

/// The layer that refused a record, from the outside in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Layer {
    /// Header, bound and end of file.
    Framing,
    /// Canonical Polymorph Data Encoding.
    Pde,
    /// The six fields, checksum, chain and contiguity.
    Integrity,
    /// Event type, version and payload.
    Schema,
    /// Agreement between the page cache and the disk.
    Durability,
}

/// An invalid record, which makes the whole file invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: record {sequence} at byte {offset} is invalid", .fault.layer())]
pub struct Rejection {
    /// The sequence number expected at this offset.
    pub sequence: u64,
    /// File offset of the record's first byte.
    pub offset: u64,
    /// The fault, by layer.
    #[source]
    pub fault: Fault,
}

/// Why a record is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// Layer `framing`.
    #[error(transparent)]
    Framing(FramingError),
    /// Layer `pde`; the position counts from the record's first byte.
    #[error(transparent)]
    Pde(pde::Error),
    /// Layer `integrity`.
    #[error(transparent)]
    Integrity(IntegrityError),
    /// Layer `schema`.
    #[error(transparent)]
    Schema(schema::Error),
    /// Layer `durability`.
    #[error(transparent)]
    Durability(NotOnDisk),
}

/// A record is in the page cache but not on disk, typically after an earlier failed sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the file on disk differs from the page cache from byte {at}; an earlier sync probably failed"
)]
pub struct NotOnDisk {
    /// File offset of the first byte that differs.
    pub at: u64,
}

/// Reading records failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// A record is refused.
    #[error("the journal contains an invalid record")]
    Rejected(#[source] Rejection),
    /// The file could not be read.
    #[error("cannot read the journal at byte {offset}")]
    Io {
        /// Offset of the failed read.
        offset: u64,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

impl Layer {
    /// The layer's name in messages and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Layer::Framing => "framing",
            Layer::Pde => "pde",
            Layer::Integrity => "integrity",
            Layer::Schema => "schema",
            Layer::Durability => "durability",
        }
    }
}

impl fmt::Display for Layer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl Fault {
    /// The layer that found it.
    pub const fn layer(&self) -> Layer {
        match self {
            Fault::Framing(_) => Layer::Framing,
            Fault::Pde(_) => Layer::Pde,
            Fault::Integrity(_) => Layer::Integrity,
            Fault::Schema(_) => Layer::Schema,
            Fault::Durability(_) => Layer::Durability,
        }
    }
}

impl Rejection {
    /// The layer that refused the record.
    pub const fn layer(&self) -> Layer {
        self.fault.layer()
    }

    /// File offset of the fault itself: inside the record for the layers PDE and durability, else
    /// the record's start.
    pub const fn position(&self) -> u64 {
        match &self.fault {
            Fault::Pde(error) => self.offset + error.at as u64,
            Fault::Durability(error) => error.at,
            _ => self.offset,
        }
    }

    /// Whether the only fault is that the file ends inside a record, as after an interrupted write.
    pub const fn is_truncated_tail(&self) -> bool {
        matches!(self.fault, Fault::Framing(FramingError::TruncatedTail { .. }))
    }
}
