//! Compares the desired catalog, from the profile and the contract files, with the one that is
//! published in the database. Other services may share the outbox, so an entry that exists only in
//! the database is not a difference.

use super::model::{Binding, Catalog, ContractVersion, Desired};
use crate::relay::ports::Destination;
use crate::wire::{DestinationFormat, RegistrySchema};
use domain_core::identity::TenantMode;
use std::collections::BTreeMap;

/// One way in which the published catalog differs from the desired one. A variant's first
/// field names the destination or the contract version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    /// A destination has another topic.
    #[error(
        "destinations.{name}.{key} is {desired}, but the database binds this destination to {published}; \
         correct the profile, or run `countersign contracts publish` to switch topics",
        key = topic_key(.desired)
    )]
    Topic {
        /// The destination.
        name: String,
        /// The value in the profile.
        desired: String,
        /// The value in the database.
        published: String,
    },
    /// A destination has another tenant mode.
    #[error(
        "{desired} in the profile, published as {published} for {name}; run `countersign contracts publish`"
    )]
    Tenants {
        /// The destination.
        name: String,
        /// The value in the profile.
        desired: TenantMode,
        /// The value in the database.
        published: TenantMode,
    },
    /// A destination has another wire format or record key.
    #[error(
        "{name} has format {format} and key {key} in the profile, \
         but is published with {old_format} and {old_key}; run `countersign contracts publish`",
        format = .desired.format.as_str(),
        key = .desired.key.as_str(),
        old_format = .published.format.as_str(),
        old_key = .published.key.as_str()
    )]
    Format {
        /// The destination.
        name: String,
        /// The value in the profile.
        desired: DestinationFormat,
        /// The value in the database.
        published: DestinationFormat,
    },
    /// A destination has another value for this profile key.
    #[error("{0} is published with another value of `{1}`; run `countersign contracts publish`")]
    Option(String, &'static str),
    /// A destination has another rule for unvalidated payloads.
    #[error("destinations.{0}.unvalidated-payloads")]
    ValidationRule(String),
    /// A version has another rule for sequences.
    #[error("`sequence` of {0}")]
    SequenceRule(String),
    /// A version has another rule for its aggregates' locks.
    #[error("`aggregate-lock` of {0}")]
    LockRule(String),
    /// A version is not published.
    #[error("{0}")]
    New(String),
    /// A version's registry schema has no stored id.
    #[error("its schema id is not pinned; run `countersign contracts publish`")]
    Unpinned(String),
    /// A schema is the same JSON in another text. The published text stays.
    #[error("the schema file was reformatted")]
    Reformatted(String),
    /// A published schema was edited.
    #[error(
        "the schema file differs from the published schema, which is immutable; \
         revert the file and put the change in a new contract version"
    )]
    EditedSchema(String),
    /// This immutable setting (term) of a published version was edited.
    #[error("it is already published with another {1}; publish the change as a new version")]
    EditedTerm(String, &'static str),
}

/// A JetStream destination's topic is stored as `STREAM/SUBJECT`. A Kafka topic has no slash.
fn topic_key(topic: &str) -> &'static str {
    if topic.contains('/') { "stream/subject" } else { "topic" }
}

/// Every difference, those of the contract versions first.
pub fn compare(desired: &Desired, published: &Catalog) -> Vec<Difference> {
    let mut differences = Vec::new();

    let versions = BTreeMap::from_iter(published.versions.iter().map(|old| (old.key(), old)));
    for new in &desired.catalog.versions {
        let old = versions.get(&new.key());
        match old {
            Some(old) => differences.extend(compare_version(new, old, desired.schema_identity)),
            None => differences.push(Difference::New(new.stem())),
        }

        let pinned = old.map_or(&[][..], |old| &old.registry_schemas);
        differences.extend(compare_registry_schema(new, pinned));
    }

    differences.extend(compare_topics(&desired.catalog.destinations(), &published.destinations()));
    for new in &desired.catalog.bindings {
        if let Some(old) = published.binding(&new.destination.name) {
            differences.extend(compare_binding(new, old));
        }
    }
    differences
}

/// The part of [`compare`] that a relay checks too, because it would send to the wrong topic.
pub fn compare_topics(desired: &[Destination], published: &[Destination]) -> Vec<Difference> {
    let difference = |new: &Destination| {
        let old = published.iter().find(|old| old.name == new.name && old.topic != new.topic)?;
        Some(Difference::Topic {
            name: new.name.clone(),
            desired: new.topic.clone(),
            published: old.topic.clone(),
        })
    };
    desired.iter().filter_map(difference).collect()
}

fn compare_binding(new: &Binding, old: &Binding) -> Vec<Difference> {
    let name = || new.destination.name.clone();
    let mut differences = Vec::new();

    if new.destination.tenants != old.destination.tenants {
        differences.push(Difference::Tenants {
            name: name(),
            desired: new.destination.tenants,
            published: old.destination.tenants,
        });
    }
    if new.format != old.format {
        differences.push(Difference::Format {
            name: name(),
            desired: new.format,
            published: old.format,
        });
    }
    if new.requires_validation != old.requires_validation {
        differences.push(Difference::ValidationRule(name()));
    }

    for (key, differs) in [
        ("partitioner", new.options.partitioner != old.options.partitioner),
        ("headers", new.options.headers != old.options.headers),
        ("request-ids", new.options.normalizes_request_ids != old.options.normalizes_request_ids),
    ] {
        differences.extend(differs.then(|| Difference::Option(name(), key)));
    }
    differences
}

/// `schema_hash` ignores a schema's formatting.
fn compare_version(
    new: &ContractVersion,
    old: &ContractVersion,
    schema_hash: fn(&str) -> Option<String>,
) -> Vec<Difference> {
    let mut differences = Vec::new();

    if new.contract.schema != old.contract.schema {
        differences.push(
            match (schema_hash(&new.contract.schema), schema_hash(&old.contract.schema)) {
                (Some(left), Some(right)) if left == right => Difference::Reformatted(new.stem()),
                _ => Difference::EditedSchema(new.stem()),
            },
        );
    }

    for (term, differs) in [
        ("destination", new.contract.destination != old.contract.destination),
        ("aggregate", new.contract.aggregate != old.contract.aggregate),
        ("ordering", new.contract.ordered != old.contract.ordered),
        ("requeue horizon", new.contract.requeue_horizon != old.contract.requeue_horizon),
        ("sensitivity", new.contract.sensitivity != old.contract.sensitivity),
        ("event type", new.format.event_type != old.format.event_type),
        ("tombstone setting", new.format.tombstone != old.format.tombstone),
    ] {
        differences.extend(differs.then(|| Difference::EditedTerm(new.stem(), term)));
    }

    if new.requires_sequence != old.requires_sequence {
        differences.push(Difference::SequenceRule(new.stem()));
    }
    // An edited `ordering` changes the lock too, and is reported above.
    if new.contract.ordered == old.contract.ordered && new.locks_aggregates != old.locks_aggregates
    {
        differences.push(Difference::LockRule(new.stem()));
    }
    differences
}

/// `pinned` are the version's published schemas, whose schema registry ids are stored.
fn compare_registry_schema(
    version: &ContractVersion,
    pinned: &[RegistrySchema],
) -> Option<Difference> {
    let new = version.registry_schemas.first()?;
    let Some(old) = pinned.iter().find(|old| old.schema_type == new.schema_type) else {
        return Some(Difference::Unpinned(version.stem()));
    };

    let is_same =
        new.has_same_text(old) && new.message == old.message && new.references == old.references;
    (!is_same).then(|| Difference::EditedTerm(version.stem(), "registry schema"))
}
