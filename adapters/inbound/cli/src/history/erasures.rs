//! `countersign events erase` and `countersign erasures`: erases an aggregate or a tenant, with two
//! operators.
//!
//! An erasure first counts what it would delete. It is then approved and applied, and deletes in
//! batches.

use crate::operator::action::{Justification, after_acceptance, review, with_retry_hint};
use crate::operator::session::{Session, segment};
use crate::operator::suggestion;
use crate::{Exit, print_stderr};
use clap::{ArgGroup, Args, Subcommand};
use domain_core::erasure::ErasureStep;
use domain_core::identity::CommandId;
use library_operator_api::erasure::{
    EraseRequest, Erasure, ErasureCounts, ErasureList, ErasureOffset, ErasureStepRequest,
};
use library_operator_api::verification::PageQuery;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two batches, each of which locks every lane (a partition's part of the
/// outbox).
const BATCH_PAUSE: Duration = application_core::jobs::BULK_STEP_PAUSE;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("subject").required(true).multiple(true)))]
pub struct Erase {
    /// The aggregate's ID, or its type and ID as one argument; it matches every type and tenant
    /// unless you name one
    #[arg(long, value_name = "ID", group = "subject")]
    aggregate: Option<String>,
    /// Only the aggregate of this type
    #[arg(long, value_name = "TYPE", requires = "aggregate")]
    aggregate_type: Option<String>,
    /// The whole tenant; with --aggregate, only that tenant's aggregate
    #[arg(long, value_name = "ID", group = "subject")]
    tenant: Option<String>,
    #[command(flatten)]
    why: Justification,
}

#[derive(Debug, Subcommand)]
pub enum Erasures {
    /// List the latest 100 erasures, newest first
    List {
        /// Only erasures of the aggregate with this ID
        #[arg(long, value_name = "ID")]
        aggregate: Option<String>,
    },
    /// Show an erasure's preview or result
    Show {
        /// Erasure ID
        id: String,
    },
    /// Approve an erasure that another operator requested
    Approve(Step),
    /// Delete the data of an erasure that another operator approved, and wait until it is done.
    /// Cannot be undone
    Apply {
        #[command(flatten)]
        step: Step,
        /// Also erase events that are pending or that a subscription has not finished; they are
        /// never delivered
        #[arg(long)]
        discard_undelivered: bool,
    },
    /// Cancel an erasure that has not been applied
    Cancel(Step),
    /// Wait for an erasure that is counting or running; without --server, also do its work
    Follow {
        /// Erasure ID
        id: String,
    },
    /// List the topic records that an erasure could not delete
    Offsets {
        /// Erasure ID
        id: String,
        /// Maximum number of records to list [default: all]
        #[arg(long, value_name = "COUNT")]
        limit: Option<usize>,
    },
}

#[derive(Debug, Args)]
pub struct Step {
    /// Erasure ID
    id: String,
    #[command(flatten)]
    why: Justification,
}

/// Whether a request allows the erasure of events that have not been delivered.
#[derive(PartialEq, Eq)]
enum Undelivered {
    Keep,
    Discard,
}

impl Erase {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        // The request's idempotency key becomes the erasure's ID.
        let id = self.why.key();
        let request = EraseRequest {
            aggregate: self.aggregate,
            aggregate_type: self.aggregate_type,
            tenant: self.tenant,
            ..self.why.request()
        };
        with_retry_hint(session.post("erasures", &id, &request).await, None, &id)?;
        Ok(after_acceptance(follow(session, &id).await, "erasures follow", &id))
    }
}

impl Erasures {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::List { aggregate } => {
                let query = aggregate.map(|id| format!("?aggregate={}", segment(&id)));
                let list: ErasureList =
                    session.get(&format!("erasures{}", query.unwrap_or_default())).await?;
                for erasure in &list.erasures {
                    session.print(erasure, headline)?;
                }
                Ok(Exit::Done)
            }
            Self::Show { id } => session.show(&path(&id), details).await,
            Self::Approve(step) => step.run(session, ErasureStep::Approve, Undelivered::Keep).await,
            Self::Apply { step, discard_undelivered } => {
                let undelivered =
                    if discard_undelivered { Undelivered::Discard } else { Undelivered::Keep };
                step.run(session, ErasureStep::Apply, undelivered).await
            }
            Self::Cancel(step) => step.run(session, ErasureStep::Cancel, Undelivered::Keep).await,
            Self::Follow { id } => follow(session, &id).await,
            Self::Offsets { id, limit } => {
                let path = path(&id) + "/offsets";
                let limit = limit.unwrap_or(usize::MAX);
                session.list(&path, "offsets", &PageQuery::default(), limit, record_line).await
            }
        }
    }
}

impl Step {
    /// Shows the erasure for confirmation unless it is being cancelled, requests the step, and
    /// waits for the result.
    async fn run(
        self,
        session: &Session,
        step: ErasureStep,
        undelivered: Undelivered,
    ) -> anyhow::Result<Exit> {
        if step != ErasureStep::Cancel
            && let Ok(erasure) = session.get::<Erasure>(&path(&self.id)).await
            && !review(session, &details(&erasure))?
        {
            return Ok(Exit::Rejected);
        }

        let path = path(&self.id) + "/steps";
        let key = self.why.key();
        let request = ErasureStepRequest {
            step: step.to_string(),
            discard_undelivered: undelivered == Undelivered::Discard,
            ..self.why.request()
        };
        with_retry_hint(session.post(&path, &key, &request).await, None, &key)?;
        Ok(after_acceptance(follow(session, &self.id).await, "erasures follow", &self.id))
    }
}

fn path(id: &str) -> String {
    format!("erasures/{}", segment(id))
}

/// Waits until the erasure needs an operator or has ended, and prints it. The exit code reports a
/// partial result if events stay because they are under a legal hold.
async fn follow(session: &Session, id: &str) -> anyhow::Result<Exit> {
    let mut reported_cause = None;
    loop {
        let erasure: Erasure = session.get(&path(id)).await?;
        if !matches!(erasure.state.as_str(), "COUNTING" | "RUNNING") {
            session.print(&erasure, details)?;
            return Ok(match erasure.erased.legal_holds {
                0 => Exit::Done,
                _ => Exit::PartlyApplied,
            });
        }

        if let Some(cause) =
            erasure.waiting_for.filter(|cause| Some(cause) != reported_cause.as_ref())
        {
            print_stderr(format_args!("the erasure is waiting for {cause}"));
            reported_cause = Some(cause);
        }

        // Without a server, this process does the erasure's work itself.
        let has_more_work = match &session.erasures {
            Some(store) => store.advance(Some(&CommandId::parse(id)?)).await?,
            None => false,
        };
        session.timer.sleep(if has_more_work { BATCH_PAUSE } else { POLL_INTERVAL }).await;
    }
}

/// One line with the erasure's ID, state, subject and ticket.
fn headline(erasure: &Erasure) -> String {
    // Once the erasure has ended, only the hash of the aggregate's ID is known.
    let hash = erasure.aggregate_sha256.as_ref().map(|hash| format!("sha256:{hash:.12}"));
    let aggregate = erasure.aggregate.clone().or(hash);
    let subject =
        [("aggregate", &aggregate), ("type", &erasure.aggregate_type), ("tenant", &erasure.tenant)];
    let subject: Vec<_> = subject
        .map(|(label, value)| value.as_ref().map(|value| format!("{label} {value}")))
        .into_iter()
        .flatten()
        .collect();
    let Erasure { erasure_id, state, reference, .. } = erasure;
    format!("{erasure_id}  {state}  {}  ({reference})", subject.join(", "))
}

/// The headline, followed by the operators, the counts and the next command.
fn details(erasure: &Erasure) -> String {
    let id = &erasure.erasure_id;
    let state = erasure.state.as_str();
    let mut lines = vec![headline(erasure)];
    lines.extend(erasure.warning.iter().map(|warning| format!("! WARNING: {warning}")));
    lines.push(format!("  requested by {} at {}", erasure.requested_by, erasure.requested_at));
    for (label, value) in [
        ("reason:", &erasure.reason),
        ("approved by", &erasure.approved_by),
        ("applied by", &erasure.applied_by),
        ("finished at", &erasure.finished_at),
        ("waiting for", &erasure.waiting_for),
    ] {
        lines.extend(value.iter().map(|value| format!("  {label} {value}")));
    }

    if matches!(state, "RUNNING" | "DONE") {
        lines.push(format!("  erased {}", counts(&erasure.erased)));
    } else {
        lines.push(format!("  would erase {}", counts(&erasure.preview)));
        lines.extend(erasure.matches.iter().map(|matched| {
            format!(
                "{:>10}  events of type {}, tenant {}",
                matched.events, matched.aggregate_type, matched.tenant
            )
        }));
    }

    // The places where the data may remain.
    lines.extend(erasure.remaining.iter().map(|note| format!("! {note}")));
    lines.extend(match state {
        "PREVIEWED" => Some(format!(
            "Nothing was deleted. A second operator must approve: \
             {}",
            suggestion::action_on("erasures approve", id)
        )),
        "APPROVED" => Some(format!(
            "To delete, an operator other than the approver runs: \
             {}",
            suggestion::action_on("erasures apply", id)
        )),
        "DONE" if erasure.offsets > 0 => Some(format!(
            "To list the records in Kafka: {}",
            suggestion::read_of("erasures offsets", id)
        )),
        _ => None,
    });
    lines.join("\n")
}

fn counts(counts: &ErasureCounts) -> String {
    let ErasureCounts { events, undelivered, held_records, .. } = counts;
    let mut text =
        format!("{events} events ({undelivered} undelivered), {held_records} held records");
    if counts.source_rows > 0 {
        text += &format!(", {} rows of adopted or imported tables", counts.source_rows);
    }
    if counts.legal_holds > 0 {
        text += &format!("; {} events stay under a legal hold", counts.legal_holds);
    }
    text
}

/// One line for a topic record that the erasure could not delete.
fn record_line(record: &ErasureOffset) -> String {
    let known = |number: Option<i64>| {
        number.map_or_else(|| "unknown".to_owned(), |number| number.to_string())
    };
    // In another producer's record, the id header may have any characters.
    let event_id = record.event_id.as_deref().unwrap_or_default().escape_debug();
    let partition = known(record.partition.map(i64::from));
    let offset = known(record.offset);
    format!("{}  partition {partition}  offset {offset}  {event_id}", record.topic)
}
