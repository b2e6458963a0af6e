//! Adds `list` and generated operator actions, such as `retire`, to the `contracts` command. They
//! are parsed here because a new variant in its released enum would break programs that match on
//! it.

use super::described::{self, Described, descriptors};
use super::group::{Commands, EXIT_CODES, Endpoint, Group};
use super::omitted::Omitted;
use super::session::Session;
use crate::Exit;
use crate::command::SecretRef;
use clap::{ArgMatches, Args as _, Command, Error, FromArgMatches, Subcommand};

const LIST: &str = "list";

/// The root's subcommands `C`, or an added subcommand of `contracts`.
#[derive(Debug)]
#[non_exhaustive]
pub enum WithContractActions<C, S: SecretRef> {
    /// Such as `contracts retire`.
    Action(Box<Group<Contracts, S>>),
    /// `contracts list`.
    List,
    /// Any other command.
    Other(C),
}

/// The group has only actions with a descriptor.
#[derive(Debug, Subcommand)]
pub enum Contracts {}

impl Commands for Contracts {
    const GROUP: &'static str = "contracts";

    async fn execute(self, _: impl FnOnce() -> anyhow::Result<Session>) -> anyhow::Result<Exit> {
        match self {}
    }
}

impl<C: FromArgMatches, S: SecretRef> FromArgMatches for WithContractActions<C, S> {
    fn from_arg_matches(root: &ArgMatches) -> Result<Self, Error> {
        let subcommand = root.subcommand_matches(Contracts::GROUP).and_then(ArgMatches::subcommand);
        if let Some((LIST, _)) = subcommand {
            return Ok(Self::List);
        }

        if let Some((name, arguments)) = subcommand
            && let Some(descriptor) =
                descriptors(Contracts::GROUP).find(|descriptor| descriptor.command[1] == name)
        {
            let action = Group::of(
                Endpoint::from_arg_matches(arguments)?,
                Described::parse(descriptor, arguments)?,
                Omitted::of(descriptor.command, arguments),
            );
            return Ok(Self::Action(Box::new(action)));
        }
        C::from_arg_matches(root).map(Self::Other)
    }

    fn update_from_arg_matches(&mut self, root: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(root).map(|parsed| *self = parsed)
    }
}

impl<C: Subcommand, S: SecretRef> Subcommand for WithContractActions<C, S> {
    fn augment_subcommands(root: Command) -> Command {
        let actions = descriptors(Contracts::GROUP).map(|descriptor| {
            Endpoint::<S>::augment_args(described::subcommand(descriptor))
                .about(descriptor.summary)
                .after_help(EXIT_CODES)
        });
        let list = Command::new(LIST).about(
            "List the contract versions, each with its destination and whether it is locked",
        );
        C::augment_subcommands(root)
            .mut_subcommand(Contracts::GROUP, |group| group.subcommand(list).subcommands(actions))
    }

    fn augment_subcommands_for_update(root: Command) -> Command {
        Self::augment_subcommands(root)
    }

    fn has_subcommand(name: &str) -> bool {
        C::has_subcommand(name)
    }
}
