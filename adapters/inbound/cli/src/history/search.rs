//! `countersign events history`, which searches the stored events, and `countersign events tail`,
//! which prints new events as they are committed.

use crate::operator::render;
use crate::operator::session::{Session, query_string};
use crate::operator::{scheduled, suggestion};
use crate::output::is_closed as is_stdout_closed;
use crate::{Exit, print_line, print_stderr};
use clap::Args;
use library_operator_api::CallError;
use library_operator_api::history::{HistoryPage, HistoryQuery, TailPage, TailQuery};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause while more events are ready. It keeps the command below the API's rate limit.
const BUSY_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Args)]
pub struct History {
    /// An event ID or aggregate ID, if you do not know which it is
    #[arg(conflicts_with = "aggregate")]
    id: Option<String>,
    #[command(flatten)]
    filter: EventsOf,
    /// Filter by aggregate type
    #[arg(long, value_name = "TYPE")]
    aggregate_type: Option<String>,
    /// Filter by state, such as READY, DELIVERY_RECORDED or HOLD
    #[arg(long)]
    state: Option<String>,
    /// Only events appended at or after this time, such as 2026-01-31T03:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only events appended before this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// List the newest events first
    #[arg(long)]
    newest_first: bool,
    /// Maximum number of events to list
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
}

#[derive(Debug, Args)]
pub struct Tail {
    #[command(flatten)]
    filter: EventsOf,
    /// Start with this many existing events, at most 1000
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 10)]
    last: u32,
}

#[derive(Debug, Args)]
struct EventsOf {
    /// Filter by aggregate ID, without the aggregate type
    #[arg(long, value_name = "ID")]
    aggregate: Option<String>,
    /// Filter by contract name
    #[arg(long)]
    contract: Option<String>,
    /// Filter by destination
    #[arg(long)]
    destination: Option<String>,
    /// Filter by tenant
    #[arg(long)]
    tenant: Option<String>,
}

impl History {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let query = HistoryQuery {
            id: self.id,
            aggregate_type: self.aggregate_type,
            aggregate: self.filter.aggregate,
            contract: self.filter.contract,
            destination: self.filter.destination,
            tenant: self.filter.tenant,
            state: self.state,
            since: self.since,
            until: self.until,
            first: self.newest_first.then(|| "newest".to_owned()),
            ..HistoryQuery::default()
        };

        let mut found_erasure = false;
        // Events that enter the outbox at a later time are printed after the stored ones.
        let mut scheduled = Vec::new();
        let print = |page| {
            let page: HistoryPage = serde_json::from_value(page)?;
            for erasure in &page.erasures {
                found_erasure = true;
                print_stderr(format_args!(
                    "erased events are not listed: {} erased at {}; see `{}`",
                    erasure.events,
                    erasure.erased_at,
                    suggestion::read_of("erasures show", &erasure.erasure_id)
                ));
            }

            for event in &page.events {
                session.print(event, render::history_line)?;
            }
            scheduled.extend(page.scheduled);
            Ok(page.events.len())
        };
        let listed = session.pages("history", &query, self.limit, print).await?;

        for event in &scheduled {
            // With --json, standard output has only stored events, so that its lines are uniform.
            if session.json {
                print_stderr(format_args!("not in the outbox yet: {}", scheduled::line(event)));
            } else {
                print_line(scheduled::line(event))?;
            }
        }
        if listed == 0 && scheduled.is_empty() && !found_erasure && !session.json {
            print_stderr(
                "no stored event matches; IDs must match exactly, and retention deletes old events",
            );
        }
        Ok(Exit::Done)
    }
}

impl Tail {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let mut query = TailQuery {
            aggregate: self.filter.aggregate,
            contract: self.filter.contract,
            destination: self.filter.destination,
            tenant: self.filter.tenant,
            cursor: None,
            last: Some(self.last),
        };

        let mut outage_reported = false;
        while !is_stdout_closed() {
            let path = format!("history/tail?{}", query_string(&query)?);
            let mut pause = POLL_INTERVAL;
            match session.get::<TailPage>(&path).await {
                Ok(page) => {
                    for event in &page.events {
                        session.print(event, render::history_line)?;
                    }
                    if page.more {
                        pause = BUSY_INTERVAL;
                    }
                    query.cursor = Some(page.next_cursor);
                    outage_reported = false;
                }
                // The cursor stays valid, so an outage loses nothing.
                Err(error) if query.cursor.is_some() && is_transient(&error) => {
                    if !outage_reported {
                        outage_reported = true;
                        print_stderr(format_args!("retrying after an error: {error}"));
                    }
                }
                Err(error) => return Err(error.into()),
            }
            session.timer.sleep(pause).await;
        }
        Ok(Exit::Done)
    }
}

/// Whether a read is worth repeating: the server is busy or unavailable, or the outcome is unknown.
pub(crate) fn is_transient(error: &CallError) -> bool {
    let busy = matches!(error, CallError::Refused(problem) if matches!(problem.status, 429 | 503));
    busy || error.is_unknown()
}
