//! Wires topic verification to PostgreSQL and Kafka, with the relay's logins.

use crate::brokers::kafka::login;
use crate::config::Profile;
use crate::runtime::intervals::IntervalTimer;
use crate::runtime::services::Parts;
use application_core::history::reconcile::Verifier;
use outbound_messaging_kafka::KafkaTopicReader;
use outbound_persistence_postgres::PostgresStore;
use outbound_telemetry::Metrics;
use std::sync::Arc;

/// The verifier, with the secrets as they are now.
pub(crate) fn open(profile: &Profile, store: Arc<PostgresStore>) -> anyhow::Result<Verifier> {
    let connection = login::connection(profile, &profile.relay_login())?;
    Ok(Verifier {
        queue: store,
        topics: Arc::new(KafkaTopicReader::new(connection)),
    })
}

/// The background job of `serve`. Renewed secrets interrupt a verification, which restarts when its lease expires.
pub(crate) fn job(
    profile: &Profile,
    parts: &Parts,
    metrics: Arc<Metrics>,
) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let (profile, store) = (profile.clone(), parts.store.clone());
    let mut renewed = parts.renewed.subscribe();
    let mut verifier = open(&profile, store.clone())?;
    Ok(async move {
        loop {
            tokio::select! {
                () = verifier.run(&IntervalTimer, metrics.as_ref()) => {}
                Ok(()) = renewed.changed() => {}
            }
            match open(&profile, store.clone()) {
                Ok(renewed) => verifier = renewed,
                Err(error) => {
                    tracing::warn!("topic verification keeps its previous secrets: {error:#}")
                }
            }
        }
    })
}
