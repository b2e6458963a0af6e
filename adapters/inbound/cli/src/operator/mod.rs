//! The operator commands.
//!
//! Each is a client of the operator API, served either by a running `serve` or in this process on the database.
//! Both routes apply the same rules and write the same audit entries; nothing is decided here.

pub(crate) mod action;
pub(crate) mod aggregates;
pub(crate) mod audit;
pub(crate) mod bulk;
pub(crate) mod event_action;
pub(crate) mod events;
pub(crate) mod outbox;
pub(crate) mod render;
pub(crate) mod session;
pub(crate) mod suggestion;

pub use session::Session;

use crate::command::{Database, SecretRef};
use crate::history::erasures;
use crate::inbox::{records, replay, subscriptions};
use crate::{Exit, complain};
use clap::{Args, Subcommand};

const EXIT_CODES: &str = "\
Exit codes:
  0   success, now or in an earlier run with the same --key
  10  rejected; nothing was changed, and the message gives the reason
  11  outcome unknown; repeat the command with the target and --key from the message
  12  applied to only some of the targets; the output lists the others";

/// An operator command.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand<S: SecretRef> {
    /// Inspect events, and requeue, skip or compensate failed ones
    Events(Group<events::Events, S>),
    /// List blocked or paused aggregates, and pause or unpause one
    #[command(alias = "scopes")]
    Aggregates(Group<aggregates::Aggregates, S>),
    /// Show the outbox's status, pause delivery, or freeze appends
    Outbox(Group<outbox::Outbox, S>),
    /// Inspect, retry or skip records that consumers could not apply
    Inbox(Group<records::Inbox, S>),
    /// Show the state and lag of subscriptions, and recover from topic changes
    Subscriptions(Group<subscriptions::Subscriptions, S>),
    /// Approve, start and monitor bulk actions created with `events … --all`, `events republish` or `inbox … --all`
    Bulk(Group<bulk::Bulk, S>),
    /// Approve, apply and inspect erasures requested with `events erase`
    Erasures(Group<erasures::Erasures, S>),
    /// List, export and verify the audit log of operator actions
    Audit(Group<audit::Audit, S>),
    /// Make a consumer read part of its topic again
    Replay(Group<replay::Replay, S>),
}

/// Where to send an operator command.
#[derive(Debug, Args)]
pub struct Endpoint<S: SecretRef> {
    /// Operator API of a running `serve`; the token is read from COUNTERSIGN_TOKEN. If omitted, connects to the
    /// profile's database
    #[arg(long, global = true, value_name = "URL", env = "COUNTERSIGN_SERVER")]
    pub server: Option<String>,
    /// The database user, if there is no server.
    #[command(flatten)]
    pub user: Database<S>,
}

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct Group<C: Subcommand, S: SecretRef> {
    #[command(flatten)]
    endpoint: Endpoint<S>,
    #[command(subcommand)]
    command: C,
}

impl<S: SecretRef> OperatorCommand<S> {
    /// Runs the command. `connect` is called only if the command needs the API.
    ///
    /// # Errors
    /// Any failure that has no exit code of its own.
    pub async fn run(
        self,
        connect: impl FnOnce(Endpoint<S>) -> anyhow::Result<Session>,
    ) -> anyhow::Result<Exit> {
        let connect = |endpoint: Endpoint<S>| {
            if let Some(server) = &endpoint.server {
                suggestion::remember_server(server);
            }
            connect(endpoint)
        };
        let result = match self {
            Self::Events(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Aggregates(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Outbox(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Inbox(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Subscriptions(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Bulk(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Erasures(group) => group.command.run(&connect(group.endpoint)?).await,
            Self::Audit(group) => group.command.run(|| connect(group.endpoint)).await,
            Self::Replay(group) => group.command.run(&connect(group.endpoint)?).await,
        };
        result.or_else(|error| {
            let Some(exit) = action::exit_for(&error) else {
                return Err(error);
            };
            complain(format_args!("{error:#}"));
            Ok(exit)
        })
    }
}
