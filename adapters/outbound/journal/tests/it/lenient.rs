//! Journal codecs that simulate other builds of a program. Two accept payloads that this build
//! rejects, so that tests can write such files. [`Counted`] stores one event in either of two
//! versions.

use std::sync::Arc;

use domain_core::instant::OccurredAt;
use outbound_journal::facts::{
    JournalFormatVersionChanged, JournalFormatVersionChangedV1, Occurrence,
};
use outbound_journal::pde::{Encoder, Integer};
use outbound_journal::schema::{Entry, Error, Fields};
use outbound_journal::{Codec, Event, EventType, EventVersion, Registry, WritingCodec};

use crate::numbered::Numbered;

static FORMAT_CHANGED: EventType = EventType::literal("JournalFormatVersionChanged");
static COUNTED: EventType = EventType::literal("Counted");
static OWNER_REGISTERED: EventType = EventType::literal("AssetOwnerRegistered");

/// A codec of `JournalFormatVersionChanged` that accepts any target format.
struct AnyTarget;

/// A codec of `AssetOwnerRegistered` that accepts any payload.
struct AnyOwner;

/// The event that [`AnyOwner`] returns without reading the payload.
#[derive(Debug)]
struct Unread;

impl Event for Unread {
    fn occurred_at(&self) -> OccurredAt {
        OccurredAt::new(0, 0).expect("in range")
    }
}

impl Codec for AnyOwner {
    type Event = Unread;

    fn event_type(&self) -> &EventType {
        &OWNER_REGISTERED
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, _payload: Fields<'_>) -> Result<Unread, Error> {
        Ok(Unread)
    }
}

impl Codec for AnyTarget {
    type Event = JournalFormatVersionChanged;

    fn event_type(&self) -> &EventType {
        &FORMAT_CHANGED
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<JournalFormatVersionChanged, Error> {
        let occurred_at = payload.instant("occurredAt")?;
        payload.optional_utf8("note")?;
        payload.optional_uuid("correlationId")?;
        let target = payload.positive("targetVersion")?;
        payload.finish()?;
        Ok(JournalFormatVersionChanged { occurrence: Occurrence::at(occurred_at), target })
    }
}

impl WritingCodec for AnyTarget {
    fn encode(&self, event: &JournalFormatVersionChanged, values: &mut Encoder) {
        JournalFormatVersionChangedV1.encode(event, values);
    }
}

/// A codec that stores a [`Numbered`] event's number as a multiple of `unit`.
#[derive(Clone, Copy)]
pub(crate) struct Counted {
    version: EventVersion,
    unit: i64,
}

impl Counted {
    pub(crate) const HUNDREDS_V1: Counted = Counted { version: EventVersion::ONE, unit: 100 };
    pub(crate) const UNITS_V2: Counted =
        Counted { version: EventVersion::new(2).expect("not 0"), unit: 1 };
}

impl Codec for Counted {
    type Event = Numbered;

    fn event_type(&self) -> &EventType {
        &COUNTED
    }

    fn version(&self) -> EventVersion {
        self.version
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<Numbered, Error> {
        let number = payload.signed("count")? * self.unit;
        payload.finish()?;
        Ok(Numbered { number, filler: 0 })
    }
}

impl WritingCodec for Counted {
    fn encode(&self, event: &Numbered, values: &mut Encoder) {
        values.integer(Some(Integer::from(event.number / self.unit)));
    }
}

/// The built-in event types, with the lenient codecs.
pub(crate) fn registry() -> Arc<Registry> {
    let entries = [Entry::reading(AnyOwner), Entry::writing(AnyTarget)];
    Arc::new(Registry::new(entries).expect("two events"))
}
