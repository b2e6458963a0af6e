//! The settings from which the relay renders an outbox event as a broker record: the format of the
//! value, the extra headers, and the schema in a schema registry.

use super::{Encoder, Format, HeaderSet};

/// An immutable record layout.
/// A store loads each one once, and keeps it for the life of the process.
#[derive(Debug)]
pub struct Layout {
    pub(crate) format: Format,
    pub(crate) headers: HeaderSet,
    /// For a schema registry format: the id and the encoder of the schema that was stored (pinned)
    /// for the event's type.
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
