//! Wires `countersign migrate`: updates the schema, and imports any tables of *layout 1*, the first
//! prototype.

use crate::commands::publish;
use crate::config::{self, Profile, Secret};
use crate::runtime::database;
use anyhow::{Context as _, bail};
use application_core::store::StoreError;
use inbound_cli::{Database, Migrate, print_line, print_stderr};
use outbound_persistence_postgres::MigrationProgress;
use outbound_persistence_postgres::{Layout1, Layout1Import, PostgresStore};
use std::path::Path;

const SINGLE_USER: &str = "Schema `countersign` is up to date. This user may not create roles, so this is a single-user \
     installation: applications, `countersign serve` and operators connect as this user. `countersign preflight` says \
     what that gives up.";

pub(super) async fn run(file: &Path, options: Migrate<Secret>) -> anyhow::Result<()> {
    let profile = &config::load_for_database(file, options.user.database.as_ref())?;
    let store = open_as_owner(profile, &options.user)?;
    let from = match options.import_from {
        Some(schema) => Layout1::Schema(schema),
        None if options.skip_import => Layout1::Skip,
        None => Layout1::Detect,
    };

    // A write error must not interrupt the migration; the summary reports it afterwards.
    apply(file, &store, &from, |change| drop(print_line(change))).await?;
    warn(&store).await;

    if !store.platform().await?.missing_roles.is_empty() {
        return Ok(print_line(SINGLE_USER)?);
    }

    // The migration is done, so this only prints the summary and the roles to grant.
    inbound_cli::migrate(async |_| Ok(())).await
}

/// Runs `migrate --only receipts`, for the database of a service that only consumes. A *receipt*
/// records that it has applied an event.
pub(super) async fn receipts(file: &Path, user: &Database<Secret>) -> anyhow::Result<()> {
    let profile = &config::load_for_database(file, user.database.as_ref())?;
    let store = open_as_owner(profile, user)?;
    let has_role = store.migrate_receipts().await?;
    warn(&store).await;

    let access = if has_role {
        "If the service connects as another user, run:\n  GRANT countersign_consumer TO service_user"
    } else {
        "This user may not create roles, so the service must connect as this user."
    };
    Ok(print_line(format_args!("Schema `countersign` is ready to store receipts. {access}"))?)
}

/// Prints the problems that a migration does not repair. The migration has succeeded, so a check
/// that fails is only a warning too.
pub(super) async fn warn(store: &PostgresStore) {
    let warnings = async {
        let tables = store.tables_finding().await?.map(|finding| finding.text);
        Ok::<_, StoreError>([tables, store.membership_warning().await?])
    };

    match warnings.await {
        Ok(warnings) => {
            for warning in warnings.into_iter().flatten() {
                print_stderr(format_args!("warning: {warning}"));
            }
        }
        Err(error) => print_stderr(format_args!(
            "warning: cannot check the tables and the roles: {}",
            crate::chain(&error)
        )),
    }
}

/// Connects with `--database`, or else as the profile's user.
pub(super) fn open_as_owner(
    profile: &Profile,
    user: &Database<Secret>,
) -> anyhow::Result<PostgresStore> {
    let store = match &user.database {
        Some(url) => database::open(profile, "--database", url),
        None => database::open(profile, database::DATABASE, &profile.database),
    };
    Ok(store?.with_privilege_advice(
        "this step needs the schema's owner, with the ADMIN option on any role that it grants",
    ))
}

/// Migrates the schema, and then imports layout 1's tables if `from` finds any.
pub(super) async fn apply(
    file: &Path,
    store: &PostgresStore,
    from: &Layout1,
    mut report: impl FnMut(MigrationProgress) + Send,
) -> anyhow::Result<()> {
    store.migrate_schema(&mut report).await?;

    // Layout 1 kept contracts and topics in its profile, not in the database. If the import needs
    // them, they are published from the current profile, and the import is repeated.
    if let Layout1Import::NeedsContracts(reason) = store.import_layout1(from, &mut report).await? {
        let profile = &config::load(file).context(reason.clone())?;
        let save = async |contracts: &[contracts::Contract]| {
            let mode = publish::PublishMode::Online;
            let bindings =
                publish::publish(profile, store, contracts, mode, publish::AddedPartitions::Unused)
                    .await?;
            let earlier_versions = Vec::new();
            Ok((bindings, earlier_versions))
        };

        let writes_lock = true;
        let published = publish::project(profile).publish(writes_lock, save).await;
        published.context(reason)?;
        if let Layout1Import::NeedsContracts(reason) = store.import_layout1(from, report).await? {
            bail!(reason);
        }
    }
    Ok(())
}
