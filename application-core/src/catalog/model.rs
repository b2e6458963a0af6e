//! The catalog of destinations and contract versions, and the rules that need no database.
//!
//! The *desired* catalog comes from the configuration file (the profile) and the contract files.

use crate::debezium::adopt::CONTRACT_PREFIX;
use crate::relay::ports::{Destination, PublishedContract};
use crate::wire::{ContractFormat, DestinationFormat, DestinationOptions, RegistrySchema};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A contract's id and version number.
pub type Version = (String, u32);

/// Destinations and contract versions.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// In the order in which they are published.
    pub bindings: Vec<Binding>,
    /// In the order in which they are published.
    pub versions: Vec<ContractVersion>,
}

/// A destination with all its settings.
#[derive(Debug, Clone)]
pub struct Binding {
    /// Its topic and limits.
    pub destination: Destination,
    /// Its wire format and record key.
    pub format: DestinationFormat,
    /// Its partitioner and headers.
    pub options: DestinationOptions,
    /// Whether an append needs the hash of the schema that validated its payload.
    pub requires_validation: bool,
}

/// A contract version with all its settings.
#[derive(Debug, Clone)]
pub struct ContractVersion {
    /// The schema and the terms, which cannot change once they are published.
    pub contract: PublishedContract,
    /// The event type and tombstone setting, which cannot change either.
    pub format: ContractFormat,
    /// The registry schemas that it is sent with, at most one for each schema type.
    pub registry_schemas: Vec<RegistrySchema>,
    /// Whether an append needs an explicit sequence.
    pub requires_sequence: bool,
    /// Whether an append locks its aggregate, which one of an unordered contract never does.
    pub locks_aggregates: bool,
}

/// The catalog of a profile and its contract files.
#[derive(Debug, Clone)]
pub struct Desired {
    /// Each destination has one partition, until a [`Plan`](super::Plan) sets the real number.
    pub catalog: Catalog,
    /// The retention period of each version; `None` stands for the profile's.
    pub retention: BTreeMap<Version, Option<Duration>>,
    /// The destinations whose topics may be compacted.
    pub compactable: BTreeSet<String>,
    pub(super) schema_identity: fn(&str) -> Option<String>,
}

/// Why a desired catalog cannot be published in any database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The named version is a tombstone, and the named destination does not allow compaction.
    #[error(
        "{0} is a tombstone contract, whose null values can delete data downstream; \
         set destinations.{1}.compaction = \"allowed\" to publish it"
    )]
    Tombstone(String, String),
    /// The named version or its destination has an append rule that adopted rows cannot meet.
    /// An adopted table is an existing outbox table, whose rows are copied into this outbox.
    #[error(
        "{0} belongs to an adopted table, whose rows have no sequence and no schema hash, \
         so all of them would be quarantined; remove `sequence` from its file \
         and destinations.{1}.unvalidated-payloads from the profile"
    )]
    AdoptedRule(String, String),
}

impl Catalog {
    /// The destinations, without their other settings.
    pub fn destinations(&self) -> Vec<Destination> {
        self.bindings.iter().map(|binding| binding.destination.clone()).collect()
    }

    /// The contract versions, without their other settings.
    pub fn contracts(&self) -> Vec<PublishedContract> {
        self.versions.iter().map(|version| version.contract.clone()).collect()
    }

    /// Adds a registry schema to a version, if the catalog has that version.
    pub fn add_registry_schema(&mut self, version: &Version, schema: RegistrySchema) {
        if let Some(found) = self.versions.iter_mut().find(|known| known.key() == *version) {
            found.registry_schemas.push(schema);
        }
    }

    pub(super) fn binding(&self, name: &str) -> Option<&Binding> {
        self.bindings.iter().find(|binding| binding.destination.name == name)
    }
}

impl Binding {
    /// A destination with the default settings.
    pub fn new(destination: Destination) -> Self {
        Self {
            destination,
            format: DestinationFormat::default(),
            options: DestinationOptions::default(),
            requires_validation: false,
        }
    }
}

impl ContractVersion {
    /// A version with the default settings.
    pub fn new(contract: PublishedContract) -> Self {
        Self {
            locks_aggregates: contract.ordered,
            contract,
            format: ContractFormat::default(),
            registry_schemas: Vec::new(),
            requires_sequence: false,
        }
    }

    /// Its id and version number.
    pub fn key(&self) -> Version {
        (self.contract.name.clone(), self.contract.version)
    }

    /// Its name in files and messages, such as `shop.order.placed.v1`.
    pub(super) fn stem(&self) -> String {
        format!("{}.v{}", self.contract.name, self.contract.version)
    }
}

impl Desired {
    /// `schema_identity` hashes a schema's text regardless of its formatting, as the database and
    /// the clients do.
    pub fn new(catalog: Catalog, schema_identity: fn(&str) -> Option<String>) -> Self {
        Self { catalog, retention: BTreeMap::new(), compactable: BTreeSet::new(), schema_identity }
    }

    /// Checks each version against its destination's settings.
    ///
    /// # Errors
    /// The first [`Violation`].
    pub fn validate(&self) -> Result<(), Violation> {
        for version in &self.catalog.versions {
            let destination = &version.contract.destination;
            if version.format.tombstone && !self.compactable.contains(destination) {
                return Err(Violation::Tombstone(version.stem(), destination.clone()));
            }

            let has_rule = version.requires_sequence
                || self
                    .catalog
                    .binding(destination)
                    .is_some_and(|binding| binding.requires_validation);
            if has_rule && version.contract.name.starts_with(CONTRACT_PREFIX) {
                return Err(Violation::AdoptedRule(version.stem(), destination.clone()));
            }
        }
        Ok(())
    }
}
