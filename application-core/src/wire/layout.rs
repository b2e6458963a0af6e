//! A destination's wire format with its declared headers and registry schema, from which the relay
//! renders records.

use super::{Encoder, Format, HeaderSet};

/// An immutable record layout.
/// A store loads each one once, and keeps it for the life of the process.
#[derive(Debug)]
pub struct Layout {
    pub(crate) format: Format,
    pub(crate) headers: HeaderSet,
    pub(crate) schema: Option<(u32, Box<dyn Encoder>)>,
}

impl Layout {
    /// A format with declared headers and, for a registry format, the pinned schema's id and
    /// encoder.
    pub fn new(
        format: Format,
        headers: HeaderSet,
        schema: Option<(u32, Box<dyn Encoder>)>,
    ) -> Self {
        Self { format, headers, schema }
    }
}

/// Compares addresses: each layout is loaded only once, and encoders cannot be compared.
impl PartialEq for Layout {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Layout {}
