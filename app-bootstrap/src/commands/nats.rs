//! The top-level commands that behave differently when the profile has a `[nats]` table.

use crate::commands::serve;
use crate::config::{self, Nats, Secret};
use crate::runtime::nats;
use anyhow::Context as _;
use inbound_cli::{Command, ConfigCommand, say};
use std::path::Path;

/// Runs the command, or returns `false` if the outbox's version of it applies.
pub(super) async fn intercept(
    command: &Command<Secret>,
    file: &Path,
    json: bool,
) -> anyhow::Result<bool> {
    if !matches!(
        command,
        Command::Serve
            | Command::Migrate(_)
            | Command::Config(_)
            | Command::Preflight
            | Command::Describe
    ) {
        return Ok(false);
    }
    let Some(nats) = Nats::load(file)? else {
        return Ok(false);
    };
    match command {
        Command::Serve => {
            nats::serve(&nats, async |metrics| {
                serve::serve(&config::load(file)?, Some(metrics)).await
            })
            .await?
        }
        _ if !nats.alone => return Ok(false),
        Command::Migrate(inbound_cli::Migrate { user, .. }) => {
            let (key, url) = match &user.database {
                Some(url) => ("--database", Some(url.clone())),
                None => ("nats.database", nats.secret("nats.database")),
            };
            let url =
                url.context("nats.database is not set, and the SQLite store needs no migration")?;
            nats::postgres(&nats, key, &url)?
                .migrate_schema(|change| drop(say(change)))
                .await?;
            say(
                "Schema `countersign` is up to date. Grant countersign_executor to the user in nats.database.",
            )?;
        }
        Command::Config(ConfigCommand::Show) if json => {
            say(config::settings_as_json(file, &nats.settings))?
        }
        Command::Config(ConfigCommand::Show) => {
            say(config::settings_as_text(file, &nats.settings).trim_end())?
        }
        Command::Config(ConfigCommand::Check) => {
            say(format_args!(
                "{} is valid; `countersign bundle check` checks its bundle",
                file.display()
            ))?;
        }
        _ => anyhow::bail!(
            "this command inspects the outbox, and {} configures only NATS; use `countersign bundle provision --plan`, or /readyz on metrics.listen",
            file.display()
        ),
    }
    Ok(true)
}
