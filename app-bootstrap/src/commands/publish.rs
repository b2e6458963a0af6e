//! Wires `contracts publish`: checks the topics or streams, and stores the bindings and contracts
//! in PostgreSQL.
//!
//! Using partitions that were added to a topic moves most keys. A *handover* preserves each key's
//! order: new events wait until the destination's consumer groups have read the earlier ones. A
//! *pin* is the schema registry id that is stored for a contract version.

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
///
/// `mode` says whether the brokers and the schema registry are contacted, and whether missing
/// schemas are registered. `added` says whether a destination that has sent events starts to use
/// partitions that were added to its Kafka topic.
///
/// These steps must keep their order:
/// - `add_schemas` precedes `Plan::new`, which compares the desired state with the published one.
/// - `sample::check` needs the topics' actual counts, so it precedes `partitions::decide`, which
///   may lower them. `set_partitions` takes the lowered counts.
/// - The checks for edits, record formats and lagging groups precede `new_pins`, which may register
///   schemas. A publication that they refuse thus leaves the registry unchanged.
/// - `plan.publish` comes last, because it stores the counts and pins. No earlier step changes the
///   published contracts or bindings.
pub(crate) async fn publish(
    profile: &Profile,
    store: &PostgresStore,
    contracts: &[Contract],
    mode: PublishMode,
    added: AddedPartitions,
) -> anyhow::Result<Vec<Binding>> {
    // Refuse a production profile if `countersign dev` has marked this as a development database.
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

    // Find the partition counts, and the consumer groups that each destination's handover waits
    // for. Without counts, a binding keeps its stored count, and a new topic gets one partition.
    let offline = mode == PublishMode::Offline;
    let is_kafka = profile.broker() == BrokerKind::Kafka;
    let groups = kafka::topics::handover_groups(profile, store).await?;
    let mut warnings = Vec::new();
    if let Some(mut counts) = partition_counts(profile, store, offline).await? {
        if is_kafka {
            // Sample the topics that their destinations have not written to yet, for records with
            // another format, key or partitioner. A mismatch is a warning, but it fails the first
            // publication to a topic if the profile leaves that setting at its default.
            warnings = kafka::sample::check(profile, store, &counts).await?;

            // Apply `added` to each topic that has grown: keep the stored count and print a notice,
            // or use the new count. `UsedUnlessLagging` fails if a group outside `groups` lags.
            let notices = kafka::partitions::decide(profile, store, &mut counts, &groups, added);
            notices.await?.iter().for_each(|notice| print_stderr(format_args!("note: {notice}")));
        }
        plan.set_partitions(&counts)?;
    }

    // Look up the registry ids of the versions without a pin. `Register` also adds missing schemas.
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

/// Returns each destination's partition count, or `None` for Kafka if the caller is `offline`.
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
        // A Debezium connector publishes the events instead of the relay (change data capture). The
        // relay may then lack the Write ACL that the producer's probe below requires, so these
        // counts come from a topic reader.
        counts
    } else {
        let producer = Kafka::start(kafka::configuration(profile)?, profile.kafka_options())?;
        producer.partitions().await.map_err(UnknownPartitions)?
    };

    Ok(Some(counts.into_iter().map(|(id, count)| (id.to_string(), count)).collect()))
}
