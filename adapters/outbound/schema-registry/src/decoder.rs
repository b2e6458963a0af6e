//! Decodes records with their writers' schemas, which are fetched in the background.
//!
//! Invariant: decoding never blocks, and at most one request per schema id and subject is in
//! flight.

use crate::client::despite_lag;
use crate::codec::Codec;
use crate::{Registry, RegistryError};
use application_core::wire::{DecodeError, Decoder, RecordType, SchemaId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const MAX_SCHEMAS: usize = 256;
/// How long an outage, or the absence of an id, is remembered.
const FAILURE_LIFETIME: Duration = Duration::from_secs(3);

/// An id and its subject, which selects the registry's context.
type Key = (SchemaId, Option<String>);

#[derive(Clone)]
struct Cache {
    registry: Registry,
    entries: Arc<Mutex<BTreeMap<Key, Entry>>>,
}

struct Entry {
    codec: Result<Arc<Codec>, DecodeError>,
    /// `None` while a request is in flight.
    fetched_at: Option<Instant>,
    used_at: Instant,
}

impl Registry {
    /// A decoder with its own cache. Use it within a tokio runtime.
    #[doc(hidden)]
    pub fn decoder(self) -> Arc<dyn Decoder> {
        Arc::new(Cache { registry: self, entries: Arc::default() })
    }
}

impl Decoder for Cache {
    fn decode(&self, topic: &str, id: SchemaId, body: &[u8]) -> Result<String, DecodeError> {
        self.decode_with((id, Some(format!("{topic}-value"))), body)
    }

    fn decode_key(&self, topic: &str, id: SchemaId, body: &[u8]) -> Result<String, DecodeError> {
        self.decode_with((id, Some(format!("{topic}-key"))), body)
    }

    fn record_type(
        &self,
        topic: &str,
        id: SchemaId,
        body: &[u8],
    ) -> Result<RecordType, DecodeError> {
        Ok(self.codec((id, Some(format!("{topic}-value"))))?.record_type(body))
    }
}

impl Cache {
    fn decode_with(&self, key: Key, body: &[u8]) -> Result<String, DecodeError> {
        let (id, _) = key;
        self.codec(key)?.decode(body).map_err(|reason| {
            DecodeError::Unreadable(format!("the record does not fit schema {id}: {reason}"))
        })
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cached codec or failure. Starts a fetch if the key is new or its failure has expired. A
    /// full cache evicts its least recently used entry that has no request in flight.
    fn codec(&self, key: Key) -> Result<Arc<Codec>, DecodeError> {
        let (mut entries, now) = (self.entries(), Instant::now());
        let is_new = !entries.contains_key(&key);
        if is_new && entries.len() >= MAX_SCHEMAS {
            let fetched = entries.iter().filter(|(_, entry)| entry.fetched_at.is_some());
            let (oldest, _) =
                fetched.min_by_key(|(_, entry)| entry.used_at).ok_or(DecodeError::Loading)?;
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }

        let entry = entries.entry(key.clone()).or_insert(Entry {
            codec: Err(DecodeError::Loading),
            fetched_at: None,
            used_at: now,
        });
        entry.used_at = now;

        let has_expired_failure =
            entry.codec.is_err() && entry.fetched_at.is_some_and(|at| now - at > FAILURE_LIFETIME);
        if is_new || has_expired_failure {
            entry.fetched_at = None;
            // An outage stays reported during the next attempt, but an absent id may exist by now.
            if matches!(entry.codec, Err(DecodeError::Unreadable(_))) {
                entry.codec = Err(DecodeError::Loading);
            }
            tokio::spawn(self.clone().fetch(key, is_new));
        }
        entry.codec.clone()
    }

    /// Fetches and compiles a schema, and caches the result. The first lookup of an id tolerates a
    /// registry replica that has not seen it yet.
    async fn fetch(self, key: Key, is_new: bool) {
        let (id, subject) = &key;
        let (id, subject) = (*id, subject.as_deref());
        let look_up = || self.registry.by_id(id, subject);
        let found = if is_new { despite_lag(look_up).await } else { look_up().await };

        let unreadable = |reason: String| DecodeError::Unreadable(format!("schema {id}: {reason}"));
        let codec = match found {
            // `for_reading` names the registry's rules that change values, such as encryption.
            Ok((schema, rules)) => match rules.for_reading() {
                None => {
                    Codec::compile(&schema).map(Arc::new).map_err(|error| unreadable(error.into()))
                }
                Some(rules) => Err(unreadable(format!(
                    "its values are changed by {rules}, which Countersign cannot run; \
                     read this topic with Confluent's deserializer"
                ))),
            },
            Err(error @ (RegistryError::NotFound | RegistryError::Rejected(_))) => {
                Err(unreadable(error.to_string()))
            }
            Err(error) => {
                Err(DecodeError::Unavailable(format!("records wait for schema {id}: {error}")))
            }
        };
        if let Some(entry) = self.entries().get_mut(&key) {
            (entry.codec, entry.fetched_at) = (codec, Some(Instant::now()));
        }
    }
}
