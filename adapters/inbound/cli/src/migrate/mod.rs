//! The arguments and output of `countersign migrate`. *Layout 1* is the first prototype's schema,
//! which it can import.

pub(crate) mod script;

use crate::command::{Database, SecretRef};
use crate::print_line;

/// The arguments of `migrate`.
#[derive(Debug, clap::Args)]
pub struct Migrate<S: SecretRef> {
    /// The database user.
    #[command(flatten)]
    pub user: Database<S>,
    /// Import the layout 1 outbox in this schema, if there are several or it was skipped before
    #[arg(long, value_name = "SCHEMA")]
    pub import_from: Option<String>,
    /// Leave layout 1 outboxes alone, now and in later runs
    #[arg(long, conflicts_with = "import_from")]
    pub skip_import: bool,
    /// Printing a script instead.
    #[command(flatten)]
    pub script: crate::MigrationScript,
}

/// Runs `apply`, printing each change it reports, and then lists the roles to grant.
///
/// # Errors
/// `apply` fails, or the output cannot be written.
pub async fn migrate(
    apply: impl AsyncFnOnce(fn(String)) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // A write error must not interrupt the migration; the summary reports it afterwards.
    apply(|change| drop(print_line(change))).await?;
    print_line(
        "Schema `countersign` is up to date. Grant these roles to your database users:
  countersign_business  applications that append events
  countersign_relay     `countersign serve`
  countersign_consumer  `countersign serve`, if the profile has subscriptions
  countersign_operator  users that publish contracts or resolve failed events",
    )?;
    Ok(())
}
