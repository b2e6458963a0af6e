//! `migrate`, `status`, `config`, `preflight` and `describe` for a profile with a `[nats]` table.
//!
//! Such a profile configures an *executor*, which runs the request and reply operations of AsyncAPI
//! contracts over NATS. If it configures an outbox too, the usual commands handle it instead.

use crate::config::{self, Nats, Secret, keys};
use crate::runtime::nats as executor;
use crate::runtime::process::ProcessTimer;
use anyhow::Context as _;
use application_core::clock::Timer as _;
use inbound_cli::{Command, ConfigCommand, Exit, Migrate, print_line};
use outbound_telemetry::NatsMetrics;
use std::path::Path;
use std::time::Duration;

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
        Command::Migrate(_) | Command::Config(_) | Command::Preflight | Command::Describe
    );
    if !may_differ {
        return Ok(Dispatch::UseOutboxCommand);
    }
    let Some(nats) = Nats::load_alone(file)? else {
        return Ok(Dispatch::UseOutboxCommand);
    };

    match command {
        Command::Migrate(options) => migrate(&nats, options).await?,
        Command::Config(ConfigCommand::Show) if json => {
            print_line(config::settings_as_json(file, &nats.settings))?
        }
        Command::Config(ConfigCommand::Show) => {
            print_line(config::settings_as_text(file, &nats.settings).trim_end())?
        }
        Command::Config(ConfigCommand::Check) => print_line(format_args!(
            "{} is valid; `countersign bundle check` checks its bundle",
            file.display()
        ))?,
        _ => return Err(no_outbox(file)),
    }
    Ok(Dispatch::Handled)
}

/// The error of a command that needs an outbox.
pub(super) fn no_outbox(file: &Path) -> anyhow::Error {
    anyhow::anyhow!(
        "this command inspects the outbox, and {} configures only NATS; use `countersign status` or `countersign bundle provision --plan`",
        file.display()
    )
}

/// Checks what an executor needs in order to be ready and to admit operations, once or at an
/// interval.
pub(super) async fn status(
    nats: &Nats,
    interval: impl Fn() -> Option<Duration>,
    json: bool,
) -> anyhow::Result<Exit> {
    loop {
        let checked = async {
            let (operations, _) = executor::open_and_test(nats, &NatsMetrics::default()).await?;
            check_tables(nats).await?;
            anyhow::Ok(operations.check_admission().await?)
        };
        let (problem, warnings) = match checked.await {
            Ok(warnings) => (None, warnings),
            Err(error) => (Some(format!("{error:#}")), Vec::new()),
        };

        match &problem {
            _ if json => {
                let mut line =
                    serde_json::json!({ "healthy": problem.is_none(), "reason": problem });
                if !warnings.is_empty() {
                    line["warnings"] = warnings.clone().into();
                }
                print_line(line)?
            }
            Some(reason) => print_line(format_args!("! NATS operations cannot run: {reason}"))?,
            None => print_line(
                "NATS operations can run: the store, the servers, the streams and the consumers are available.",
            )?,
        }

        for warning in warnings.iter().filter(|_| !json) {
            print_line(format_args!("? {warning}"))?;
        }

        match interval() {
            Some(interval) => ProcessTimer.sleep(interval).await,
            None => return Ok(problem.map_or(Exit::Done, |_| Exit::NotReady)),
        }
    }
}

/// Fails if one of the executor's tables in PostgreSQL, named `interaction_*`, was altered in a way
/// that breaks it.
async fn check_tables(nats: &Nats) -> anyhow::Result<()> {
    let Some(url) = nats.database.as_ref() else {
        return Ok(());
    };

    let store = executor::postgres(nats, keys::NATS_DATABASE.name, url)?;
    let mut changes = store.table_changes().await?.into_iter();
    match changes.find(|change| change.object.contains("countersign.interaction_")) {
        Some(change) => Err(change.into()),
        None => Ok(()),
    }
}

/// Migrates the executor's PostgreSQL database.
async fn migrate(nats: &Nats, options: &Migrate<Secret>) -> anyhow::Result<()> {
    let (key, url) = match &options.user.database {
        Some(url) => ("--database", Some(url)),
        None => (keys::NATS_DATABASE.name, nats.database.as_ref()),
    };
    let url = url.context("nats.database is not set, and the SQLite store needs no migration")?;
    let store = executor::postgres(nats, key, url)?;
    store.migrate_schema(|change| drop(print_line(change))).await?;
    super::migrate::warn(&store).await;

    let next = if store.platform().await?.missing_roles.is_empty() {
        "Grant countersign_executor to the user in nats.database."
    } else {
        "This user may not create roles, so use it in nats.database too."
    };
    print_line(format_args!("Schema `countersign` is up to date. {next}"))?;
    Ok(())
}
