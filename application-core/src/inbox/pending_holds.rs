//! Events whose handlers must not run again, because their writes may have committed without an
//! inbox row. Each is *held* instead: stored with the later events of its key for an operator.
//!
//! Invariant: such an event is held only when it leads a batch.
//! Holding it sooner would put earlier events of its key behind it.

use super::ports::{ApplyError, HoldOutcome, Inbox, Received};
use domain_core::inbox::{Trouble, TroubleClass};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The log message for an event that is added.
pub const HOLDING: &str = "holding an event; check its effects, and then retry or skip it";

/// Identifies a record and its content.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    partition: i32,
    offset: i64,
    sha256: [u8; 32],
}

/// The events that one inbox has yet to hold, with their causes.
#[derive(Default)]
pub struct PendingHolds(Mutex<BTreeMap<Key, Trouble>>);

impl PendingHolds {
    /// Adds an event.
    pub fn add(&self, event: &Received, reason: &str) {
        let cause = Trouble::new(TroubleClass::HandlerFailed, reason);
        self.entries().insert(key(event), cause);
    }

    /// Returns the events before the first one that is to be held.
    /// If that is the first of all, holds it and returns `None`.
    ///
    /// # Errors
    /// The event could not be stored, and is still to be held.
    pub async fn screen<'e>(
        &self,
        inbox: &dyn Inbox,
        events: &'e [Arc<Received>],
    ) -> Result<Option<&'e [Arc<Received>]>, ApplyError> {
        let found = {
            let entries = self.entries();
            let mut events = events.iter().enumerate();
            events.find_map(|(index, event)| Some((index, entries.get(&key(event))?.clone())))
        };

        match found {
            None => Ok(Some(events)),
            Some((0, cause)) => match inbox.hold(&events[0].record, &cause).await? {
                HoldOutcome::Full => Err(ApplyError::Full),
                HoldOutcome::Stored => {
                    self.entries().remove(&key(&events[0]));
                    Ok(None)
                }
            },
            Some((index, _)) => Ok(Some(&events[..index])),
        }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Trouble>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(event: &Received) -> Key {
    let record = &event.record;
    Key { partition: record.partition, offset: record.offset, sha256: event.envelope_sha256 }
}
