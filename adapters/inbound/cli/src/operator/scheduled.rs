//! `countersign scheduled`: counts, lists and shows *scheduled* events, which enter the outbox when
//! they are due. The module `described` generates the subcommands that change them.

use super::action::Justification;
use super::events::payload;
use super::render::{labelled, one_line};
use super::session::{Session, query_string, segment};
use crate::Exit;
use application_core::operator::ports::scheduled::SchedulePage;
use clap::{Args, Subcommand};
use library_operator_api::scheduled::{ScheduledLine, ScheduledList, ScheduledQuery};

// A doc comment here would replace the group's help text.
#[derive(Debug, Subcommand)]
pub enum Scheduled {
    /// Count scheduled events
    Count(Filter),
    /// List scheduled events, earliest first
    List {
        #[command(flatten)]
        filter: Filter,
        /// Maximum number of events to list
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// Show a scheduled event's details
    Show {
        /// Event ID
        id: String,
    },
    /// Print a scheduled event's payload. Audited; needs outbox:payload
    Payload {
        /// Event ID
        id: String,
        #[command(flatten)]
        why: Justification,
    },
}

#[derive(Debug, Args)]
pub struct Filter {
    /// Only this event
    #[arg(long, value_name = "ID")]
    event: Option<String>,
    /// Only events with this schedule key: at most one for each tenant
    #[arg(long, visible_alias = "key", value_name = "KEY", allow_hyphen_values = true)]
    schedule_key: Option<String>,
    /// Only this aggregate
    #[arg(long, value_name = "ID")]
    aggregate: Option<String>,
    /// Only this contract
    #[arg(long, value_name = "NAME")]
    contract: Option<String>,
}

impl Scheduled {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::List { filter, limit } => {
                session.list("scheduled", "events", &filter.query(), limit, line).await
            }
            Self::Show { id } => session.show(&path(&id), details).await,
            Self::Payload { id, why } => payload(session, &path(&id), &why).await,
            Self::Count(filter) => {
                let ScheduledList { count, .. } = session
                    .get(&format!("scheduled?{}&limit=1", query_string(&filter.query())?))
                    .await?;
                // The API stops counting at `COUNTED`.
                let prefix = if count < SchedulePage::COUNTED { "" } else { "at least " };
                session.print(&serde_json::json!({ "count": count }), |_| {
                    format!("{prefix}{count}")
                })?;
                Ok(Exit::Done)
            }
        }
    }
}

impl Filter {
    fn query(self) -> ScheduledQuery {
        let Self { event, aggregate, contract, schedule_key } = self;
        ScheduledQuery { event, aggregate, contract, schedule_key, ..ScheduledQuery::default() }
    }
}

fn path(id: &str) -> String {
    format!("scheduled/{}", segment(id))
}

fn details(event: &ScheduledLine) -> String {
    let fields = labelled([
        ("due", Some(event.due_at.clone())),
        ("schedule key", event.schedule_key.as_deref().map(one_line)),
        ("contract", Some(event.contract.clone())),
        ("sensitivity", event.sensitivity.clone()),
        ("destination", event.destination.clone()),
        ("aggregate", Some(event.aggregate.clone())),
        ("tenant", event.tenant.clone()),
        ("scheduled by", event.scheduled_by.clone()),
        ("failure", event.failure.clone()),
    ]);
    format!("{}  {}{fields}\n\n{}", event.event_id, event.state, event.outlook())
}

pub(crate) fn line(event: &ScheduledLine) -> String {
    let fields = [&event.event_id, &event.state, &event.due_at, &event.contract, &event.aggregate];
    let key = event.schedule_key.as_deref();
    let key = key.map(|key| format!("key {}", one_line(key)));
    let fields = fields.into_iter().chain(&event.tenant).chain(&key).chain(&event.failure);
    fields.map(String::as_str).collect::<Vec<_>>().join("  ")
}
