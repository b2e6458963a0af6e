//! Schema validation errors.
//!
//! Invariant: errors name fields, never their content.

use domain_core::instant::InstantError;

use crate::pde;

/// A payload does not satisfy its event's schema, or the event is not known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The registry has no codec for this event type and version.
    #[error("the registry has no codec for event {event_type} version {version}")]
    NoCodec {
        /// Event type, escaped.
        event_type: String,
        /// Event version.
        version: u32,
    },
    /// The registry has no codec that writes this event.
    #[error("the registry has no codec that writes this event type")]
    NoWriter,
    /// A format change to a version that this build cannot write or read.
    #[error("journal format version {target} is not supported; this build supports only version 1")]
    UnsupportedFormat {
        /// The version asked for.
        target: u64,
    },
    /// A value is missing, of another type, null where it must not be, or not null where it must
    /// be.
    #[error("payload field {name} must be {expected}")]
    Field {
        /// The value's name in the schema.
        name: &'static str,
        /// The requirement that the value violates.
        expected: &'static str,
    },
    /// The two values of an instant are out of range.
    #[error("payload field {name} is out of range")]
    Instant {
        /// The instant's name in the schema.
        name: &'static str,
        /// The part and its range.
        #[source]
        source: InstantError,
    },
    /// Values follow the last one of the schema.
    #[error("the payload has more than the expected {expected} fields")]
    ExtraValue {
        /// Number of values of the schema.
        expected: usize,
    },
    /// The payload is not canonical PDE.
    #[error("cannot decode the payload")]
    Encoding(#[source] pde::Error),
}
