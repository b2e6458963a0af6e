//! Wires topic verification, which compares a topic's records with the outbox, to PostgreSQL and
//! the profile's broker.

use crate::brokers::kafka::login;
use crate::config::Profile;
use crate::runtime::database::Stores;
use crate::runtime::intervals::IntervalTimer;
use crate::runtime::{LiveProfile, Runtime};
use application_core::BrokerKind;
use application_core::history::ports::topic_reader::TopicDescriber;
use application_core::history::reconcile::Verifier;
use outbound_messaging_kafka::KafkaTopicReader;
use outbound_messaging_nats::jetstream::StreamReader;
use outbound_persistence_postgres::PostgresStore;
use std::sync::Arc;

const JOB: &str = "topic verification";

/// The verifier, with the secrets as they are now.
pub(crate) fn open(profile: &Profile, store: Arc<PostgresStore>) -> anyhow::Result<Verifier> {
    let topics: Arc<dyn TopicDescriber> = if profile.broker() == BrokerKind::JetStream {
        Arc::new(StreamReader::new(profile.nats.read()?))
    } else {
        profile.require_kafka("`outbox verify`")?;
        let connection = login::connection(profile, &profile.relay_login())?;
        Arc::new(KafkaTopicReader::new(connection).with_options(profile.kafka_options()))
    };
    Ok(Verifier { queue: store, topics })
}

/// Runs requested verifications as a background job.
/// A reload interrupts one, which restarts when its lease expires.
pub(crate) fn spawn(
    runtime: &mut Runtime,
    live: &LiveProfile,
    stores: &Stores,
) -> anyhow::Result<()> {
    let store = stores.relay.clone();
    let metrics = runtime.metrics.clone();
    let queue = store.verifications_of(&runtime.worker);
    let broker_settings = live.get().broker_part();
    let health = runtime.health.clone();

    // The job is built again whenever the broker's addresses or credentials change. It takes only
    // the requests for destinations that this process serves.
    runtime.spawn_reloadable(JOB, live, broker_settings, move |profile| {
        let mut verifier = open(profile, store.clone())?;
        let metrics = metrics.clone();
        verifier.queue = queue.clone();
        let health = health.clone();
        Ok(async move {
            let job = health.job(JOB, Some(metrics.as_ref()));
            verifier.run_job(&IntervalTimer, job).await;
        })
    })
}
