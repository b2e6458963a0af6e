//! Decodes records with their writers' schemas, which are fetched in the background.
//!
//! Invariant: decoding never blocks, and at most one request per schema id is in flight.

use crate::codec::Codec;
use crate::{Registry, RegistryError};
use application_core::wire::{DecodeError, Decoder, SchemaId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const MAX_SCHEMAS: usize = 256;
/// How long an outage, or the absence of an id, is remembered.
const FAILURE_LIFETIME: Duration = Duration::from_secs(3);

#[derive(Clone)]
struct Cache {
    registry: Registry,
    entries: Arc<Mutex<BTreeMap<SchemaId, Entry>>>,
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
        Arc::new(Cache {
            registry: self,
            entries: Arc::default(),
        })
    }
}

impl Decoder for Cache {
    fn decode(&self, id: SchemaId, body: &[u8]) -> Result<String, DecodeError> {
        let decoded = self.codec(id)?.decode(body);
        decoded.map_err(|reason| {
            DecodeError::Unreadable(format!("the record does not fit schema {id}: {reason}"))
        })
    }
}

impl Cache {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<SchemaId, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn codec(&self, id: SchemaId) -> Result<Arc<Codec>, DecodeError> {
        let (mut entries, now) = (self.entries(), Instant::now());
        let is_new = !entries.contains_key(&id);
        if is_new && entries.len() >= MAX_SCHEMAS {
            let fetched = entries
                .iter()
                .filter(|(_, entry)| entry.fetched_at.is_some());
            let oldest = *fetched
                .min_by_key(|(_, entry)| entry.used_at)
                .ok_or(DecodeError::Loading)?
                .0;
            entries.remove(&oldest);
        }
        let entry = entries.entry(id).or_insert(Entry {
            codec: Err(DecodeError::Loading),
            fetched_at: None,
            used_at: now,
        });
        entry.used_at = now;
        if is_new
            || entry.codec.is_err()
                && entry
                    .fetched_at
                    .take_if(|at| now - *at > FAILURE_LIFETIME)
                    .is_some()
        {
            // An outage stays reported during the next attempt, but an absent id may exist by now.
            if matches!(entry.codec, Err(DecodeError::Unreadable(_))) {
                entry.codec = Err(DecodeError::Loading);
            }
            tokio::spawn(self.clone().fetch(id));
        }
        entry.codec.clone()
    }

    async fn fetch(self, id: SchemaId) {
        let unreadable = |reason: String| DecodeError::Unreadable(format!("schema {id}: {reason}"));
        let codec = match self.registry.by_id(id).await {
            Ok(schema) => Codec::compile(&schema).map(Arc::new).map_err(unreadable),
            Err(error @ (RegistryError::NotFound | RegistryError::Rejected(_))) => {
                Err(unreadable(error.to_string()))
            }
            Err(error) => Err(DecodeError::Unavailable(format!(
                "records wait for schema {id}: {error}"
            ))),
        };
        if let Some(entry) = self.entries().get_mut(&id) {
            (entry.codec, entry.fetched_at) = (codec, Some(Instant::now()));
        }
    }
}
