//! The operator commands.
//!
//! Each is a client of the operator API, served either by a running `serve` or in this process on
//! the database. Both routes apply the same rules and write the same audit entries; nothing is
//! decided here.

pub(crate) mod action;
pub(crate) mod aggregates;
pub(crate) mod audit;
pub(crate) mod bulk;
pub(crate) mod contract_actions;
mod described;
pub(crate) mod event_action;
pub(crate) mod events;
pub(crate) mod group;
mod omitted;
pub(crate) mod outbox;
mod pending;
pub(crate) mod render;
pub(crate) mod scheduled;
pub(crate) mod session;
pub(crate) mod suggestion;

pub use group::{Endpoint, Group};
pub use session::Session;

use crate::Exit;
use crate::command::SecretRef;
use crate::history::{erasures, reconciliation};
use crate::inbox::{records, replay, subscriptions};
use clap::Subcommand;
use group::Commands;

/// An operator command.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand<S: SecretRef> {
    /// Inspect events, and requeue, skip or compensate failed ones
    Events(Group<events::Events, S>),
    /// List blocked or paused aggregates, and pause or unpause one
    Aggregates(Group<aggregates::Aggregates, S>),
    /// Show the outbox's status, pause delivery, or freeze appends
    Outbox(Group<outbox::Outbox, S>),
    /// Inspect, retry or skip records that consumers could not apply
    Inbox(Group<records::Inbox, S>),
    /// Show the state and lag of subscriptions, and recover from topic changes
    Subscriptions(Group<subscriptions::Subscriptions, S>),
    /// Approve, start and monitor bulk actions created with `events … --all`, `events republish` or
    /// `inbox … --all`
    Bulk(Group<bulk::Bulk, S>),
    /// Approve, apply and inspect erasures requested with `events erase`
    Erasures(Group<erasures::Erasures, S>),
    /// List, export and verify the audit log of operator actions
    Audit(Group<audit::Audit, S>),
    /// Make a consumer read part of its topic again
    Replay(Group<replay::Replay, S>),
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
        match self {
            Self::Events(group) => group.run(connect).await,
            Self::Aggregates(group) => group.run(connect).await,
            Self::Outbox(group) => group.run(connect).await,
            Self::Inbox(group) => group.run(connect).await,
            Self::Subscriptions(group) => group.run(connect).await,
            Self::Bulk(group) => group.run(connect).await,
            Self::Erasures(group) => group.run(connect).await,
            Self::Audit(group) => group.run(connect).await,
            Self::Replay(group) => group.run(connect).await,
        }
    }
}

/// Names the groups whose subcommands all need the API.
macro_rules! groups {
    ($($name:literal => $commands:ty,)+) => {$(
        impl Commands for $commands {
            const GROUP: &'static str = $name;

            async fn execute(self, connect: impl FnOnce() -> anyhow::Result<Session>) -> anyhow::Result<Exit> {
                self.run(&connect()?).await
            }
        }
    )+};
}

groups! {
    "events" => events::Events,
    "aggregates" => aggregates::Aggregates,
    "outbox" => outbox::Outbox,
    "inbox" => records::Inbox,
    "subscriptions" => subscriptions::Subscriptions,
    "bulk" => bulk::Bulk,
    "erasures" => erasures::Erasures,
    "replay" => replay::Replay,
    "scheduled" => scheduled::Scheduled,
    "reconciliation" => reconciliation::Reconciliation,
}

impl Commands for audit::Audit {
    const GROUP: &'static str = "audit";

    async fn execute(
        self,
        connect: impl FnOnce() -> anyhow::Result<Session>,
    ) -> anyhow::Result<Exit> {
        self.run(connect).await
    }
}
