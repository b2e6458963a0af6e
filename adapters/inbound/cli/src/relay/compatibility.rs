//! `countersign contracts check --require`: fails on an incompatible contract version.
//!
//! Adding fields to the released `ContractsCommand` would break programs that use it, so the root
//! command parses these options, and `contracts publish --register` too.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches, ValueEnum};
use contracts::command::{Direction, EncodingRules, require_compatibility};
use std::path::Path;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Level {
    /// The new schema accepts every payload of the previous version, so updated consumers can read
    /// old events
    Backward,
    /// The previous schema accepts every payload of the new version, so old consumers can read new
    /// events
    Forward,
    /// Both
    Full,
}

#[derive(Debug, Default, Args)]
struct Options {
    /// Exit with 1 unless every version has this compatibility with the previous one
    #[arg(long, value_name = "COMPATIBILITY")]
    require: Option<Level>,
    /// With --require: a version whose breaking change is intended, such as shop.order.placed.v2;
    /// repeatable
    #[arg(long, value_name = "NAME.vN", requires = "require")]
    allow_breaking: Vec<String>,
}

/// The options of `contracts check`.
/// Flatten it into the root command, before the field of the subcommand.
#[derive(Debug)]
pub struct RequiredCompatibility {
    options: Options,
    register: bool,
}

impl RequiredCompatibility {
    /// Adds the options to the `contracts` command.
    pub fn declare(contracts: Command) -> Command {
        let register = Arg::new("register")
            .long("register")
            .action(ArgAction::SetTrue)
            .conflicts_with("offline")
            .help("Register the schemas that the schema registry lacks");
        contracts
            .mut_subcommand("check", Options::augment_args)
            .mut_subcommand("publish", |publish| publish.arg(register))
    }

    /// Whether the command is `contracts publish --register`.
    pub fn registers(&self) -> bool {
        self.register
    }

    /// Checks the contracts in `folder`, if a compatibility is required. Registry schemas are
    /// compared by `rules`.
    ///
    /// # Errors
    /// One line for each version and direction that is not compatible.
    pub fn enforce(&self, folder: &Path, rules: Option<EncodingRules>) -> anyhow::Result<()> {
        let directions: &[Direction] = match self.options.require {
            None => return Ok(()),
            Some(Level::Backward) => &[Direction::Backward],
            Some(Level::Forward) => &[Direction::Forward],
            Some(Level::Full) => &[Direction::Backward, Direction::Forward],
        };
        require_compatibility(folder, directions, &self.options.allow_breaking, rules)
            .map_err(super::contract::one_per_line)
    }
}

impl FromArgMatches for RequiredCompatibility {
    fn from_arg_matches(root: &ArgMatches) -> Result<Self, Error> {
        let contracts = root.subcommand_matches("contracts");
        let check = contracts.and_then(|contracts| contracts.subcommand_matches("check"));
        let options = check.map(Options::from_arg_matches).transpose()?;
        let publish = contracts.and_then(|contracts| contracts.subcommand_matches("publish"));
        Ok(Self {
            options: options.unwrap_or_default(),
            register: publish
                .is_some_and(|publish| matches!(publish.try_get_one("register"), Ok(Some(true)))),
        })
    }

    fn update_from_arg_matches(&mut self, root: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(root).map(|parsed| *self = parsed)
    }
}

/// The root command itself gains no arguments.
impl Args for RequiredCompatibility {
    fn augment_args(root: Command) -> Command {
        root
    }

    fn augment_args_for_update(root: Command) -> Command {
        root
    }
}
