//! `JournalFormatVersionChanged` version 1: the records after it are in another format.
//!
//! ```text
//! 1–4                    the occurrence: seconds, nanoseconds, note and correlation ID
//! 5 target version       integer, from 1
//! ```
//!
//! A journal has no file header and implicitly starts in format 1. A format change is an ordinary
//! record in the chain.
//!
//! Invariant: a target other than [`SUPPORTED_FORMAT`] is rejected both on append and on read, so
//! no record is read in the wrong format.

use std::num::NonZeroU64;

use domain_core::instant::OccurredAt;
use uuid::Uuid;

use super::Occurrence;
use crate::pde::{Encoder, Integer};
use crate::record::{EventType, EventVersion};
use crate::schema::{Codec, Error, Event, Fields, WritingCodec};

static EVENT_TYPE: EventType = EventType::literal("JournalFormatVersionChanged");

/// The one journal format that this build writes and reads.
pub const SUPPORTED_FORMAT: NonZeroU64 = NonZeroU64::MIN;

/// Marks a change of the journal format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalFormatVersionChanged {
    /// The timestamp, note and correlation ID.
    pub occurrence: Occurrence,
    /// The format of the records that follow.
    pub target: NonZeroU64,
}

/// The codec of [`JournalFormatVersionChanged`] version 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct JournalFormatVersionChangedV1;

impl Event for JournalFormatVersionChanged {
    fn occurred_at(&self) -> OccurredAt {
        self.occurrence.occurred_at
    }

    fn note(&self) -> Option<&str> {
        self.occurrence.note.as_deref()
    }

    fn correlation_id(&self) -> Option<Uuid> {
        self.occurrence.correlation_id
    }
}

impl Codec for JournalFormatVersionChangedV1 {
    type Event = JournalFormatVersionChanged;

    fn event_type(&self) -> &EventType {
        &EVENT_TYPE
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<JournalFormatVersionChanged, Error> {
        let occurrence = Occurrence::decode(&mut payload)?;
        let target = payload.positive("targetVersion")?;
        payload.finish()?;
        if target == SUPPORTED_FORMAT {
            Ok(JournalFormatVersionChanged { occurrence, target })
        } else {
            Err(Error::UnsupportedFormat { target: target.get() })
        }
    }
}

impl WritingCodec for JournalFormatVersionChangedV1 {
    fn encode(&self, event: &JournalFormatVersionChanged, values: &mut Encoder) {
        event.occurrence.encode(values);
        values.integer(Some(Integer::from(event.target.get())));
    }
}
