//! `serve`, `migrate`, `config`, `preflight` and `describe` for a profile with a `[nats]` table.
//!
//! Such a profile configures a NATS executor, either alone or together with an outbox.

use super::serve;
use crate::config::{self, Nats, Secret, keys};
use crate::runtime::nats as executor;
use anyhow::Context as _;
use inbound_cli::{Command, ConfigCommand, Migrate, say};
use std::path::Path;

/// Whether a command has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dispatch {
    Handled,
    /// The `[nats]` table, if there is one, does not affect the command.
    UseOutboxCommand,
}

/// Runs the command if the profile's `[nats]` table changes its behaviour.
pub(super) async fn dispatch(
    command: &Command<Secret>,
    file: &Path,
    json: bool,
) -> anyhow::Result<Dispatch> {
    let may_differ = matches!(
        command,
        Command::Serve
            | Command::Migrate(_)
            | Command::Config(_)
            | Command::Preflight
            | Command::Describe
    );
    if !may_differ {
        return Ok(Dispatch::UseOutboxCommand);
    }
    let Some(nats) = Nats::load(file)? else {
        return Ok(Dispatch::UseOutboxCommand);
    };
    match command {
        Command::Serve => {
            executor::serve(&nats, async |metrics| {
                serve::serve(&config::load(file)?, Some(metrics)).await
            })
            .await?;
        }
        _ if nats.has_outbox => return Ok(Dispatch::UseOutboxCommand),
        Command::Migrate(options) => migrate(&nats, options).await?,
        Command::Config(ConfigCommand::Show) if json => {
            say(config::settings_as_json(file, &nats.settings))?
        }
        Command::Config(ConfigCommand::Show) => {
            say(config::settings_as_text(file, &nats.settings).trim_end())?
        }
        Command::Config(ConfigCommand::Check) => say(format_args!(
            "{} is valid; `countersign bundle check` checks its bundle",
            file.display()
        ))?,
        _ => anyhow::bail!(
            "this command inspects the outbox, and {} configures only NATS; use `countersign bundle provision --plan`, or /readyz on metrics.listen",
            file.display()
        ),
    }
    Ok(Dispatch::Handled)
}

/// Migrates the executor's PostgreSQL database.
async fn migrate(nats: &Nats, options: &Migrate<Secret>) -> anyhow::Result<()> {
    let (key, url) = match &options.user.database {
        Some(url) => ("--database", Some(url)),
        None => (keys::NATS_DATABASE.name, nats.find(keys::NATS_DATABASE)),
    };
    let url = url.context("nats.database is not set, and the SQLite store needs no migration")?;
    let store = executor::postgres(nats, key, url)?;
    store.migrate_schema(|change| drop(say(change))).await?;
    let next = match store.platform().await?.missing_roles.is_empty() {
        true => "Grant countersign_executor to the user in nats.database.",
        false => "This user may not create roles, so use it in nats.database too.",
    };
    say(format_args!("Schema `countersign` is up to date. {next}"))?;
    Ok(())
}
