//! Runs `countersign contracts`. `prepare` also uses this code to check and publish contracts.

use super::publish::{self, AddedPartitions};
use super::registry::{self, PublishMode};
use super::{incompatible, operator};
use crate::config::{self, Profile, Secret};
use crate::release::cards::Tuple;
use inbound_cli::{ContractsCommand, Database};
use outbound_schema_registry::incompatibilities;
use std::path::Path;
use std::process::ExitCode;

/// The options of a publication.
pub(super) struct Publish {
    pub(super) user: Database<Secret>,
    pub(super) mode: PublishMode,
    pub(super) added_partitions: AddedPartitions,
    /// Whether the published versions are added to `contracts.lock`.
    pub(super) writes_lock: bool,
}

pub(super) async fn run(
    command: ContractsCommand<Secret>,
    file: &Path,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let load = || config::load(file);
    match command {
        // These subcommands are requests to the operator API.
        ContractsCommand::Action(action) => {
            let connect = |endpoint| operator::connect(endpoint, file, json);
            return Ok(action.0.run(connect).await?.into());
        }
        ContractsCommand::List => publish::project(&load()?).list(json)?,
        ContractsCommand::Add(add) => registry::add(&load()?, add).await?,
        ContractsCommand::Lock => lock(&load()?).await?,
        ContractsCommand::Check(required) => {
            let profile = load()?;
            check(&profile)?;
            // Fail if a version lacks the compatibility that the command's options require.
            required.enforce(&profile.contracts, Some(incompatibilities))?;
        }
        ContractsCommand::Publish {
            user,
            offline,
            no_lock,
            use_added_partitions,
            ignore_lagging_groups,
            register,
        } => {
            let mode = match (offline, register) {
                (true, _) => PublishMode::Offline,
                (false, true) => PublishMode::Register,
                (false, false) => PublishMode::Online,
            };
            let added_partitions = match (use_added_partitions, ignore_lagging_groups) {
                (false, _) => AddedPartitions::Unused,
                (true, false) => AddedPartitions::UsedUnlessLagging,
                (true, true) => AddedPartitions::Used,
            };
            Publish { user, mode, added_partitions, writes_lock: !no_lock }.run(&load()?).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Validates the contracts and the profile's features, without connecting to anything.
pub(super) fn check(profile: &Profile) -> anyhow::Result<()> {
    check_beside(profile, &[])
}

/// Like [`check`], but skips the compatibility check of the `published` versions, each given as
/// `NAME.vN`.
pub(super) fn check_beside(profile: &Profile, published: &[String]) -> anyhow::Result<()> {
    // A profile without destinations only consumes, so it has no contracts.
    if profile.destinations.is_empty() {
        return require_approved_features(profile);
    }

    publish::project(profile).check(Some(incompatibilities), published, || {
        // This fails if a version lacks a usable schema for the schema registry.
        registry::registrations(profile, &contracts::load(&profile.contracts)?)?;
        require_approved_features(profile)
    })
}

/// Adds the new versions to `contracts.lock`, and warns about the incompatible ones among them.
async fn lock(profile: &Profile) -> anyhow::Result<()> {
    let earlier = incompatible::locked(profile);
    publish::project(profile).lock()?;
    incompatible::warn(profile, &earlier, None).await;
    Ok(())
}

/// Fails if the profile uses a feature that is not approved for its environment.
fn require_approved_features(profile: &Profile) -> anyhow::Result<()> {
    Ok(Tuple::of(profile).admit(profile.environment)?)
}

impl Publish {
    pub(super) async fn run(self, profile: &Profile) -> anyhow::Result<()> {
        if profile.destinations.is_empty() {
            return require_approved_features(profile);
        }

        // Returns each destination's topic, and the versions that the database had before, each
        // with whether it is retired.
        let save = async |contracts: &[contracts::Contract]| {
            let store = operator::store(profile, &self.user)?;
            let existing = store.contract_retirements().await?;
            let bindings =
                publish::publish(profile, &store, contracts, self.mode, self.added_partitions)
                    .await?;

            // A version's stem is its `NAME.vN`. Only new versions get a warning.
            let earlier = Vec::from_iter(existing.iter().map(|(stem, _)| stem.clone()));
            incompatible::warn(profile, &earlier, Some(&store)).await;
            Ok((bindings, existing))
        };
        publish::project(profile).publish(self.writes_lock, save).await
    }
}
