//! Wires `countersign migrate`.

use crate::commands::publish;
use crate::config::{Profile, Secret};
use crate::runtime::database;
use anyhow::{Context as _, bail};
use inbound_cli::Migrate;
use outbound_persistence_postgres::{Layout1, Layout1Import};

pub(super) async fn run(profile: &Profile, options: Migrate<Secret>) -> anyhow::Result<()> {
    let store = match &options.user.database {
        Some(url) => database::open(profile, "--database", url)?,
        None => database::open(profile, database::DATABASE, &profile.database)?,
    };
    let from = match options.import_from {
        Some(schema) => Layout1::Schema(schema),
        None if options.skip_import => Layout1::Skip,
        None => Layout1::Detect,
    };
    inbound_cli::migrate(async |report| {
        store.migrate_schema(report).await?;
        // Layout 1 kept contracts and topics in its profile, not in the database.
        if let Layout1Import::NeedsContracts(reason) = store.import_layout1(&from, report).await? {
            let save = async |contracts: &[contracts::Contract]| {
                publish::publish(profile, &store, contracts, false).await
            };
            let published = publish::project(profile).publish(save).await;
            published.context(reason)?;
            if let Layout1Import::NeedsContracts(reason) =
                store.import_layout1(&from, report).await?
            {
                bail!(reason);
            }
        }
        Ok(())
    })
    .await
}
