//! Reads and writes the whole catalog for `contracts publish`, `preflight` and `dev`. The
//! statements are those of `relay/catalog.rs` and its neighbours.
//!
//! The *catalog* is the published configuration. It has the bindings and the contract versions.
//! *Append rules* are the conditions that they impose on a writer of events.

use crate::{AppendRules, PostgresStore};
use application_core::catalog::{Binding, Catalog, CatalogStore, ContractVersion, Version};
use application_core::relay::ports::Publication;
use application_core::store::StoreError;
use application_core::wire::{ContractFormat, Formats};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a change of a binding waits for open transactions that have appended.
const APPEND_WAIT: Duration = Duration::from_secs(60);

#[async_trait::async_trait]
impl CatalogStore for PostgresStore {
    async fn published(&self) -> Result<Catalog, StoreError> {
        // The lists come first, so that a concurrent publish adds no entry whose settings are missing.
        let mut catalog = Catalog {
            bindings: self.destinations().await?.into_iter().map(Binding::new).collect(),
            versions: self.contracts().await?.into_iter().map(ContractVersion::new).collect(),
        };
        let mut rules = self.append_rules().await?;

        // The settings are read as separate maps, and merged into the bindings and the versions.
        let mut formats = self.destination_formats().await?;
        let mut options = self.destination_options().await?;
        for binding in &mut catalog.bindings {
            let name = &binding.destination.name;
            binding.format = formats.remove(name).unwrap_or_default();
            binding.options = options.remove(name).unwrap_or_default();
            binding.requires_validation =
                rules.requires_validation.remove(name).unwrap_or_default();
        }

        let mut formats = contract_formats(self).await?;
        for version in &mut catalog.versions {
            let key = version.key();
            version.format = formats.remove(&key).unwrap_or_default();
            version.requires_sequence = rules.requires_sequence.remove(&key).unwrap_or_default();
            version.locks_aggregates = rules.locks_aggregates.remove(&key).unwrap_or_default();
        }

        // A pin ties a contract version to its schema in a schema registry.
        for pin in self.schema_pins().await? {
            catalog.add_registry_schema(&pin.contract, pin.schema);
        }
        Ok(catalog)
    }

    async fn save(
        &self,
        catalog: &Catalog,
        handover_groups: &BTreeMap<String, Vec<String>>,
    ) -> Result<(), StoreError> {
        let publication = Publication {
            destinations: catalog.destinations(),
            contracts: catalog.contracts(),
            handover_groups: handover_groups.clone(),
            wait: APPEND_WAIT,
        };
        let options = by_destination(catalog, |binding| binding.options.clone());
        self.publish_catalog(&publication, &formats(catalog), &options).await
    }

    async fn replace_versions(&self, catalog: &Catalog) -> Result<(), StoreError> {
        self.replace_contracts(&catalog.contracts(), &formats(catalog)).await
    }

    async fn save_append_rules(&self, catalog: &Catalog) -> Result<(), StoreError> {
        let rules = AppendRules {
            requires_sequence: by_version(catalog, |version| version.requires_sequence),
            locks_aggregates: by_version(catalog, |version| version.locks_aggregates),
            requires_validation: by_destination(catalog, |binding| binding.requires_validation),
        };
        self.publish_append_rules(&rules).await
    }

    async fn save_retention(
        &self,
        periods: &BTreeMap<Version, Option<Duration>>,
    ) -> Result<(), StoreError> {
        self.publish_retention(periods).await
    }

    async fn spread_unsent_events(&self, destination: &str) -> Result<(), StoreError> {
        self.place_unsent_events(destination).await
    }

    /// The name of each published version, and whether it is retired.
    async fn retirements(&self) -> Result<Vec<(String, bool)>, StoreError> {
        self.contract_retirements().await
    }
}

async fn contract_formats(
    store: &PostgresStore,
) -> Result<BTreeMap<Version, ContractFormat>, StoreError> {
    let read = "SELECT contract_id, payload_version, event_type, tombstone \
                  FROM countersign.outbox_contract";
    let formats = store.run_query(|| sqlx::query(read)).await?.each(|row| {
        let version = (row.get("contract_id")?, row.get::<i32>("payload_version")?.unsigned_abs());
        let format =
            ContractFormat { event_type: row.get("event_type")?, tombstone: row.get("tombstone")? };
        Ok((version, format))
    })?;
    Ok(BTreeMap::from_iter(formats))
}

fn formats(catalog: &Catalog) -> Formats {
    Formats {
        destinations: by_destination(catalog, |binding| binding.format),
        contracts: by_version(catalog, |version| version.format.clone()),
    }
}

fn by_destination<T>(catalog: &Catalog, value: fn(&Binding) -> T) -> BTreeMap<String, T> {
    catalog
        .bindings
        .iter()
        .map(|binding| (binding.destination.name.clone(), value(binding)))
        .collect()
}

fn by_version<T>(catalog: &Catalog, value: fn(&ContractVersion) -> T) -> BTreeMap<Version, T> {
    catalog.versions.iter().map(|version| (version.key(), value(version))).collect()
}
