//! Bundles one consumer's inbox as the storage traits (*ports*) that a running subscription needs.
//! A *replay*, which reads a range of the topic again, gets a bundle of its own.

use super::PostgresInbox;
use super::handle::Delivery;
use application_core::inbox::ports::{Replay, SubscriptionStores};
use std::sync::Arc;

impl PostgresInbox {
    /// This inbox as all the ports of a subscription.
    pub fn stores(self: &Arc<Self>) -> SubscriptionStores {
        let live = Arc::clone(self);
        SubscriptionStores {
            inbox: self.clone(),
            topics: self.clone(),
            checkpoints: self.clone(),
            moves: self.clone(),
            groups: Arc::new(self.store.clone()),
            replays: self.clone(),
            for_replay: Arc::new(move |replay| Arc::new(live.for_replay(replay)).stores()),
        }
    }

    /// An inbox for the replay. Its consumer has the replay's *effect generation*, under which
    /// events are deduplicated. It resumes its partitions separately, so it shares neither the
    /// database epoch that this inbox has seen, nor its events to hold, nor its attempts.
    fn for_replay(&self, replay: &Replay) -> Self {
        let mut inbox = self.clone();
        inbox.consumer = replay.consumer.clone();
        inbox.epoch = Arc::default();
        inbox.pending_holds = Arc::default();
        inbox.delivery = match &self.delivery {
            Delivery::Handler(handler) => Delivery::Handler(Arc::clone(handler)),
            Delivery::Webhook(webhook) => Delivery::Webhook(webhook.for_other_consumer()),
            Delivery::Workers(workers) => Delivery::Workers(Arc::new(workers.for_other_consumer())),
        };
        inbox
    }
}
