//! Serves operators' requests for replays of a subscription's topic or dead-letter topic. The
//! subscription's normal consumer, called *live*, keeps running meanwhile.

use crate::log::report;
use crate::member::Member;
use crate::time::{Sleep, Uptime};
use application_core::inbox::replay::{Observation, ReplayBroker, ReplayObserver, Replays};
use domain_core::severity::code;
use std::sync::Arc;

/// Logs the replays of a live member.
struct ReplayLog<'a> {
    live: &'a Member,
}

/// Runs until the future is dropped.
pub async fn serve_replays(live: &Member, broker: &dyn ReplayBroker) -> ! {
    let subscription = Arc::clone(&live.subscription);
    let mut topics = vec![live.topic.as_str()];
    topics.extend(live.dead_letter_topic.as_deref());

    let replays = Replays {
        store: &*live.stores.replays,
        broker,
        topics,
        reader: Arc::new(move |record| subscription.read(record)),
        clock: Arc::new(Uptime::start()),
        timer: &Sleep,
        observer: &ReplayLog { live },
    };
    replays.run().await
}

impl ReplayObserver for ReplayLog<'_> {
    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Started(id) => {
                let subscription = self.live.consumer.id.as_str();
                tracing::info!(subscription, replay = id.as_str(), "replay started");
            }
            Observation::Failed(id, error) => report!(
                self.live.status,
                warn,
                code::CONSUMER_WAITS,
                replay = id.as_str(),
                error,
                "replay interrupted; retrying"
            ),
        }
    }
}
