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
    pub(super) fn digest(&self) -> Option<String> {
        self.store
            .heartbeat
            .digest(self.consumer.id.as_str(), || tokio::spawn(beat(self.store.clone())))
    }

    pub(super) fn may_have_replays(&self) -> bool {
        self.store.heartbeat.may_have_replays(self.consumer.id.as_str())
    }

    pub(super) fn retry_scheduled(&self, topic: &str, partition: i32) {
        self.store.heartbeat.written(self.consumer.id.as_str(), self.name_of(topic, partition));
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
            .poll(self.consumer.id.as_str(), self.name_of(topic, partition), read)
            .await
    }

    fn name_of(&self, topic: &str, partition: i32) -> String {
        format!("{}/{partition}/{topic}", self.consumer.effect_generation)
    }
}

async fn beat(store: PostgresStore) {
    let mut turn = interval(INTERVAL);
    turn.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        turn.tick().await;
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
