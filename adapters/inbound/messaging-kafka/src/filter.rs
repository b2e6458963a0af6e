//! Tells the store which contracts this member accepts. A record that is filtered out leaves no other trace, so
//! reconciliation needs this to tell it from a lost one.
//!
//! Invariant: a member records its filter before it joins its group, and again while it runs.

use crate::inspector::Inspector;
use crate::member::Member;
use application_core::inbox::ports::{TopicState, TopicStore};
use application_core::store::StoreError;
use std::time::Duration;

/// The store closes a filter that no member has recorded for a minute.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

impl Member {
    /// Records the filter with the group's position. Unavailable brokers are reported like an unavailable store.
    pub(crate) async fn record_filter(
        &self,
        store: &dyn TopicStore,
        inspector: &Inspector,
        state: &TopicState,
    ) -> Result<(), StoreError> {
        let unavailable = |reason: String| StoreError::Unavailable(reason.into());
        let (_, partitions) = inspector.identify().await.map_err(unavailable)?;
        let offsets = inspector
            .offsets((0..partitions).collect())
            .await
            .map_err(unavailable)?;
        let next = |partition| {
            let found = offsets.get(&partition)?;
            let checkpoint = state
                .partitions
                .get(&partition)
                .and_then(|one| one.checkpoint);
            // A commit that disagrees with the checkpoint is a rewind or a skip, and the filter covers both.
            let next = checkpoint.or_else(|| state.resume_at(partition, found.commit.as_ref()));
            Some(next.unwrap_or(found.start))
        };
        let next: Vec<i64> = (0..partitions)
            .map(|partition| next(partition).unwrap_or(0))
            .collect();
        let contracts = self.subscription.contract_ids();
        store
            .record_filter(
                &self.configuration.topic,
                &state.stamp.identity,
                &contracts,
                &next,
            )
            .await
    }
}
