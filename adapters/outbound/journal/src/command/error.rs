//! The errors of the journal commands.

use std::io;

/// Why a command failed. Each message is complete and includes the next step, if there is one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be opened, read, synced or written.
    #[error("{0}")]
    File(String),
    /// The journal failed validation.
    #[error("{0}")]
    Invalid(String),
    /// A writer has the journal open.
    #[error("{0}")]
    Locked(String),
    /// The journal is valid but lacks the expected record.
    #[error("{0}")]
    HeadMismatch(String),
    /// The export omitted a damaged tail.
    #[error("{0}")]
    PartialExport(String),
    /// Standard output cannot be written.
    #[error("cannot write to standard output")]
    Output(#[from] io::Error),
}

/// Formats an error and its causes on one line.
pub(super) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let causes: Vec<_> = std::iter::successors(Some(error), |error| error.source())
        .map(ToString::to_string)
        .collect();
    causes.join(": ")
}
