//! A format together with the published data that rendering it needs.

use super::{Format, HeaderSet};

/// An immutable record layout. A store loads each one once, and keeps it for the life of the process.
#[derive(Debug, PartialEq, Eq)]
pub struct Layout {
    pub(crate) format: Format,
    pub(crate) headers: HeaderSet,
}

impl Layout {
    /// A format with declared headers.
    pub fn new(format: Format, headers: HeaderSet) -> Self {
        Self { format, headers }
    }
}
