//! JetStream as the outbox's broker. Start reading at [`JetStream`].
//!
//! To the rest of the product, a stream and subject are a topic with one partition. The stream
//! sequence is the offset, and the stream's creation time is the topic id.
//!
//! Invariant: an event is delivered only when the configured stream has acknowledged it.

mod api;
mod batch;
mod binding;
mod broker;
mod message;
mod monitor;
mod reader;

pub use batch::MAX_IN_FLIGHT;
pub use binding::{Binding, Bindings};
pub use broker::JetStream;
pub use monitor::{Probe, UsableStream};
pub use reader::StreamReader;
