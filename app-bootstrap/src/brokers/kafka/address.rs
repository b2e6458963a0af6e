//! Tests new broker addresses before a running relay switches to them.
//!
//! The database records the id of the Kafka cluster that serves each destination, so that a
//! mistaken address cannot split its events between two clusters. A *refused* cluster gets no
//! events until an operator accepts it.
//!
//! Invariant: a relay that can still reach a destination's cluster does not leave it. It records
//! the other cluster as refused, so that a later outage does not complete a mistaken move.
//! Otherwise the switch proceeds, and the next lease renewal checks the cluster id, as it does at
//! startup.

use crate::config::Profile;
use crate::runtime::process::worker_name;
use anyhow::Context as _;
use application_core::relay::ports::RelayBroker as _;
use outbound_messaging_kafka::{Configuration, Kafka};
use outbound_persistence_postgres::PostgresStore;

/// Fails if the brokers of `configuration` do not answer, or belong to a cluster that an operator
/// must accept first.
pub(super) async fn check(
    profile: &Profile,
    configuration: Configuration,
    current: &Kafka,
    store: &PostgresStore,
) -> anyhow::Result<()> {
    let candidate = Kafka::start(configuration, profile.kafka_options())?;
    if candidate.probe().await.is_err() {
        // A probe after a failed one has a longer timeout. `reachable` reports its result.
        let _ = candidate.probe().await;
    }

    candidate.reachable().context("kafka.brokers")?;
    let old = cluster_id(current);
    let Some(new) = cluster_id(&candidate).filter(|new| Some(new) != old.as_ref()) else {
        return Ok(());
    };

    let mut errors = Vec::new();
    for recorded in store.destination_clusters().await? {
        let destination = &recorded.destination;
        let active = &recorded.cluster_id;
        let mut configured = profile.destinations.iter();
        if *active == new || !configured.any(|candidate| candidate.id.as_str() == destination) {
            continue;
        }

        // A cluster that was refused before stays refused. Another is refused now only if this
        // relay still reaches the destination's own cluster.
        if !recorded.refused_cluster_ids.contains(&new) {
            if old.as_ref() != Some(active) || current.reachable().is_err() {
                continue;
            }
            store.refuse_cluster(destination, &new, &worker_name()).await?;
        }

        errors.push(format!(
            "kafka.brokers leads to cluster {new}, but {destination} is served on cluster {active}; correct the \
             profile, or run `countersign outbox accept-cluster {destination} --cluster-id={new}`"
        ));
    }
    anyhow::ensure!(errors.is_empty(), errors.join("\n"));

    Ok(())
}

fn cluster_id(kafka: &Kafka) -> Option<String> {
    kafka.routes()?.cluster_id.clone()
}
