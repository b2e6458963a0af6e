//! `countersign replay`: makes a consumer read part of its topic again.

use super::render;
use crate::operator::action::{
    Justification, after_acceptance, review, suggest_approval, with_retry_hint,
};
use crate::operator::session::{Session, segment};
use crate::operator::suggestion;
use crate::{Exit, print_line};
use clap::{Args, Subcommand};
use domain_core::bulk::BulkStep;
use library_operator_api::replay::ReplayLine;
use library_operator_api::wire::{ReplayRequest, StepRequest};

#[derive(Debug, Subcommand)]
pub enum Replay {
    /// Preview a replay: count the matching events without applying any, and print the replay ID
    /// for `replay begin`
    #[command(visible_alias = "preview")]
    Count(Count),
    /// List replays, newest first
    List,
    /// Show a replay's state and progress
    Show {
        /// Replay ID, from `replay count` or `replay list`
        id: String,
    },
    /// Approve another operator's --reprocess replay
    Approve(Step),
    /// Start a replay whose events have been counted
    #[command(visible_alias = "start")]
    Begin(Step),
    /// Pause a running replay
    Pause(Step),
    /// Resume a paused replay
    Resume(Step),
    /// Cancel a replay; events already applied are not undone
    Cancel(Step),
}

#[derive(Debug, Args)]
pub struct Count {
    /// Name of the consumer or subscription
    consumer: String,
    /// Topic to replay: the consumer's topic or its dead-letter topic
    #[arg(long)]
    topic: String,
    /// Only records written at or after this time, such as 2026-01-31T03:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only records written before this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only records of this partition
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// With --partition: start offset, inclusive
    #[arg(long, value_name = "OFFSET", requires = "partition", default_value_t = 0)]
    from: i64,
    /// With --partition: end offset, exclusive
    #[arg(long, value_name = "OFFSET", requires = "partition")]
    to: Option<i64>,
    /// Only the event with this ID; repeatable
    #[arg(long = "event", value_name = "ID")]
    events: Vec<String>,
    /// Only events of this contract
    #[arg(long)]
    contract: Option<String>,
    /// With --contract: only this payload version
    #[arg(long, value_name = "NUMBER", requires = "contract")]
    payload_version: Option<u32>,
    /// Also apply events that the consumer has already applied. Needs another operator's approval
    #[arg(long)]
    reprocess: bool,
    /// Maximum records per second for each consumer process; 0 is unlimited
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    rate: u32,
    #[command(flatten)]
    why: Justification,
}

#[derive(Debug, Args)]
pub struct Step {
    /// Replay ID, from `replay count` or `replay list`
    id: String,
    #[command(flatten)]
    why: Justification,
}

impl Replay {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::Count(count) => count.run(session).await,
            Self::List => {
                let array_field = "replays";
                session.list("replays", array_field, &(), usize::MAX, render::replay).await
            }
            Self::Show { id } => session.show(&path(&id), render::replay).await,
            Self::Approve(step) => step.run(session, BulkStep::Approve).await,
            Self::Begin(step) => step.run(session, BulkStep::Apply).await,
            Self::Pause(step) => step.run(session, BulkStep::Pause).await,
            Self::Resume(step) => step.run(session, BulkStep::Resume).await,
            Self::Cancel(step) => step.run(session, BulkStep::Cancel).await,
        }
    }
}

impl Count {
    async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        // The request's idempotency key becomes the replay's ID.
        let id = self.why.key();
        let message = format!(
            "{id}: replay created; consumer {} must be running to count the matching events in {}. \
             See `{}`",
            self.consumer,
            self.topic,
            suggestion::read_of("replay show", &id)
        );

        let request = ReplayRequest {
            consumer: self.consumer,
            topic: self.topic,
            since: self.since,
            until: self.until,
            partition: self.partition,
            begin: self.from,
            end: self.to,
            events: self.events,
            reprocess: self.reprocess,
            rate: self.rate,
            contract: self.contract,
            payload_version: self.payload_version,
            ..self.why.request()
        };
        let outcome = with_retry_hint(session.post("replays", &id, &request).await, None, &id)?;

        session.print(&outcome, |_| message)?;
        Ok(Exit::Done)
    }
}

impl Step {
    /// Requests a step, such as approving or starting, and prints the replay's new state. Replays
    /// have the same steps as bulk actions.
    async fn run(self, session: &Session, step: BulkStep) -> anyhow::Result<Exit> {
        let Self { id, why } = self;
        // A replay that applies events a second time is shown for confirmation first.
        if matches!(step, BulkStep::Approve | BulkStep::Apply)
            && let Ok(replay) = session.get::<ReplayLine>(&path(&id)).await
            && replay.reprocesses()
            && !review(session, &render::replay(&replay))?
        {
            return Ok(Exit::Rejected);
        }

        let key = why.key();
        let request = StepRequest { step: step.to_string(), ..why.request() };
        let result = session.post(&(path(&id) + "/steps"), &key, &request).await;
        // If the step was rejected for lack of a second operator, this prints their command.
        suggest_approval(session, &result, &path(&id), ("replay", &id)).await;

        let outcome = with_retry_hint(result, None, &key)?;
        if session.json {
            print_line(outcome)?;
            return Ok(Exit::Done);
        }

        // The step has been accepted, so a failure to show the replay is not a rejection.
        let status = session.show(&path(&id), render::replay).await;
        Ok(after_acceptance(status, "replay show", &id))
    }
}

fn path(id: &str) -> String {
    format!("replays/{}", segment(id))
}
