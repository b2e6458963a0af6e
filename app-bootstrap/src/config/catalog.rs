//! Builds the catalog that `contracts publish` should store in the database: the bindings from the
//! profile, and the contract versions from the contract files.

use super::Profile;
use application_core::catalog::{Binding, Catalog, ContractVersion, Desired};
use application_core::relay::ports::Destination;
use contracts::{Contract, Findings};

/// The maximum bytes that a record adds to its payload: envelope fields, key, headers and framing.
const RECORD_OVERHEAD: u32 = 4_096;

impl Profile {
    /// The catalog of this profile's destinations and of `contracts`, without registry schemas.
    pub(crate) fn desired_catalog(&self, contracts: &[Contract]) -> Result<Desired, Findings> {
        let catalog = Catalog { bindings: self.bindings(), versions: self.versions(contracts)? };
        let names = self.destinations.iter().map(|destination| destination.id.to_string());

        let mut desired = Desired::new(catalog, contracts::schema_identity);
        desired.retention = contracts::retention_periods(&self.contracts, contracts)?;
        desired.compactable = names.filter(|name| self.allows_compaction(name)).collect();
        Ok(desired)
    }

    /// The destinations, each with one partition, because only the brokers know the real count.
    pub(crate) fn desired_destinations(&self) -> Vec<Destination> {
        let destinations = self.destinations.iter().map(|destination| Destination {
            name: destination.id.to_string(),
            topic: destination.topic.clone(),
            partitions: 1,
            maximum_payload_bytes: (destination.record_bytes - RECORD_OVERHEAD).cast_signed(),
            tenants: self.tenants,
        });
        destinations.collect()
    }

    fn bindings(&self) -> Vec<Binding> {
        let mut options = self.destination_options();
        let mut bindings =
            Vec::from_iter(self.desired_destinations().into_iter().map(Binding::new));

        for binding in &mut bindings {
            let name = &binding.destination.name;
            binding.format = self.destination_format(name);
            binding.options = options.remove(name).unwrap_or_default();
            binding.requires_validation =
                self.destination(name).is_some_and(|destination| destination.requires_validation);
        }
        bindings
    }

    /// Adds the settings in each contract's file: its record format, whether an append must supply
    /// a sequence number, and whether an append locks its aggregate.
    fn versions(&self, contracts: &[Contract]) -> Result<Vec<ContractVersion>, Findings> {
        let formats = contracts::formats(&self.contracts, contracts)?;
        let sequences = contracts::required_sequences(&self.contracts, contracts)?;
        let locks = contracts::aggregate_locks(&self.contracts, contracts)?;

        let versions = contracts.iter().map(|contract| {
            let mut version = ContractVersion::new(contract.into());
            version.format = formats[&version.key()].clone();

            // The demo's contracts have no files, so they keep the defaults.
            version.requires_sequence = sequences.get(&version.key()) == Some(&true);
            let opts_out_of_locks = locks.get(&version.key()) == Some(&false);
            version.locks_aggregates &= !opts_out_of_locks;
            version
        });
        Ok(versions.collect())
    }
}
