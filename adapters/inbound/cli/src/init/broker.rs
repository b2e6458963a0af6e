//! `countersign init --broker`.
//!
//! Adding a field to the released `Command::Init` would break programs that use it, so the root
//! command parses this option.

use clap::{ArgMatches, Args, Command, Error, FromArgMatches, ValueEnum};
use std::path::Path;

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
pub(super) enum Broker {
    /// Publish events to Kafka topics
    #[default]
    Kafka,
    /// Keep events in the database, and deliver them as webhooks
    Postgresql,
}

#[derive(Debug, Default, Args)]
struct Options {
    /// Where the profile's destination publishes
    #[arg(long, value_enum, default_value_t)]
    broker: Broker,
}

/// The options of `init`. Flatten it into the root command, before the field of the subcommand.
#[derive(Debug)]
pub struct InitOptions(Options);

impl InitOptions {
    /// Adds the options to the `init` command.
    pub fn declare(init: Command) -> Command {
        Options::augment_args(init)
    }

    /// Writes the starter files into `folder`.
    ///
    /// # Errors
    /// Those of [`super::init`].
    pub fn run(&self, folder: &Path) -> anyhow::Result<()> {
        super::write_files(folder, self.0.broker)
    }
}

impl FromArgMatches for InitOptions {
    fn from_arg_matches(root: &ArgMatches) -> Result<Self, Error> {
        let options = root.subcommand_matches("init").map(Options::from_arg_matches);
        Ok(Self(options.transpose()?.unwrap_or_default()))
    }

    fn update_from_arg_matches(&mut self, root: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(root).map(|parsed| *self = parsed)
    }
}

/// The root command itself gains no arguments.
impl Args for InitOptions {
    fn augment_args(root: Command) -> Command {
        root
    }

    fn augment_args_for_update(root: Command) -> Command {
        root
    }
}
