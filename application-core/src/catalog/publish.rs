//! Makes the catalog that is published in the database match the desired one, which comes from the
//! configuration and the contract files. A retired version accepts no appends.

use super::compare::{Difference, compare};
use super::model::{Catalog, ContractVersion, Desired, Violation};
use super::ports::CatalogStore;
use crate::relay::ports::Destination;
use crate::store::StoreError;
use crate::wire::SchemaPin;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A valid desired catalog that has been compared with the published one. Nothing is changed yet.
pub struct Plan<'s> {
    store: &'s dyn CatalogStore,
    desired: Desired,
    published: Catalog,
    differences: Vec<Difference>,
}

/// Why a catalog was not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The desired catalog is invalid.
    #[error(transparent)]
    Invalid(#[from] Violation),
    /// The named version was edited after its publication.
    #[error("cannot publish {0}, which is already published with different content: {1}")]
    Edited(String, Box<Difference>),
    /// The brokers did not report the partitions of this topic.
    #[error("Kafka returned no metadata for topic {0}")]
    NoPartitions(String),
    /// The store failed, or refused a change.
    #[error("cannot publish the contracts")]
    Store(#[from] StoreError),
}

/// A result of publishing that the operator may not have intended.
#[derive(Debug, PartialEq, Eq)]
pub enum Note {
    /// A destination uses more partitions than the given former number.
    AddedPartitions(Destination, i32),
    /// These published versions have no files. Another service may append them, so none is retired.
    WithoutFiles(Vec<String>),
    /// These retired versions still have files.
    Retired(Vec<String>),
}

impl<'s> Plan<'s> {
    /// Reads the published catalog. Each destination keeps its published partition count. A new
    /// topic gets one partition, which every topic has.
    ///
    /// # Errors
    /// [`PublishError::Invalid`] or [`PublishError::Store`].
    pub async fn new(
        store: &'s dyn CatalogStore,
        mut desired: Desired,
    ) -> Result<Self, PublishError> {
        desired.validate()?;
        let published = store.published().await?;

        for binding in &mut desired.catalog.bindings {
            let new = &mut binding.destination;
            let old = published.binding(&new.name).map(|old| &old.destination);
            new.partitions =
                old.filter(|old| old.topic == new.topic).map_or(1, |old| old.partitions);
        }

        let differences = compare(&desired, &published);
        Ok(Self { store, desired, published, differences })
    }

    /// The catalog that will be published.
    pub fn catalog(&self) -> &Catalog {
        &self.desired.catalog
    }

    /// Checks that no published version was edited. [`Self::publish`] does so too, but a caller
    /// should know before it registers schemas.
    pub fn require_unedited(&self) -> Result<(), PublishError> {
        for difference in &self.differences {
            if let Difference::EditedSchema(version) | Difference::EditedTerm(version, _) =
                difference
            {
                return Err(PublishError::Edited(version.clone(), Box::new(difference.clone())));
            }
        }
        Ok(())
    }

    /// Uses the partition counts that the brokers report, by destination.
    pub fn set_partitions(&mut self, counts: &BTreeMap<String, i32>) -> Result<(), PublishError> {
        for binding in &mut self.desired.catalog.bindings {
            let destination = &mut binding.destination;
            destination.partitions = *counts
                .get(&destination.name)
                .ok_or_else(|| PublishError::NoPartitions(destination.topic.clone()))?;
        }
        Ok(())
    }

    /// Makes publishing also store (pin) these schema registry ids, listed by destination.
    pub fn set_pins(&mut self, mut pins: BTreeMap<String, Vec<SchemaPin>>) {
        for binding in &mut self.desired.catalog.bindings {
            binding.options.new_pins = pins.remove(&binding.destination.name).unwrap_or_default();
        }
    }

    /// Publishes the catalog. Added partitions are used only after their destination's consumer
    /// groups in `handover_groups` have read the earlier events.
    ///
    /// # Errors
    /// [`PublishError::Edited`] or [`PublishError::Store`].
    pub async fn publish(
        &self,
        handover_groups: &BTreeMap<String, Vec<String>>,
        mut report: impl FnMut(Note) + Send,
    ) -> Result<(), PublishError> {
        self.require_unedited()?;
        self.store.save(self.catalog(), handover_groups).await?;
        for (old, new) in self.destinations_with_more_partitions() {
            if old.topic == new.topic {
                report(Note::AddedPartitions(new.clone(), old.partitions));
            }
        }

        self.store.save_append_rules(self.catalog()).await?;
        self.store.save_retention(&self.desired.retention).await?;

        // An earlier publish without a broker assumed one partition. The real count is known now.
        for (old, new) in self.destinations_with_more_partitions() {
            if old.partitions == 1 {
                self.store.spread_unsent_events(&new.name).await?;
            }
        }

        self.notes_on_retirement().await?.into_iter().for_each(report);
        Ok(())
    }

    /// Publishes to a development database, where an edit replaces its version. `switch_relay`
    /// runs before the database accepts appends under the edited schemas.
    pub async fn publish_replacing(
        &self,
        switch_relay: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        // The destinations go first, without any version. No consumer group is waited for.
        let no_handover_groups = BTreeMap::new();
        let mut changes =
            Catalog { bindings: self.catalog().bindings.clone(), versions: Vec::new() };
        self.store.save(&changes, &no_handover_groups).await?;
        switch_relay.await?;

        let versions = self.catalog().versions.iter();
        changes.versions = versions.filter(|version| self.has_changed(version)).cloned().collect();
        self.store.replace_versions(&changes).await?;
        self.store.save_append_rules(self.catalog()).await
    }

    /// Whether a version is new or edited. Its stem is its name, such as `a.b.v1`.
    fn has_changed(&self, version: &ContractVersion) -> bool {
        self.differences.iter().any(|difference| match difference {
            Difference::New(stem)
            | Difference::Reformatted(stem)
            | Difference::EditedSchema(stem)
            | Difference::EditedTerm(stem, _) => *stem == version.stem(),
            _ => false,
        })
    }

    /// The destinations that get more partitions, as published and as desired.
    fn destinations_with_more_partitions(&self) -> Vec<(&Destination, &Destination)> {
        let pairs = self.catalog().bindings.iter().filter_map(|new| {
            let old = self.published.binding(&new.destination.name)?;
            Some((&old.destination, &new.destination))
        });
        pairs.filter(|(old, new)| old.partitions < new.partitions).collect()
    }

    /// Notes on the versions that are active without a contract file, or retired with one.
    async fn notes_on_retirement(&self) -> Result<Vec<Note>, StoreError> {
        let files = BTreeSet::from_iter(self.catalog().versions.iter().map(ContractVersion::stem));
        let mut without_files = Vec::new();
        let mut retired = Vec::new();

        for (version, is_retired) in self.store.retirements().await? {
            match (is_retired, files.contains(&version)) {
                (false, false) => without_files.push(version),
                (true, true) => retired.push(version),
                _ => {}
            }
        }

        let mut notes = Vec::new();
        if !without_files.is_empty() {
            notes.push(Note::WithoutFiles(without_files));
        }
        if !retired.is_empty() {
            notes.push(Note::Retired(retired));
        }
        Ok(notes)
    }
}

impl fmt::Display for Note {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddedPartitions(Destination { name, topic, partitions, .. }, before) => write!(
                out,
                "destination {name} now uses {partitions} partitions instead of {before} in topic \
                 {topic}. This moves most keys and cannot be undone. New events wait until its \
                 consumer groups have read the earlier ones; see runbooks/HANDOVER_WAITS.md"
            ),
            Self::WithoutFiles(versions) => write!(
                out,
                "these versions are published, but not in the contracts directory; \
                 unless another service appends them, run `countersign contracts retire`: {}",
                versions.join(", ")
            ),
            Self::Retired(versions) => write!(
                out,
                "these versions are retired, so appends fail; \
                 remove their files, or run `countersign contracts unretire`: {}",
                versions.join(", ")
            ),
        }
    }
}
