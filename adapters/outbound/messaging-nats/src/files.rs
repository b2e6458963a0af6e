//! Reads the files that connection settings name, and reports invalid settings.

use library_input::Limit;
use std::io;
use std::path::Path;

pub(crate) fn read(file: &Path, limit: Limit) -> io::Result<String> {
    limit.read_to_string(file).map_err(|error| unreadable(file, &error))
}

pub(crate) fn unreadable(file: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display()))
}

pub(crate) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}
