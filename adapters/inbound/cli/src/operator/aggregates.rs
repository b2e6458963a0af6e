//! `countersign aggregates`: lists, pauses and unpauses *aggregates*, the entities whose events are
//! delivered in order. The API calls an aggregate a *scope*.

use super::action::Justification;
use super::outbox::set_paused;
use super::render;
use super::session::Session;
use crate::Exit;
use clap::{Args, Subcommand};
use library_operator_api::view::AggregateQuery;

#[derive(Debug, Subcommand)]
pub enum Aggregates {
    /// List aggregates that are blocked behind a failed event or paused by an operator
    List {
        /// Maximum number of aggregates to list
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
    #[command(flatten)]
    why: Justification,
}

impl Aggregates {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let (aggregate, paused) = match self {
            Self::List { limit } => {
                let query = AggregateQuery::default();
                return session.list("scopes", "events", &query, limit, render::aggregate).await;
            }
            Self::Pause(aggregate) => (aggregate, true),
            Self::Unpause(aggregate) => (aggregate, false),
        };
        let Aggregate { name, why } = aggregate;
        set_paused(session, "SCOPE", name, paused, &why).await
    }
}
