//! Wires `contracts publish`: checks the topics or streams, and stores the bindings and contracts
//! in PostgreSQL.

pub(crate) use super::registry::PublishMode;
use crate::brokers::{jetstream, kafka};
use crate::config::{self, Environment, Profile};
use anyhow::Context as _;
use application_core::relay::ports::Publication;
use application_core::store::StoreError;
use application_core::wire::Formats;
use contracts::Contract;
use domain_core::identity::LogicalDestinationId;
use inbound_cli::{Binding, Project, print_stderr};
use outbound_messaging_kafka::Kafka;
use outbound_persistence_postgres::{Destination, PostgresStore};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a binding change waits for open transactions that have appended.
const APPEND_WAIT: Duration = Duration::from_secs(60);
/// The maximum bytes that a record adds to its payload: envelope fields, key, headers and framing.
const RECORD_OVERHEAD: u32 = 4_096;

pub(crate) fn project(profile: &Profile) -> Project<'_> {
    Project {
        profile: &profile.file,
        contracts: &profile.contracts,
        destinations: profile.destinations.iter().map(|destination| &destination.id).collect(),
        development: profile.environment == Environment::Development,
    }
}

pub(crate) async fn publish(
    profile: &Profile,
    store: &PostgresStore,
    contracts: &[Contract],
    mode: PublishMode,
) -> anyhow::Result<Vec<Binding>> {
    if let Some(reason) = crate::runtime::development_mark::rejection(profile, store).await? {
        anyhow::bail!(reason);
    }

    let offline = mode == PublishMode::Offline;
    let (publication, formats) = prepare(profile, store, contracts, offline).await?;
    let retention = contracts::retention_periods(&profile.contracts, contracts)?;
    let rules = super::append_rules::configured(profile, contracts)?;
    let options = super::registry::options(profile, store, contracts, mode).await?;
    let before = store.destinations().await?;
    store.publish_catalog(&publication, &formats, &options).await?;
    if !profile.uses_jetstream() {
        report_added_partitions(&before, &publication.destinations);
    }

    store.publish_append_rules(&rules).await?;
    store.publish_retention(&retention).await?;
    // An offline publish assumes one partition, so spread its unsent events now that the real count
    // is known.
    for old in before.iter().filter(|old| old.partitions == 1) {
        let has_grown = |new: &Destination| new.name == old.name && new.partitions > 1;
        if publication.destinations.iter().any(has_grown) {
            store.place_unsent_events(&old.name).await?;
        }
    }

    if !offline && !profile.uses_jetstream() {
        for (topic, warning) in kafka::sample::warnings(profile, store).await {
            print_stderr(format_args!("warning: topic {topic}: {warning}"));
        }
    }

    note_unused(store, contracts).await?;
    let bindings = publication.destinations.into_iter().map(|destination| Binding {
        destination: destination.name,
        topic: destination.topic,
        partitions: destination.partitions,
    });
    Ok(bindings.collect())
}

/// A rollout publishes too, so partitions can be added without an operator intending it.
fn report_added_partitions(before: &[Destination], after: &[Destination]) {
    for new in after {
        let is_same = |old: &&Destination| old.name == new.name && old.topic == new.topic;
        if let Some(old) = before.iter().find(is_same)
            && old.partitions < new.partitions
        {
            print_stderr(format_args!(
                "note: destination {} now uses {} partitions instead of {} in topic {}. This moves most keys and \
                 cannot be undone. New events wait until its consumer groups have read the earlier ones; see \
                 runbooks/HANDOVER_WAITS.md",
                new.name, new.partitions, old.partitions, new.topic
            ));
        }
    }
}

/// Lists the versions on which the files and the database disagree.
/// Other services may share the outbox, so none is retired.
async fn note_unused(store: &PostgresStore, contracts: &[Contract]) -> Result<(), StoreError> {
    let local: BTreeSet<_> = contracts.iter().map(Contract::stem).collect();
    let published = store.contract_retirements().await?;

    for (is_retired, advice) in [
        (
            false,
            "published, but not in the contracts directory; unless another service appends them, run `countersign contracts retire`",
        ),
        (
            true,
            "retired, so appends fail; remove their files, or run `countersign contracts unretire`",
        ),
    ] {
        let differing = published
            .iter()
            .filter(|(stem, retired)| *retired == is_retired && local.contains(stem) == is_retired);
        let stems: Vec<_> = differing.map(|(stem, _)| stem.as_str()).collect();
        if !stems.is_empty() {
            print_stderr(format_args!("note: these versions are {advice}: {}", stems.join(", ")));
        }
    }
    Ok(())
}

/// Checks the contracts against the profile and determines the bindings, without changing the
/// database.
pub(crate) async fn prepare(
    profile: &Profile,
    store: &PostgresStore,
    contracts: &[Contract],
    offline: bool,
) -> anyhow::Result<(Publication, Formats)> {
    project(profile).check_destinations(contracts)?;
    let formats = formats(profile, contracts)?;
    let known = if profile.uses_jetstream() {
        Some(jetstream::partitions(profile, store, offline).await?)
    } else if offline {
        Some(offline_partitions(profile, store).await?)
    } else {
        crate::brokers::kafka::cdc::partitions(profile, store).await?
    };

    let partitions = match known {
        Some(partitions) => partitions,
        None => Kafka::start_with(kafka::configuration(profile)?, profile.kafka_options())?
            .partitions()
            .await
            .context(
                "nothing was published, because the topics' partition counts cannot be read",
            )?,
    };

    let destination = |destination: &config::Destination| {
        anyhow::Ok(Destination {
            name: destination.id.to_string(),
            topic: destination.topic.clone(),
            partitions: *partitions.get(&destination.id).with_context(|| {
                format!("Kafka returned no metadata for topic {}", destination.topic)
            })?,
            maximum_payload_bytes: i32::try_from(destination.record_bytes - RECORD_OVERHEAD)?,
            tenants: profile.tenants,
        })
    };
    let destinations =
        profile.destinations.iter().map(destination).collect::<Result<Vec<_>, _>>()?;

    let publication = Publication {
        destinations,
        contracts: contracts.iter().map(Into::into).collect(),
        handover_groups: crate::brokers::kafka::topics::handover_groups(profile, store).await?,
        wait: APPEND_WAIT,
    };
    Ok((publication, formats))
}

/// The published partition counts, or 1 for a new topic.
/// Every topic has partition 0, so no event is stranded.
async fn offline_partitions(
    profile: &Profile,
    store: &PostgresStore,
) -> Result<BTreeMap<LogicalDestinationId, i32>, StoreError> {
    let bound = store.destinations().await?;
    let count = |destination: &config::Destination| {
        let same = |bound: &&Destination| {
            bound.name == destination.id.as_str() && bound.topic == destination.topic
        };
        (destination.id.clone(), bound.iter().find(same).map_or(1, |bound| bound.partitions))
    };
    Ok(profile.destinations.iter().map(count).collect())
}

/// The wire settings of the profile's destinations and of the contracts, which are read from the
/// contract folder.
fn formats(profile: &Profile, contracts: &[Contract]) -> anyhow::Result<Formats> {
    let destinations = profile.destinations.iter().map(|destination| destination.id.as_str());
    let formats = Formats {
        destinations: destinations
            .map(|id| (id.to_owned(), profile.destination_format(id)))
            .collect(),
        contracts: contracts::formats(&profile.contracts, contracts)?,
    };

    for contract in contracts {
        let format = &formats.contracts[&(contract.id.to_string(), contract.version.value())];
        let destination = &contract.destination;
        anyhow::ensure!(
            !format.tombstone || profile.allows_compaction(destination.as_str()),
            "{} is a tombstone contract, whose null values can delete data downstream; set \
             destinations.{destination}.compaction = \"allowed\" to publish it",
            contract.stem()
        );
    }
    Ok(formats)
}

/// Describes each destination whose wire settings in the profile are not the published ones, which
/// the relay uses.
pub(crate) async fn unpublished_formats(
    profile: &Profile,
    store: &PostgresStore,
) -> Result<Vec<String>, StoreError> {
    let published = store.destination_formats().await?;
    let differences = profile.destinations.iter().filter_map(|destination| {
        let wanted = profile.destination_format(destination.id.as_str());
        let published = published.get(destination.id.as_str())?;
        (wanted != *published).then(|| {
            format!(
                "{} has format {} and key {} in the profile, but is published with {} and {}; \
                 run `countersign contracts publish`",
                destination.id,
                wanted.format.as_str(),
                wanted.key.as_str(),
                published.format.as_str(),
                published.key.as_str()
            )
        })
    });
    let mut differences: Vec<_> = differences.collect();

    let published = store.destination_options().await?;
    for (name, wanted) in profile.destination_options() {
        let published = published.get(&name).unwrap_or(&wanted);
        for (key, differs) in [
            ("partitioner", wanted.partitioner != published.partitioner),
            ("headers", wanted.headers != published.headers),
            ("request-ids", wanted.normalizes_request_ids != published.normalizes_request_ids),
        ] {
            differences.extend(differs.then(|| format!("{name} is published with another value of `{key}`; run `countersign contracts publish`")));
        }
    }
    Ok(differences)
}
