//! The schema layer: a journal's event types, their payloads and their mapping to domain types.
//!
//! The caller supplies one [`Registry`] of codecs when it opens a file. A record that does not
//! match it is rejected, both on append and on read. A codec is selected by the record's event type
//! and stored version, and always yields the current domain type, so domain type names carry no
//! version.
//!
//! Invariant: schemas are checked only on payloads in the journal's canonical binary encoding
//! ([`crate::pde`]), and cover the whole payload: exact types, ranges and the number of values.

mod codec;
mod error;
mod event;
mod fields;
mod registry;

pub use codec::{Codec, WritingCodec};
pub use error::Error;
pub use event::Event;
pub use fields::Fields;
pub use registry::{Entry, InvalidRegistry, Registry};
