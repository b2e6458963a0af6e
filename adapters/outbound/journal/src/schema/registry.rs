//! Maps each event type and version in a journal to the codec that validates, decodes and encodes
//! its payload.
//!
//! Invariant: at most one codec reads an event type and version, and at most one writes an event.

use std::any::TypeId;
use std::fmt;
use std::sync::Arc;

use super::{Codec, Error, Event, Fields, WritingCodec};
use crate::append::NewRecord;
use crate::pde;
use crate::record::{EventType, EventVersion, Payload};

/// Looks up codecs: by event type and version for reading, and by Rust type for writing.
#[derive(Clone, Default)]
pub struct Registry {
    entries: Vec<Entry>,
}

/// A type-erased codec.
#[derive(Clone)]
pub struct Entry {
    event_type: EventType,
    version: EventVersion,
    yields: TypeId,
    validate: Arc<Validate>,
    decode: Arc<Decode>,
    encode: Option<Arc<Encode>>,
}

type Validate = dyn Fn(Fields<'_>) -> Result<(), Error> + Send + Sync;
type Decode = dyn Fn(Fields<'_>) -> Result<Box<dyn Event>, Error> + Send + Sync;
/// Returns `None` for an event of another type.
type Encode = dyn Fn(&dyn Event) -> Option<Result<Payload, pde::Error>> + Send + Sync;

/// Two codecs conflict.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidRegistry {
    /// Both read this event type and version.
    #[error("two codecs are registered to read event {event_type} version {version}; remove one")]
    ReadTwice {
        /// The event type.
        event_type: EventType,
        /// Its version.
        version: EventVersion,
    },
    /// Both write the same event of the domain.
    #[error(
        "two codecs are registered to write the same event; register {event_type} version {version} or the other one \
         for reading only"
    )]
    WrittenTwice {
        /// The event type of the second.
        event_type: EventType,
        /// Its version.
        version: EventVersion,
    },
}

impl Entry {
    /// A read-only codec, for an earlier version.
    pub fn reading(codec: impl Codec) -> Entry {
        Entry::of(Arc::new(codec))
    }

    /// A codec that both writes and reads its event's current version.
    pub fn writing<C: WritingCodec>(codec: C) -> Entry {
        let codec = Arc::new(codec);
        let mut entry = Entry::of(Arc::clone(&codec));
        entry.encode = Some(Arc::new(move |event| {
            let event = event.downcast_ref::<C::Event>()?;
            Some(Payload::encode(|values| codec.encode(event, values)))
        }));
        entry
    }

    fn of<C: Codec>(codec: Arc<C>) -> Entry {
        let validating = Arc::clone(&codec);
        Entry {
            event_type: codec.event_type().clone(),
            version: codec.version(),
            yields: TypeId::of::<C::Event>(),
            validate: Arc::new(move |payload| validating.validate(payload)),
            decode: Arc::new(move |payload| Ok(Box::new(codec.decode(payload)?))),
            encode: None,
        }
    }

    /// The concrete type of this codec's events.
    pub(crate) fn yields(&self) -> TypeId {
        self.yields
    }

    pub(crate) fn validate(&self, payload: &[u8]) -> Result<(), Error> {
        (self.validate)(Fields::of(payload)?)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Box<dyn Event>, Error> {
        (self.decode)(Fields::of(payload)?)
    }
}

impl Registry {
    /// A registry of these codecs.
    ///
    /// # Errors
    /// [`InvalidRegistry`] when two of them read the same event type and version, or write the same
    /// event.
    pub fn new(entries: impl IntoIterator<Item = Entry>) -> Result<Registry, InvalidRegistry> {
        let mut registry = Registry::default();
        for entry in entries {
            let event_type = entry.event_type.clone();
            let version = entry.version;
            if registry.find(event_type.as_str(), version.value()).is_ok() {
                return Err(InvalidRegistry::ReadTwice { event_type, version });
            }
            if entry.encode.is_some() && registry.writes(entry.yields) {
                return Err(InvalidRegistry::WrittenTwice { event_type, version });
            }
            registry.entries.push(entry);
        }
        Ok(registry)
    }

    /// A registry of one event in one version.
    pub fn of(codec: impl WritingCodec) -> Registry {
        Registry { entries: vec![Entry::writing(codec)] }
    }

    /// Checks one payload object, given with its header.
    ///
    /// # Errors
    /// [`Error::NoCodec`], or the codec's error.
    pub fn validate(&self, event_type: &str, version: u32, payload: &[u8]) -> Result<(), Error> {
        self.find(event_type, version)?.validate(payload)
    }

    /// Decodes one payload object, including its header, to the current domain type.
    ///
    /// # Errors
    /// As for [`Registry::validate`].
    pub fn decode(
        &self,
        event_type: &str,
        version: u32,
        payload: &[u8],
    ) -> Result<Box<dyn Event>, Error> {
        self.find(event_type, version)?.decode(payload)
    }

    /// Encodes an event in its current version.
    ///
    /// # Errors
    /// [`Error::NoWriter`] for an event that no codec writes; [`Error::Encoding`] when the codec
    /// copied in an object that is not canonical. Whether the schema allows the values is checked
    /// when the record is appended.
    pub fn record_of(&self, event: &dyn Event) -> Result<NewRecord, Error> {
        let written = self.entries.iter().find_map(|entry| {
            let payload = entry.encode.as_ref()?(event)?;
            Some((entry, payload))
        });
        let (entry, payload) = written.ok_or(Error::NoWriter)?;
        Ok(NewRecord {
            event_type: entry.event_type.clone(),
            version: entry.version,
            payload: payload.map_err(Error::Encoding)?,
        })
    }

    // A registry has few codecs, so a linear search is faster than hashing.
    pub(crate) fn find(&self, event_type: &str, version: u32) -> Result<&Entry, Error> {
        self.entries
            .iter()
            .find(|entry| {
                entry.version.value() == version && entry.event_type.as_str() == event_type
            })
            .ok_or_else(|| Error::NoCodec {
                event_type: event_type.as_bytes().escape_ascii().to_string(),
                version,
            })
    }

    fn writes(&self, event: TypeId) -> bool {
        self.entries.iter().any(|entry| entry.encode.is_some() && entry.yields == event)
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let event_type = &self.event_type;
        let version = self.version;
        let access = self.encode.as_ref().map_or("read", |_| "written");
        write!(formatter, "{event_type} version {version}, {access}")
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(&self.entries).finish()
    }
}

#[cfg(test)]
#[path = "registry_tests.rs"]
mod tests;
