//! Runs the heartbeat: one query a second that tells all of a store's consumers whether they have
//! stored records or replays to process, so that idle ones need not poll. The task starts on demand
//! and ends when no consumer uses it.

use super::handle::PostgresInbox;
use crate::PostgresStore;
use crate::heartbeat::Beat;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval};

const INTERVAL: Duration = Duration::from_secs(1);

impl PostgresInbox {
    /// A hash of all the state that this consumer polls for, or `None` without a recent heartbeat.
    /// Calling it starts the heartbeat's task, and keeps this consumer in its query.
    pub(super) fn digest(&self) -> Option<String> {
        self.store
            .heartbeat
            .digest(self.consumer.id.as_str(), || tokio::spawn(run_heartbeat(self.store.clone())))
    }

    pub(super) fn may_have_replays(&self) -> bool {
        self.store.heartbeat.may_have_replays(self.consumer.id.as_str())
    }

    /// Makes the partition's polls run until a heartbeat has seen this retry.
    pub(super) fn retry_scheduled(&self, topic: &str, partition: i32) {
        self.store
            .heartbeat
            .written(self.consumer.id.as_str(), self.partition_name(topic, partition));
    }

    /// Skips a read of stored records that would find none.
    pub(super) async fn unless_idle<T, E>(
        &self,
        topic: &str,
        partition: i32,
        read: impl Future<Output = Result<Vec<T>, E>>,
    ) -> Result<Vec<T>, E> {
        self.store
            .heartbeat
            .poll(self.consumer.id.as_str(), self.partition_name(topic, partition), read)
            .await
    }

    /// The partition's name, which must match the one in the result of `inbox_heartbeat`. The
    /// effect generation is 0 unless a replay applies events again.
    fn partition_name(&self, topic: &str, partition: i32) -> String {
        format!("{}/{partition}/{topic}", self.consumer.effect_generation)
    }
}

async fn run_heartbeat(store: PostgresStore) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let consumers = store.heartbeat.consumers();
        let began_at = Instant::now();
        if consumers.is_empty() {
            return;
        }

        let beats = store.run(async |tx| {
            let query =
                sqlx::query("SELECT * FROM countersign.inbox_heartbeat($1)").bind(&consumers);
            tx.fetch_and_commit(query).await?.all::<Beat>()
        });

        // After a failure the consumers poll by themselves, and report the cause.
        for beat in beats.await.unwrap_or_default() {
            store.heartbeat.record(beat, began_at);
        }
    }
}
