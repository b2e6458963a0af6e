//! Parses and runs a group of operator commands, such as `outbox`. Its subcommands are either
//! hand-written or generated from a *descriptor*, the core's declaration of an action's name, route
//! and options.

use super::action;
use super::described::{self, Described, descriptors};
use super::omitted::Omitted;
use super::session::Session;
use crate::command::{Database, SecretRef};
use crate::{Exit, print_stderr};
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0   success, now or in an earlier run with the same --key
  10  rejected; nothing was changed, and the message gives the reason
  11  outcome unknown; repeat the command with the target and --key from the message
  12  applied to only some of the targets; the output lists the others";

/// Where to send an operator command.
#[derive(Debug, Args)]
pub struct Endpoint<S: SecretRef> {
    /// Operator API of a running `serve`; the token is read from COUNTERSIGN_TOKEN. If omitted,
    /// connects to the profile's database
    #[arg(long, global = true, value_name = "URL", env = "COUNTERSIGN_SERVER")]
    pub server: Option<String>,
    /// The database user, if there is no server.
    #[command(flatten)]
    pub user: Database<S>,
}

/// The hand-written subcommands of a group.
pub trait Commands: Subcommand {
    /// The group's name, which selects its descriptors.
    const GROUP: &'static str;

    /// Runs the subcommand, and calls `connect` if it needs the API.
    fn execute(
        self,
        connect: impl FnOnce() -> anyhow::Result<Session>,
    ) -> impl Future<Output = anyhow::Result<Exit>>;
}

// A doc comment here would replace each group's help text.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct Group<C: Commands, S: SecretRef> {
    #[command(flatten)]
    endpoint: Endpoint<S>,
    #[command(subcommand)]
    command: ParsedSubcommand<C>,
}

/// A parsed subcommand, with the required audit options, such as `--reason`, that the user omitted.
#[derive(Debug)]
struct ParsedSubcommand<C> {
    kind: Kind<C>,
    omitted: Omitted,
}

#[derive(Debug)]
enum Kind<C> {
    HandWritten(C),
    Described(Described),
}

impl<C: Commands, S: SecretRef> Group<C, S> {
    pub(super) fn of(endpoint: Endpoint<S>, action: Described, omitted: Omitted) -> Self {
        Self { endpoint, command: ParsedSubcommand { kind: Kind::Described(action), omitted } }
    }

    /// Runs the command. `connect` is called only if the command needs the API.
    ///
    /// # Errors
    /// Any failure that has no exit code of its own.
    pub async fn run(
        self,
        connect: impl FnOnce(Endpoint<S>) -> anyhow::Result<Session>,
    ) -> anyhow::Result<Exit> {
        let Self { endpoint, command: ParsedSubcommand { kind, omitted } } = self;
        let connect = || connect(endpoint);
        let result = if omitted.is_empty() {
            kind.execute(connect).await
        } else {
            // On a development database the omitted options get defaults. Elsewhere they are a
            // usage error.
            match omitted.complete(connect()).await {
                Ok(session) => kind.execute(|| session).await,
                Err(omitted) => {
                    print_stderr(omitted);
                    return Ok(Exit::Usage);
                }
            }
        };

        result.or_else(|error| {
            let Some(exit) = action::exit_for(&error) else {
                return Err(error);
            };
            print_stderr(format_args!("{error:#}"));
            Ok(exit)
        })
    }
}

impl<C: Commands> Kind<C> {
    async fn execute(
        self,
        connect: impl FnOnce() -> anyhow::Result<Session>,
    ) -> anyhow::Result<Exit> {
        match self {
            Self::HandWritten(command) => command.execute(connect).await,
            Self::Described(command) => command.run(&connect()?).await,
        }
    }
}

impl<C: Commands> FromArgMatches for ParsedSubcommand<C> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (name, arguments) = matches.subcommand().unwrap_or(("", matches));
        let kind =
            match descriptors(C::GROUP).find(|descriptor| descriptor.command == [C::GROUP, name]) {
                Some(descriptor) => Kind::Described(Described::parse(descriptor, arguments)?),
                None => Kind::HandWritten(C::from_arg_matches(matches)?),
            };
        Ok(Self { kind, omitted: Omitted::of([C::GROUP, name], arguments) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<C: Commands> Subcommand for ParsedSubcommand<C> {
    fn augment_subcommands(group: Command) -> Command {
        C::augment_subcommands(group).subcommands(descriptors(C::GROUP).map(described::subcommand))
    }

    fn augment_subcommands_for_update(group: Command) -> Command {
        Self::augment_subcommands(group)
    }

    fn has_subcommand(name: &str) -> bool {
        C::has_subcommand(name)
            || descriptors(C::GROUP).any(|descriptor| descriptor.command == [C::GROUP, name])
    }
}
