//! Logs the topics that have more partitions than the outbox uses, as they do after
//! `countersign dev` or `contracts publish --offline`, neither of which asks Kafka for the count.

use super::ManagedBroker;
use super::intervals::IntervalTimer;
use application_core::clock::Timer as _;
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

/// Reads the database only at startup and after a topic's partition count has changed.
pub(crate) async fn report(store: Arc<PostgresStore>, broker: Arc<dyn ManagedBroker>) {
    let mut checked = BTreeMap::new();
    loop {
        let mut changed = broker.partitions();
        changed.retain(|id, count| checked.get(id).copied() != Some(*count));

        if !changed.is_empty()
            && let Ok(published) = store.destinations().await
        {
            for (id, count) in changed {
                let destination =
                    published.iter().find(|destination| destination.name == id.as_str());
                if let Some(one) = destination.filter(|destination| destination.partitions < count)
                {
                    tracing::info!(
                        destination = id.as_str(),
                        "events go to only {} of the {count} partitions of topic {}; to use them all, run \
                         `countersign contracts publish --use-added-partitions`",
                        one.partitions,
                        one.topic
                    );
                }
                checked.insert(id, count);
            }
        }
        IntervalTimer.sleep(INTERVAL).await;
    }
}
