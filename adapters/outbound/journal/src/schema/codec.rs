//! Codecs, each for one stored version of one event.

use super::{Error, Event, Fields};
use crate::pde;
use crate::record::{EventType, EventVersion};

/// Reads one event in one persistent version.
///
/// Keep an old version's codec for as long as files contain that version.
/// It converts to the current [`Codec::Event`].
pub trait Codec: Send + Sync + 'static {
    /// The event's current domain type.
    type Event: Event;

    /// The stable name, field 4 of its records.
    fn event_type(&self) -> &EventType;

    /// The persistent version, field 5 of its records.
    fn version(&self) -> EventVersion;

    /// Reads a payload in full, its end included ([`Fields::finish`]).
    ///
    /// # Errors
    /// MUST return an error for every payload that the event does not allow in this version. MUST
    /// NOT panic, whatever the payload.
    fn decode(&self, payload: Fields<'_>) -> Result<Self::Event, Error>;

    /// Checks a payload without keeping its event. Opening a journal calls this for every record.
    ///
    /// # Errors
    /// MUST accept exactly what [`Codec::decode`] accepts.
    fn validate(&self, payload: Fields<'_>) -> Result<(), Error> {
        self.decode(payload).map(drop)
    }
}

/// The codec of the version in which new records are written.
pub trait WritingCodec: Codec {
    /// Writes the payload's values in their order. An event that the schema does not allow may be
    /// written all the same: it is validated before it is appended.
    fn encode(&self, event: &Self::Event, values: &mut pde::Encoder);
}
