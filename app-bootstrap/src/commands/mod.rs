//! Parses the command line and connects each command to the adapters it needs.
//!
//! The commands themselves are in `inbound-cli`, except those that belong to one format's crate.

mod adopt;
mod cdc;
mod contract;
mod cutover;
#[cfg(feature = "demo")]
mod demo;
mod dev;
mod environment;
mod formats;
mod help;
mod incompatible;
mod log;
mod migrate;
mod nats_profile;
mod operator;
mod preflight;
mod prepare;
mod publish;
mod registry;
mod serve;

pub use serve::serve_in_service;

use crate::config::{self, Profile, Secret};
use crate::release::cards::{QUALIFICATION, cards, scenarios};
use crate::release::evidence::{Identity, SOURCES, Status};
use crate::runtime::{Host, webhook};
use anyhow::Context as _;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use inbound_cli::{
    Command, ConfigCommand, Exit, GlobalOptions, SecretRef, print_line, print_stderr,
};
use inbound_operator_http::{fetch, sockets};
use outbound_persistence_postgres::{SCHEMA_VERSION, migration_script, receipts_script};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;
use tracing_appender::non_blocking::WorkerGuard;

/// A transactional outbox and inbox for PostgreSQL and Kafka
#[derive(Debug, Parser)]
#[command(name = "countersign", version, arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    options: GlobalOptions,
    #[command(subcommand)]
    command: RootCommand,
}

#[derive(Debug, Subcommand)]
enum RootCommand {
    #[command(flatten)]
    Outbox(Command<Secret>),
    /// Show whether the whole deployment is healthy, and the next command for each problem
    Status(inbound_cli::StatusCommand<Secret>),
    /// Show whether every event is accounted for, and list and resend the missing ones
    Reconciliation(inbound_cli::Group<inbound_cli::Reconciliation, Secret>),
    /// Find, inspect, cancel or send events that enter the outbox later
    Scheduled(inbound_cli::Group<inbound_cli::Scheduled, Secret>),
    /// Prepare a rollout as the schema's owner: check, migrate, grant the profile's users their
    /// roles, and publish
    Prepare(inbound_cli::Database<Secret>),
    /// Develop without Kafka: migrate, reload contracts, print events, deliver them to workers and
    /// webhooks, and serve the console
    Dev(dev::Dev),
    /// Take over an outbox table from Debezium, without changing its producers or consumers
    Adopt(adopt::Adopt),
    /// Hand publishing over between the relay and Debezium, or resume or abort a handover
    Cutover(inbound_cli::CutoverCommand<Secret>),
    /// Generate, verify and rehearse the Debezium connector, and repair data gaps
    Cdc(inbound_cli::CdcCommand<Secret>),
    /// Verify AsyncAPI contracts of NATS applications, generate code from them, and provision
    /// JetStream
    #[command(subcommand, after_help = formats::BUNDLE_EXIT_CODES)]
    Bundle(formats::Bundle),
    /// Start, show, list and cancel the operations of a NATS contract
    #[command(subcommand)]
    Operation(inbound_cli::OperationCommand),
    /// Inspect a journal file offline, or salvage the valid part of a damaged one
    Journal(outbound_journal::command::Command),
    /// Relay and consume sample events, on local files or on the PostgreSQL and Kafka of --profile
    #[cfg(feature = "demo")]
    Demo(demo::Demo),
}

impl Cli {
    /// Like [`Parser::parse`], with a help text that groups the commands by task.
    pub fn parse_arguments() -> Self {
        let mut command = help::grouped(Self::command());
        let arguments = command.get_matches_mut();
        // Commands that messages suggest repeat flags such as `--profile` and `--server`.
        inbound_cli::remember_target(&arguments);
        let parsed = Self::from_arg_matches(&arguments);
        parsed.unwrap_or_else(|error| error.format(&mut command).exit())
    }

    /// Starts non-blocking logging to standard error, filtered by `RUST_LOG`.
    /// Dropping the guard flushes the log.
    pub fn start_log(&self) -> WorkerGuard {
        // The adapters report their errors themselves, so the drivers' lines would be duplicates.
        let default_filter = match self.command {
            RootCommand::Outbox(Command::Serve) => "info,sqlx=off,async_nats=off",
            // `dev` prints its subscriptions' failures itself.
            RootCommand::Dev(_) => "warn,sqlx=off,async_nats=off,library_consumer=off",
            _ => "warn,sqlx=off,async_nats=off",
        };

        // A server's log is read in another directory, so its commands name the default profile too.
        let mut target = inbound_cli::remembered_target();
        if matches!(self.command, RootCommand::Outbox(Command::Serve)) && target.profile.is_none() {
            let profile = std::path::absolute(config::DEFAULT_FILE).ok();
            target.profile = profile.map(|path| path.display().to_string());
        }

        let format = if self.options.json { log::Format::Json } else { log::Format::Text };
        log::start(default_filter, format, target)
    }
}

impl SecretRef for Secret {
    fn parse(text: &str) -> Result<Self, String> {
        Secret::parse(text)
    }
}

/// Runs a command and returns its exit code.
///
/// # Errors
/// Any failure that has no exit code of its own. The caller prints it and exits with 1.
pub async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    environment::check_files()?;
    let named = cli.options.profile.as_deref();
    let json = cli.options.json;
    let profile = named.unwrap_or(Path::new(config::DEFAULT_FILE));
    let connect = |endpoint| operator::connect(endpoint, profile, json);

    match cli.command {
        // Two forms of `migrate` need no outbox: printing the SQL, and creating only the tables in
        // which a consuming service records the events that it has applied (its receipts).
        RootCommand::Outbox(Command::Migrate(options)) if options.script.is_requested() => {
            let statement = if options.script.is_receipts_only() {
                receipts_script()
            } else {
                migration_script()
            };
            options.script.print(&statement, SCHEMA_VERSION)?;
            Ok(ExitCode::SUCCESS)
        }
        RootCommand::Outbox(Command::Migrate(options)) if options.script.is_receipts_only() => {
            migrate::receipts(profile, &options.user).await?;
            Ok(ExitCode::SUCCESS)
        }
        RootCommand::Outbox(command) => dispatch(command, profile, json).await,
        RootCommand::Status(status) => {
            if status.uses_profile()
                && let Some(nats) = config::Nats::load_alone(profile)?
            {
                return Ok(nats_profile::status(&nats, || status.interval(), json).await?.into());
            }
            Ok(status.run(connect).await?.into())
        }
        RootCommand::Reconciliation(group) => Ok(group.run(connect).await?.into()),
        RootCommand::Scheduled(group) => Ok(group.run(connect).await?.into()),
        RootCommand::Prepare(owner) => prepare::run(&config::load(profile)?, owner, json).await,
        RootCommand::Dev(options) => {
            let profile = config::load(profile)?;
            dev::run(options, profile, json).await?;
            Ok(ExitCode::SUCCESS)
        }
        RootCommand::Adopt(command) => Ok(adopt::run(command, profile, json).await?.into()),
        RootCommand::Cutover(command) => {
            let profile = config::load(profile)?;
            Ok(cutover::run(command, &profile, json).await?.into())
        }
        RootCommand::Cdc(command) => {
            let profile = config::load(profile)?;
            Ok(cdc::run(command, &profile, json).await?.into())
        }
        RootCommand::Bundle(command) => Ok(formats::bundle(command, json).await?.into()),
        RootCommand::Operation(command) => {
            Ok(crate::runtime::nats::command(command, profile, json).await?.into())
        }
        RootCommand::Journal(command) => Ok(formats::journal(&command).into()),
        #[cfg(feature = "demo")]
        RootCommand::Demo(demo) => {
            demo::run(demo, named.map(config::load).transpose()?, json).await
        }
    }
}

/// Runs one of the basic commands. A profile that configures only NATS handles some of them itself.
async fn dispatch(
    command: Command<Secret>,
    profile: &Path,
    json: bool,
) -> anyhow::Result<ExitCode> {
    if nats_profile::dispatch(&command, profile, json).await? == nats_profile::Dispatch::Handled {
        return Ok(ExitCode::SUCCESS);
    }

    let load = || config::load(profile);
    match command {
        Command::Init { folder, broker } => inbound_cli::init(&folder, broker)?,
        Command::Migrate(options) => migrate::run(profile, options).await?,
        Command::Preflight => return preflight::preflight(&load()?, json).await,
        Command::Serve => serve::run(profile, &Host::Binary).await?,
        Command::Config(ConfigCommand::Show) if json => print_line(load()?.as_json())?,
        Command::Config(ConfigCommand::Show) => write!(io::stdout(), "{}", load()?.as_text())?,
        Command::Config(ConfigCommand::Check) => {
            let profile = &load()?;
            profile.check_token_keys()?;
            for problem in webhook::unusable_literal_secrets(profile) {
                print_stderr(format_args!("warning: {problem}"));
            }
            contract::check(profile)?;
        }
        Command::Config(ConfigCommand::Convert { file, to }) => {
            config::layout1::convert(&file)?.write(&to)?;
        }
        Command::Contracts(command) => return contract::run(command, profile, json).await,
        Command::Describe => return Ok(describe(&load()?, json).await?.into()),
        Command::Operator(command) => {
            let connect = |endpoint| operator::connect(endpoint, profile, json);
            return Ok(command.run(connect).await?.into());
        }
        Command::Cards => print_cards(json)?,
        Command::Completions { shell } => inbound_cli::print_completions(Cli::command(), shell)?,
        Command::Manual { folder } => inbound_cli::write_man_pages(Cli::command(), &folder)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the build and the settings of each running process, which it serves on a Unix socket.
async fn describe(profile: &Profile, json: bool) -> anyhow::Result<Exit> {
    let directory = &profile.runtime_directory;
    let sockets = sockets(directory)
        .with_context(|| format!("runtime-directory: cannot read {}", directory.display()))?;
    let descriptor = async |socket: &Path| {
        let response = fetch(socket, "/descriptor").await?;
        Ok::<_, application_core::Cause>(response.map(|response| response.into_body()))
    };
    inbound_cli::describe(&profile.file, &sockets, descriptor, json).await
}

/// Prints this build's *cards*, each of which names a capability and how far it is qualified for
/// production, and whether the build has the versions that CI has tested.
fn print_cards(json: bool) -> anyhow::Result<()> {
    let cards = cards();
    let status = Status::of_this_build();
    if json {
        let mut all = serde_json::to_value(&status)?;
        all["sources"] = SOURCES.into();
        all["evidence"] = status.summary().into();
        all["qualification"] = QUALIFICATION.into();
        all["identity"] = serde_json::to_value(Identity::of_this_build())?;
        all["scenarios"] = serde_json::to_value(scenarios())?;
        all["cards"] = serde_json::to_value(cards)?;
        print_line(all)?;
        return Ok(());
    }

    for card in cards {
        let maturity = serde_json::to_value(card.maturity)?;
        let maturity = maturity.as_str().unwrap_or_default();
        print_line(format_args!("{:<45} {maturity}", card.card_id))?;
    }

    print_line(status)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use library_operator_api::target::{API_COMMANDS, DATABASE_COMMANDS};

    /// The first one or two words of the commands that take a flag.
    fn commands_with(flag: &str) -> Vec<String> {
        let takes = |command: &clap::Command| {
            command.get_arguments().any(|argument| argument.get_long() == Some(flag))
        };
        let mut found = Vec::new();
        for group in Cli::command().get_subcommands() {
            let name = group.get_name();
            if takes(group) {
                found.push(name.to_owned());
            } else {
                let members = group.get_subcommands().filter(|member| takes(member));
                found.extend(members.map(|member| format!("{name} {}", member.get_name())));
            }
        }
        found.sort();
        found
    }

    #[test]
    fn suggestions_know_which_commands_take_a_server_or_a_database() {
        let mut with_server = commands_with("server");
        // Its server is NATS.
        with_server.retain(|command| command != "bundle provision");
        assert_eq!(with_server, API_COMMANDS);
        let mut with_database = [API_COMMANDS, DATABASE_COMMANDS].concat();
        with_database.sort_unstable();
        assert_eq!(commands_with("database"), with_database);
    }
}
