//! `countersign events`: inspects events, and resolves failed ones with a [`Disposition`].

use super::action::Justification;
use super::event_action::{ById, ByIdOrFilter, Change, Filter, path};
use super::render;
use super::session::Session;
use crate::history::search::{History, Tail};
use crate::output::print_unescaped;
use crate::{Exit, print_stderr};
use clap::Subcommand;
use domain_core::delivery::Disposition;
use library_operator_api::causes::Causes;
use library_operator_api::payload::Payload;
use library_operator_api::view::EventFilter;
use library_operator_api::wire::PayloadRequest;

#[derive(Debug, Subcommand)]
pub enum Events {
    /// List failed and unverified events, oldest first, with the number of events parked behind
    /// each
    List {
        #[command(flatten)]
        filter: Filter,
        /// Maximum number of events to list
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// Search events in all states by aggregate, contract or time, with each subscription's outcome
    History(History),
    /// Print events as they are committed, until interrupted
    Tail(Tail),
    /// Group failed events by failure class, destination, contract and failing payload field
    Causes,
    /// Show an event's state, its timeline from append to each subscription, and next steps
    Show {
        /// Event ID
        id: String,
    },
    /// Print an event's payload. Audited; needs outbox:payload
    Payload {
        /// Event ID
        id: String,
        #[command(flatten)]
        why: Justification,
    },
    /// Send failed events again, unchanged, once the cause is fixed; also undoes `hold`
    #[command(visible_aliases = ["retry", "unhold"])]
    Requeue(ByIdOrFilter),
    /// Send delivered events again after a loss, with the same IDs and bytes, as a bulk action with
    /// a preview
    ///
    /// Each aggregate is sent from its first matching event through its latest. An inbox discards
    /// the events that it has applied, so one that it lacks arrives after them; the preview warns
    /// of that. Past the requeue horizon, a second operator must approve.
    Republish(crate::history::republish::Republish),
    /// Put events in HOLD, which blocks their aggregates until they are requeued, skipped or
    /// compensated
    Hold(ByIdOrFilter),
    /// Abandon delivery of a failed event, so that the events parked behind it are sent.
    /// Needs approval
    Skip(ByIdOrFilter),
    /// Replace a failed event with another event; for many invalid payloads, use `bulk compensate`.
    /// Needs approval
    Compensate {
        /// ID of the replacement event, already appended with the failed event's tenant, and its ID
        /// as the causation ID
        #[arg(long, value_name = "ID")]
        with: String,
        #[command(flatten)]
        event: ById,
    },
    /// Mark a LEGACY_RECORDED_UNVERIFIED event as published, without sending it. Needs approval
    #[command(visible_alias = "mark-published")]
    Accept(ByIdOrFilter),
    /// Preview the erasure of an aggregate's or a tenant's events and held records.
    /// Needs a second operator
    Erase(crate::history::erasures::Erase),
    /// Place a legal hold on events, so that retention does not delete them
    #[command(name = "place-legal-hold")]
    Keep(ById),
    /// Remove the legal hold from events; to send an event in HOLD, use `requeue`
    #[command(name = "remove-legal-hold")]
    Release(ById),
}

impl Events {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::List { filter, limit } => list(session, &filter.into(), limit).await,
            Self::History(search) => search.run(session).await,
            Self::Tail(tail) => tail.run(session).await,
            Self::Causes => causes(session).await,
            Self::Show { id } => super::event_action::show(session, &id).await,
            Self::Payload { id, why } => payload(session, &path(&id), &why).await,
            Self::Requeue(events) => events.run(session, Disposition::Requeue).await,
            Self::Republish(events) => events.run(session).await,
            Self::Hold(events) => events.run(session, Disposition::Hold).await,
            Self::Skip(events) => events.run(session, Disposition::Skip).await,
            Self::Accept(events) => events.run(session, Disposition::AcceptLegacy).await,
            Self::Compensate { with, event } => {
                let change = Change::State(Disposition::Compensate, Some(&with));
                event.run(session, change).await
            }
            Self::Erase(erase) => erase.run(session).await,
            Self::Keep(events) => events.run(session, Change::LegalHold(true)).await,
            Self::Release(events) => events.run(session, Change::LegalHold(false)).await,
        }
    }
}

async fn list(session: &Session, filter: &EventFilter, limit: usize) -> anyhow::Result<Exit> {
    if filter.aggregate.is_some() && !session.json {
        print_stderr(
            "events that never failed are not listed; `countersign events history --aggregate ID` lists all",
        );
    }
    session.list("outbox", "events", filter, limit, render::event).await
}

/// Prints the payload of the event at `path`.
pub(super) async fn payload(
    session: &Session,
    path: &str,
    why: &Justification,
) -> anyhow::Result<Exit> {
    let path = format!("{path}/payload");
    let request = why.request::<PayloadRequest>();
    let response = session.post(&path, &why.key(), &request).await?;
    if session.json {
        print_unescaped(response)?;
    } else {
        let read: Payload = serde_json::from_value(response)?;
        print_stderr(format_args!("payload sensitivity: {}", read.sensitivity));
        crate::output::print_data(read.payload)?;
    }
    Ok(Exit::Done)
}

async fn causes(session: &Session) -> anyhow::Result<Exit> {
    let Causes { causes, more } = session.get("causes").await?;
    for cause in causes {
        session.print(&cause, render::cause)?;
    }
    if more {
        print_stderr(
            "too many failed events to group them all; there may be other causes, and the counts may be too low",
        );
    }
    Ok(Exit::Done)
}
