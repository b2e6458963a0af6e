//! `countersign prepare`: the steps before a rollout, ordered so that a failed check changes as
//! little as possible.
//!
//! Invariant: publishing, which stores the contracts and destinations in the database, changes what
//! running relays send. So it comes after every check that does not depend on it.

use super::preflight::{self, Stage};
use super::publish::AddedPartitions;
use super::registry::PublishMode;
use super::{contract, migrate};
use crate::config::{Profile, Secret};
use crate::runtime::database;
use anyhow::Context as _;
use application_core::store::StoreError;
use inbound_cli::{Database, Exit, divert_prose, print_stderr};
use outbound_persistence_postgres::MigrationProgress;
use outbound_persistence_postgres::{Layout1, PostgresStore, SCHEMA_VERSION};
use std::process::ExitCode;

pub(super) async fn run(
    profile: &Profile,
    user: Database<Secret>,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let owner = migrate::open_as_owner(profile, &user)?;

    // Check the contract files. With `json`, `divert_prose` keeps a step's text off standard
    // output. The database may have no tables yet. Preflight reports any other failure.
    let published = owner.contracts().await.unwrap_or_default();
    let published =
        Vec::from_iter(published.iter().map(|it| format!("{}.v{}", it.name, it.version)));
    divert_prose(json, async { contract::check_beside(profile, &published) }).await?;

    if !preflight::passes(profile, Stage::BeforeMigration, json).await? {
        print_stderr("nothing was changed");
        return Ok(Exit::NotReady.into());
    }

    // Every URL in the profile must lead to the database that is about to be migrated.
    let owner_key = if user.database.is_some() { "--database" } else { database::DATABASE };
    for ((key, url), _) in preflight::database_users(profile) {
        if key != owner_key && !owner.is_same_database(&database::open(profile, key, url)?).await? {
            print_stderr(format!(
                "nothing was changed, because `{owner_key}` and the profile's `{key}` connect to different databases; \
                 check the host and the database name in both URLs"
            ));
            return Ok(Exit::NotReady.into());
        }
    }

    divert_prose(json, update_schema(profile, &owner)).await?;
    grant_roles(profile, &owner).await.map_err(advise_rerun)?;
    if !preflight::passes(profile, Stage::BeforePublication, json).await? {
        print_stderr("the schema is up to date, but nothing was published");
        return Ok(Exit::NotReady.into());
    }

    let publish = contract::Publish {
        user,
        mode: PublishMode::Online,
        added_partitions: AddedPartitions::Unused,
        writes_lock: true,
    };
    divert_prose(json, publish.run(profile)).await.map_err(advise_rerun)?;
    preflight::finish(profile, Stage::Prepared, json).await
}

/// Migrates. An upgrade prints each of its few steps, and a first installation one line for all.
async fn update_schema(profile: &Profile, owner: &PostgresStore) -> anyhow::Result<()> {
    let mut is_first_installation = false;
    let report = |progress| {
        is_first_installation |= matches!(progress, MigrationProgress::Applied { version: 1, .. });
        if !is_first_installation || matches!(progress, MigrationProgress::Notice(_)) {
            print_stderr(progress);
        }
    };
    migrate::apply(&profile.file, owner, &Layout1::Detect, report).await?;

    if is_first_installation {
        print_stderr(format_args!("created the tables of schema version {SCHEMA_VERSION}"));
    }
    Ok(())
}

/// Adds the remedy to an unconfirmed commit. A migration's error has it already.
fn advise_rerun(error: anyhow::Error) -> anyhow::Error {
    let is_unknown = error
        .chain()
        .any(|cause| matches!(cause.downcast_ref(), Some(StoreError::OutcomeUnknown(_))));

    if is_unknown { error.context("the outcome is unknown; run the command again") } else { error }
}

/// Grants the user of each database URL in the profile the roles that it needs and lacks.
async fn grant_roles(profile: &Profile, owner: &PostgresStore) -> anyhow::Result<()> {
    for ((key, url), roles) in preflight::database_users(profile) {
        let grantee = database::open(profile, key, url)?;
        let granted = grantee.fitness().await?.roles;
        for role in roles.into_iter().filter(|role| !granted.iter().any(|granted| granted == role))
        {
            let user = owner.grant_role(role, &grantee).await.with_context(|| {
                format!(
                    "nothing was published, \
                         because {role} cannot be granted to the user of `{key}`; \
                         have an administrator grant it"
                )
            })?;
            print_stderr(format!("granted {role} to {user}"));
        }
    }
    Ok(())
}
