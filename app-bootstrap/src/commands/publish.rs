//! Wires `contracts publish`: checks the topics or streams, and stores the bindings and contracts
//! in PostgreSQL. A *contract* is a versioned event type, and a *binding* maps a destination to its
//! topic and partition count.

use super::registry;
pub(crate) use super::registry::PublishMode;
pub(crate) use crate::brokers::kafka::partitions::AddedPartitions;
use crate::brokers::{jetstream, kafka};
use crate::config::{Environment, Profile};
use application_core::BrokerKind;
use application_core::catalog::{Note, Plan};
use contracts::Contract;
use domain_core::failure::{Failure, FailureClass};
use inbound_cli::{Binding, Project, print_stderr};
use outbound_messaging_kafka::Kafka;
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;

#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was published, because the topics' partition counts cannot be read: {0}{remedy}",
    remedy = remedy(.0)
)]
struct UnknownPartitions(Failure);

fn remedy(failure: &Failure) -> &'static str {
    match failure.class {
        FailureClass::DestinationMissing => {
            ". Countersign never creates topics: run `kafka-topics.sh --create`, \
             or correct the destination's `topic` in the profile"
        }
        _ => "",
    }
}

/// The part of the profile that the `contracts` commands need.
pub(crate) fn project(profile: &Profile) -> Project<'_> {
    Project {
        profile: &profile.file,
        contracts: &profile.contracts,
        destinations: profile.destinations.iter().map(|destination| &destination.id).collect(),
        development: profile.environment == Environment::Development,
    }
}

/// Publishes `contracts` and the profile's destinations, and returns the stored bindings.
pub(crate) async fn publish(
    profile: &Profile,
    store: &PostgresStore,
    contracts: &[Contract],
    mode: PublishMode,
    added: AddedPartitions,
) -> anyhow::Result<Vec<Binding>> {
    if let Some(reason) = crate::runtime::development_mark::rejection(profile, store).await? {
        anyhow::bail!(reason);
    }

    // Build the desired state from the files, and refuse an edit of a published version.
    project(profile).check_destinations(contracts)?;
    let registrations = registry::registrations(profile, contracts)?;
    let mut desired = profile.desired_catalog(contracts)?;
    registry::add_schemas(&mut desired.catalog, &registrations);

    let mut plan = Plan::new(store, desired).await?;
    plan.require_unedited()?;

    // Find the partition counts. Added partitions are used only after `groups` have read the
    // earlier events.
    let offline = mode == PublishMode::Offline;
    let is_kafka = profile.broker() == BrokerKind::Kafka;
    let groups = kafka::topics::handover_groups(profile, store).await?;
    let mut warnings = Vec::new();
    if let Some(mut counts) = partition_counts(profile, store, offline).await? {
        if is_kafka {
            warnings = kafka::sample::check(profile, store, &counts).await?;
            let notices = kafka::partitions::decide(profile, store, &mut counts, &groups, added);
            notices.await?.iter().for_each(|notice| print_stderr(format_args!("note: {notice}")));
        }
        plan.set_partitions(&counts)?;
    }

    // Look up the schema registry's ids of the new versions, which are stored with them.
    if !offline {
        plan.set_pins(registry::new_pins(profile, store, registrations, mode).await?);
    }

    let report = |note| match note {
        // Only Kafka topics have partitions.
        Note::AddedPartitions(..) if !is_kafka => {}
        note => print_stderr(format_args!("note: {note}")),
    };
    plan.publish(&groups, report).await?;
    for (topic, warning) in warnings {
        print_stderr(format_args!("warning: topic {topic}: {warning}"));
    }

    let bindings = plan.catalog().destinations().into_iter().map(|destination| Binding {
        destination: destination.name,
        topic: destination.topic,
        partitions: destination.partitions,
    });
    Ok(bindings.collect())
}

/// Each destination's partition count. `None` if that takes Kafka, and the caller is `offline`.
pub(super) async fn partition_counts(
    profile: &Profile,
    store: &PostgresStore,
    offline: bool,
) -> anyhow::Result<Option<BTreeMap<String, i32>>> {
    let counts = if profile.broker() == BrokerKind::PostgreSql {
        profile.destinations.iter().map(|destination| (destination.id.clone(), 1)).collect()
    } else if profile.broker() == BrokerKind::JetStream {
        jetstream::partitions(profile, store, offline).await?
    } else if offline {
        return Ok(None);
    } else if let Some(counts) = kafka::cdc::partitions(profile, store).await? {
        counts
    } else {
        let producer = Kafka::start(kafka::configuration(profile)?, profile.kafka_options())?;
        producer.partitions().await.map_err(UnknownPartitions)?
    };

    Ok(Some(counts.into_iter().map(|(id, count)| (id.to_string(), count)).collect()))
}
