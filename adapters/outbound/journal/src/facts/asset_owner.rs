//! Encodes and decodes `AssetOwnerRegistered` version 1, an example of a domain event in a journal.
//! Its payload:
//!
//! ```text
//! 1–4                    the occurrence: seconds, nanoseconds, note and correlation ID
//! 5 assetOwnerId         BYTES of 16
//! 6 assetOwnerType       ASCII, NATURAL_PERSON or LEGAL_PERSON
//! 7 name                 UTF-8
//! ```
//!
//! Invariant: the payload has exactly these seven values, and the owner type is stored by name, not
//! by number.

use domain_core::instant::OccurredAt;
use uuid::Uuid;

use super::Occurrence;
use crate::pde::{Ascii, Encoder};
use crate::record::{EventType, EventVersion};
use crate::schema::{Codec, Error, Event, Fields, WritingCodec};

static EVENT_TYPE: EventType = EventType::literal("AssetOwnerRegistered");

/// A person was registered as an owner of assets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssetOwnerRegistered {
    /// The timestamp, note and correlation ID.
    pub occurrence: Occurrence,
    /// The owner's identity.
    pub asset_owner_id: Uuid,
    /// Whether the owner is a natural or a legal person.
    pub asset_owner_type: AssetOwnerType,
    /// The owner's name.
    pub name: String,
}

/// The kind of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AssetOwnerType {
    /// A human being.
    NaturalPerson,
    /// A company, association or the like.
    LegalPerson,
}

/// The codec of [`AssetOwnerRegistered`] version 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct AssetOwnerRegisteredV1;

impl AssetOwnerType {
    /// The name stored in the file.
    pub const fn name(self) -> &'static str {
        match self {
            AssetOwnerType::NaturalPerson => "NATURAL_PERSON",
            AssetOwnerType::LegalPerson => "LEGAL_PERSON",
        }
    }

    fn named(name: &str) -> Option<AssetOwnerType> {
        [AssetOwnerType::NaturalPerson, AssetOwnerType::LegalPerson]
            .into_iter()
            .find(|kind| kind.name() == name)
    }
}

impl Event for AssetOwnerRegistered {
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

impl Codec for AssetOwnerRegisteredV1 {
    type Event = AssetOwnerRegistered;

    fn event_type(&self) -> &EventType {
        &EVENT_TYPE
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<AssetOwnerRegistered, Error> {
        let owner = AssetOwnerRegistered {
            occurrence: Occurrence::decode(&mut payload)?,
            asset_owner_id: payload.uuid("assetOwnerId")?,
            asset_owner_type: AssetOwnerType::named(payload.ascii("assetOwnerType")?).ok_or(
                Error::Field { name: "assetOwnerType", expected: "NATURAL_PERSON or LEGAL_PERSON" },
            )?,
            name: payload.utf8("name")?.to_owned(),
        };
        payload.finish()?;
        Ok(owner)
    }
}

impl WritingCodec for AssetOwnerRegisteredV1 {
    fn encode(&self, event: &AssetOwnerRegistered, values: &mut Encoder) {
        event.occurrence.encode(values);
        values
            .bytes(Some(event.asset_owner_id.as_bytes()))
            .ascii(Ascii::new(event.asset_owner_type.name()))
            .utf8(Some(&event.name));
    }
}
