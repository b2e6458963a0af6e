//! The operator actions of the `contracts` command, such as `retire`. They are generated from their
//! *descriptors*, which declare each action's `[group, subcommand]` name, route and options. Each
//! takes the options of an [`Endpoint`], which the other subcommands do not.

use super::described::{self, Described, descriptors};
use super::group::{Commands, EXIT_CODES, Endpoint, Group};
use super::omitted::Omitted;
use super::session::Session;
use crate::Exit;
use crate::command::SecretRef;
use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, Command, Error, FromArgMatches, Subcommand};

/// A parsed action on a contract.
#[derive(Debug)]
pub struct ContractAction<S: SecretRef>(pub Box<Group<Contracts, S>>);

/// The group has only actions with a descriptor.
// This enum lists a group's hand-written subcommands, so it is empty.
#[derive(Debug, Subcommand)]
pub enum Contracts {}

impl Commands for Contracts {
    const GROUP: &'static str = "contracts";

    async fn execute(self, _: impl FnOnce() -> anyhow::Result<Session>) -> anyhow::Result<Exit> {
        match self {}
    }
}

impl<S: SecretRef> FromArgMatches for ContractAction<S> {
    fn from_arg_matches(group: &ArgMatches) -> Result<Self, Error> {
        let (name, arguments) =
            group.subcommand().ok_or(Error::new(ErrorKind::MissingSubcommand))?;
        let descriptor = descriptors(Contracts::GROUP)
            .find(|descriptor| descriptor.command[1] == name)
            .ok_or(Error::new(ErrorKind::InvalidSubcommand))?;

        let endpoint = Endpoint::from_arg_matches(arguments)?;
        let action = Described::parse(descriptor, arguments)?;
        let omitted_audit_options = Omitted::of(descriptor.command, arguments);
        Ok(Self(Box::new(Group::of(endpoint, action, omitted_audit_options))))
    }

    fn update_from_arg_matches(&mut self, group: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(group).map(|parsed| *self = parsed)
    }
}

impl<S: SecretRef> Subcommand for ContractAction<S> {
    fn augment_subcommands(group: Command) -> Command {
        group.subcommands(descriptors(Contracts::GROUP).map(|descriptor| {
            Endpoint::<S>::augment_args(described::subcommand(descriptor))
                .about(descriptor.summary)
                .after_help(EXIT_CODES)
        }))
    }

    fn augment_subcommands_for_update(group: Command) -> Command {
        Self::augment_subcommands(group)
    }

    fn has_subcommand(name: &str) -> bool {
        descriptors(Contracts::GROUP).any(|descriptor| descriptor.command[1] == name)
    }
}
