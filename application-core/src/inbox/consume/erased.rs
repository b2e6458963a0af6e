//! Keeps erased events, which the topics still contain, out of dead-letter topics. The inbox itself
//! keeps them from handlers and receivers. An erased event is one that an operator has deleted from
//! the outbox, as for a data protection request.

use super::batch::Consume;
use super::chain;
use super::ports::Observation;
use crate::inbox::ports::Record;
use crate::store::StoreError;
use domain_core::inbox::Trouble;

impl Consume {
    /// Reports a record that was given to the store as held, unless the store discarded it as
    /// erased.
    pub(super) async fn report_held(&self, record: &Record, failure: &Trouble) {
        let erased = self.inbox.erased(std::slice::from_ref(record)).await;
        self.observer.observe(match erased.as_deref() {
            // An empty batch reports progress without counting an event.
            Ok([true]) => Observation::Applied(record.partition, &[]),
            _ => Observation::Held(record, failure),
        });
    }

    /// Whether each record of a partition is of an erased event. Waits for an unavailable store.
    pub(super) async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        let Some(first) = records.first() else {
            return Ok(Vec::new());
        };

        // `wait` reports the stall and backs off, for longer as `waited` grows. A refusal is not an
        // outage, so it is not retried.
        let mut waited = 0;
        loop {
            let reason = match self.inbox.erased(records).await {
                result @ (Ok(_) | Err(StoreError::Refused { .. })) => return result,
                Err(error) => chain(&error),
            };
            self.wait(first.partition, &reason, &mut waited).await;
        }
    }
}
