//! The top-level commands and their shared arguments.
//!
//! Doc comments on commands and arguments are their help text.

mod database;
#[cfg(test)]
mod tests;

pub use database::{Database, SecretRef};

use crate::operator::OperatorCommand;
use crate::relay::contract::ContractsCommand;
use clap::{Args, Subcommand};
use std::path::PathBuf;

const PREFLIGHT_EXIT_CODES: &str = "\
Exit codes:
  0  all checks passed; lines marked `?` are warnings
  7  a check failed; lines marked `!` give the cause and the fix";

const DESCRIBE_EXIT_CODES: &str = "\
Exit codes:
  0  every process is ready
  7  a process is starting, stalled or not responding
  8  no process serves the profile on this machine";

/// Options that every command accepts.
#[derive(Debug, Args)]
pub struct GlobalOptions {
    /// Configuration file [default: countersign.toml]
    #[arg(long, global = true, value_name = "FILE", env = "COUNTERSIGN_PROFILE")]
    pub profile: Option<PathBuf>,
    /// Write output and logs as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// A top-level command.
#[derive(Debug, Subcommand)]
pub enum Command<S: SecretRef> {
    /// Create a profile, a sample contract and an example SQL append
    Init {
        /// Directory to write to; existing files are never overwritten
        #[arg(default_value = ".")]
        folder: PathBuf,
        /// Where the profile's destination publishes
        #[arg(long, value_enum, default_value_t)]
        broker: crate::init::Broker,
    },
    /// Create or upgrade the outbox tables, functions and roles in the database
    Migrate(crate::Migrate<S>),
    /// Check that `serve` can run: connects to the database and the broker, and changes nothing
    #[command(after_help = PREFLIGHT_EXIT_CODES)]
    Preflight,
    /// Run the relay, and deliver events to workers and webhooks, until interrupted
    Serve,
    /// Show or validate the profile offline
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create, validate and publish event contracts
    #[command(subcommand)]
    Contracts(ContractsCommand<S>),
    /// Show this machine's `serve` processes and their readiness; `status` covers the whole
    /// deployment
    #[command(after_help = DESCRIBE_EXIT_CODES)]
    Describe,
    /// The operator commands.
    #[command(flatten)]
    Operator(OperatorCommand<S>),
    /// List this build's features (capability cards) and whether each is approved for production
    Cards,
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Manual {
        /// Output directory, such as ~/.local/share/man/man1
        folder: PathBuf,
    },
}

/// A subcommand of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print every setting with its value and source; secrets are not shown
    Show,
    /// Validate the profile and its contracts
    Check,
    /// Convert a layout 1 profile and its YAML manifests to the current format
    Convert {
        /// The old profile
        file: PathBuf,
        /// Directory to write to; existing files are never overwritten
        #[arg(long, value_name = "DIRECTORY", default_value = ".")]
        to: PathBuf,
    },
}
