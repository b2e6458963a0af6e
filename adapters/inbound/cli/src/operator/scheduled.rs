//! `countersign scheduled`. Cancelling is built from its descriptor.

use super::session::{Session, query_string};
use crate::Exit;
use application_core::operator::ports::scheduled::SchedulePage;
use clap::{Args, Subcommand};
use library_operator_api::scheduled::{ScheduledLine, ScheduledList, ScheduledQuery};

// A doc comment here would replace the group's help text.
#[doc(hidden)]
#[derive(Debug, Subcommand)]
#[non_exhaustive]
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
}

#[derive(Debug, Args)]
pub struct Filter {
    /// Only this event
    #[arg(long, value_name = "ID")]
    event: Option<String>,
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
                session
                    .list("scheduled", "events", &filter.query(), limit, line)
                    .await
            }
            Self::Count(filter) => {
                let ScheduledList { count, .. } = session
                    .get(&format!(
                        "scheduled?{}&limit=1",
                        query_string(&filter.query())?
                    ))
                    .await?;
                let prefix = if count < SchedulePage::COUNTED {
                    ""
                } else {
                    "at least "
                };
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
        let mut query = ScheduledQuery::default();
        (query.event, query.aggregate, query.contract) =
            (self.event, self.aggregate, self.contract);
        query
    }
}

fn line(event: &ScheduledLine) -> String {
    let fields = [
        &event.event_id,
        &event.state,
        &event.due_at,
        &event.contract,
        &event.aggregate,
    ];
    let fields = fields
        .into_iter()
        .chain(&event.tenant)
        .chain(&event.failure);
    fields.map(String::as_str).collect::<Vec<_>>().join("  ")
}
