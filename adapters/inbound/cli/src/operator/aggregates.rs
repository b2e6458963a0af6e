//! `countersign aggregates`: lists, pauses and unpauses aggregates, which the API calls scopes.

use super::action::Justification;
use super::outbox::set_paused;
use super::render;
use super::session::Session;
use crate::{Exit, print_line};
use clap::{Args, Subcommand};
use library_operator_api::view::{AggregateQuery, Events};

#[derive(Debug, Subcommand)]
pub enum Aggregates {
    /// List aggregates that are blocked behind a failed event or paused by an operator
    List {
        /// Maximum number of aggregates with waiting events to list
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// Pause delivery of an aggregate's events; appends continue
    #[command(name = "pause")]
    Pause(Aggregate),
    /// Unpause an aggregate; its pending events are delivered in order
    #[command(name = "unpause")]
    Unpause(Aggregate),
}

#[derive(Debug, Args)]
pub struct Aggregate {
    /// The aggregate's ID, its type and ID as one argument, or its ordering key, which
    /// `countersign events show` shows as "record key"
    #[arg(value_name = "AGGREGATE")]
    name: String,
    /// The aggregate's tenant, if several tenants have one of that name; `system` stands for none
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    why: Justification,
}

impl Aggregates {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let (aggregate, paused) = match self {
            Self::List { limit } => return list(session, limit).await,
            Self::Pause(aggregate) => (aggregate, true),
            Self::Unpause(aggregate) => (aggregate, false),
        };
        let Aggregate { name, tenant, why } = aggregate;
        set_paused(session, "SCOPE", name, tenant, paused, &why).await
    }
}

/// Each line of JSON is an event, so only the text lists the paused aggregates that have none.
async fn list(session: &Session, limit: usize) -> anyhow::Result<Exit> {
    let print = |page| {
        let Events { events, paused, .. } = serde_json::from_value(page)?;
        for pause in paused.iter().filter(|_| !session.json) {
            print_line(render::idle_pause(pause))?;
        }
        for first in &events {
            session.print(first, render::aggregate)?;
        }
        Ok(events.len())
    };

    session.pages("scopes", &AggregateQuery::default(), limit, print).await?;
    Ok(Exit::Done)
}
