//! `countersign events`: what stands still, its story, and the decision about it.

use super::bulk::Which;
use super::decision::{Decision, Decisions, What, path};
use super::{BASE, Family, Opened, Why, list, show, told};
use crate::cli::{complain, say};
use crate::exit::Exit;
use clap::{Args, Subcommand};
use domain_core::trouble::Disposition;
use inbound_operator_http::Caller;
use inbound_operator_http::api::causes::Causes;
use inbound_operator_http::api::payload::Payload;
use inbound_operator_http::api::view::EventFilter;
use inbound_operator_http::api::wire::PayloadOrder;
use std::process::ExitCode;

#[derive(Debug, Subcommand)]
pub(crate) enum Events {
    /// List events that wait for a person, oldest first
    List(List),
    /// Tell what events that wait have in common: why, where to, how many, and how many wait for them
    Causes,
    /// Tell one event's whole story
    Show {
        /// The event
        id: String,
    },
    /// Print one event's payload; the audit says who read it, and why
    Payload {
        /// The event
        id: String,
        #[command(flatten)]
        why: Why,
    },
    /// Send events again, after what kept them back was mended
    Requeue(Decisions),
    /// Keep events, and what follows them in their aggregates, until somebody decides
    Hold(Decisions),
    /// Give events up: later ones of their aggregates go on. Needs an --approval
    Skip(Decisions),
    /// Let another event take an event's place. Needs an --approval
    Compensate {
        /// The event that takes its place; it is in this outbox already, with the other one as its causation id
        #[arg(long, value_name = "ID")]
        with: String,
        #[command(flatten)]
        decision: Decision,
    },
    /// Count records of before, whose acknowledgement nobody saw, as delivered. Needs an --approval
    Accept(Decisions),
    /// Keep an event from retention
    Keep(Decision),
    /// Let retention have an event
    Release(Decision),
}

#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    which: Which,
    /// At most so many
    #[arg(long, default_value_t = 100)]
    limit: usize,
}

impl Family for Events {
    async fn run(self, opened: &Opened, json: bool) -> anyhow::Result<ExitCode> {
        let caller = &opened.caller;
        match self {
            Self::List(List { which, limit }) => {
                let filter = EventFilter::from(which);
                if filter.aggregate.is_some() && !json {
                    complain(
                        "events that were never in trouble are not listed; `events show ID` tells of any event",
                    );
                }
                list(
                    caller,
                    ("outbox", "events"),
                    &filter,
                    limit,
                    json,
                    told::line,
                )
                .await
            }
            Self::Causes => causes(caller, json).await,
            Self::Show { id } => show(caller, &path(&id, ""), json, told::story).await,
            Self::Payload { id, why } => payload(caller, &id, &why, json).await,
            Self::Requeue(some) => some.run(opened, Disposition::Requeue, json).await,
            Self::Hold(some) => some.run(opened, Disposition::Hold, json).await,
            Self::Skip(some) => some.run(opened, Disposition::Skip, json).await,
            Self::Accept(some) => some.run(opened, Disposition::AcceptLegacy, json).await,
            Self::Compensate { with, decision } => {
                let what = What::Dispose(Disposition::Compensate, Some(&with));
                decision.run(caller, what, json).await
            }
            Self::Keep(one) => one.run(caller, What::Keep(true), json).await,
            Self::Release(one) => one.run(caller, What::Keep(false), json).await,
        }
    }
}

async fn payload(caller: &Caller, id: &str, why: &Why, json: bool) -> anyhow::Result<ExitCode> {
    let order: PayloadOrder = why.order();
    let read = caller
        .act(&path(id, "/payload"), &why.key(), &order)
        .await?;
    if json {
        say(read)?;
    } else {
        let Payload {
            sensitivity,
            payload,
            ..
        } = serde_json::from_value(read)?;
        complain(format_args!("its contract calls it {sensitivity}"));
        say(payload)?;
    }
    Ok(Exit::Done.into())
}

async fn causes(caller: &Caller, json: bool) -> anyhow::Result<ExitCode> {
    let Causes { causes, more } = caller.see(&format!("{BASE}/causes")).await?;
    for cause in causes {
        super::tell(json, &cause, told::cause)?;
    }
    if more {
        complain("there are more than could be looked at: other causes, or more events of these");
    }
    Ok(Exit::Done.into())
}
