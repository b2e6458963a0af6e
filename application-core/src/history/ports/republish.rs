//! Republishing: a bulk action that sends delivered events again, with the same ids and bytes.
//!
//! An event's *requeue horizon* is the time for which it may be resent without an approval. The
//! *publication authority* is the system that publishes the outbox, for a period called an *epoch*.
//!
//! Invariant: an ordering key is resent from its first selected event through its latest. A key
//! that was started is finished even if the republish is paused or cancelled, so an old event is
//! never a key's last record.

use crate::operator::ports::rows::{self, Decoded, Row};
use crate::operator::ports::{
    ActionContext, ActionOutcome, BulkStatus, Filter, InvalidData, Refusal,
};
use crate::store::StoreError;
use domain_core::command::Command;
use domain_core::identity::{CommandId, CommandName};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Selects delivered events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepublishFilter {
    /// The destinations, tenants and aggregate. Its other members are ignored.
    pub events: Filter,
    /// Appended at or after this time.
    pub since: Option<DatabaseInstant>,
    /// Appended before this time.
    pub until: Option<DatabaseInstant>,
    /// Listed in this verification report.
    pub report: Option<CommandId>,
}

/// The events and settings of a republish.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepublishSelection {
    /// Which events.
    pub filter: RepublishFilter,
    /// Pause after this many events, at the end of an ordering key; 0 for no pause.
    pub canary: u32,
    /// Maximum events per second; 0 for no limit.
    pub rate: u32,
    /// Whether a subscription may get an event after it has applied a later one of its key.
    pub allows_reordering: bool,
}

/// The progress of a republish. All fields are from one snapshot, so the totals are final once it
/// has stopped and has no open keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepublishStatus {
    /// Its state and totals as a bulk action, without `refusals`.
    pub bulk: BulkStatus,
    /// The filter.
    pub filter: RepublishFilter,
    /// Events that matched the filter, without the later events of their keys.
    pub selected: u64,
    /// Events that were past their requeue horizon at preview time.
    pub past_horizon: u64,
    /// Whether an event is past its requeue horizon now.
    pub needs_approval: bool,
    /// Keys that were started and are not finished. Their live events wait.
    pub open_keys: u64,
    /// By subscription, the keys whose events arrive out of order; `None` if the preview had no
    /// time to check them all.
    pub out_of_order: BTreeMap<String, Option<u64>>,
    /// Why it cannot make progress.
    pub blocked_by: Option<RepublishRefusal>,
}

/// Why a republish was rejected. Nothing was changed, and its id can be used again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RepublishRefusal {
    /// No delivered event matches.
    #[error(
        "no delivered event matches the filter; pending, failed, skipped, compensated and deleted events are never republished"
    )]
    NoEvents,
    /// The preview did not finish within the store's deadline.
    #[error(
        "the preview timed out; it reads every event since the first match, so split the filter by destination, aggregate or time, or retry when the database is less busy"
    )]
    TimedOut,
    /// These subscriptions would apply an old event last, each for this many ordering keys.
    #[error(
        "old state could overwrite new at {}, which lacks a selected event but has applied a later one; narrow the filter, or add `--out-of-order` if the subscription accepts late events",
        with_counts(.0)
    )]
    Reorders(Vec<(String, i64)>),
    /// The report does not exist or is unfinished.
    #[error("no finished verification report has this id; check the id, or verify the topic again")]
    NoReport,
    /// Another system publishes the outbox.
    #[error(
        "only the relay can republish events; switch the publication authority to POLLING_V2 first"
    )]
    NotPolling,
    /// The events of another epoch would be missing from the selection.
    #[error(
        "the publication authority has changed since the preview; cancel this republish and create a new one"
    )]
    EpochChanged,
    /// A reason that applies to every action.
    #[error(transparent)]
    Action(#[from] Refusal),
}

fn with_counts(subscriptions: &[(String, i64)]) -> String {
    let named = |(name, keys): &(String, i64)| format!("{name} (aggregates affected: {keys})");
    Vec::from_iter(subscriptions.iter().map(named)).join(" and ")
}

/// Creates and describes republishes.
/// [`OperatorAction::Bulk`](crate::operator::ports::OperatorAction::Bulk) approves and starts them,
/// and [`OperatorStore::advance`](crate::operator::ports::OperatorStore::advance) runs them. Each
/// method MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait Republisher: Send + Sync {
    /// Stores the selection as the bulk action `id`, once. Repeating it returns the saved preview.
    async fn preview(
        &self,
        id: &CommandId,
        context: &ActionContext,
        selection: &RepublishSelection,
    ) -> Result<Result<ActionOutcome, RepublishRefusal>, StoreError>;

    /// The details of those bulk actions that are republishes, by id.
    async fn statuses(
        &self,
        bulks: &[&str],
    ) -> Result<BTreeMap<String, RepublishStatus>, StoreError>;
}

impl RepublishFilter {
    /// The filter as stored and audited. `Filter::from_facts` can read it too.
    /// Times are microseconds since 1970.
    pub fn facts(&self) -> Value {
        let mut facts = self.events.facts();
        facts["republish"] = json!({
            "since": self.since.map(DatabaseInstant::epoch_micros),
            "until": self.until.map(DatabaseInstant::epoch_micros),
            "report": self.report.as_ref().map(|id| id.as_str()),
        });
        facts
    }

    /// The inverse of [`facts`](Self::facts).
    pub(crate) fn from_facts(text: &str) -> Option<Self> {
        let facts: Value = serde_json::from_str(text).ok()?;
        let facts = facts.get("republish")?;
        let time = |name: &str| facts[name].as_i64().map(DatabaseInstant::from_epoch_micros);
        Some(Self {
            events: Filter::from_facts(text)?,
            since: time("since"),
            until: time("until"),
            report: facts["report"].as_str().map(str::parse).transpose().ok()?,
        })
    }
}

impl RepublishSelection {
    /// The name of the preview in the audit log.
    pub const ACTION: &str = "select_republish";

    /// The arguments, as audited.
    pub fn arguments(&self) -> Value {
        let mut arguments =
            json!({ "events": self.filter.facts(), "canary": self.canary, "rate": self.rate });
        if self.allows_reordering {
            arguments["outOfOrder"] = true.into();
        }
        arguments
    }

    /// The request as it is stored under its idempotency key, to detect duplicates.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(Self::ACTION).expect("a valid literal");
        context.command(id, name, id.as_str(), &self.arguments())
    }
}

impl RepublishStatus {
    /// Decodes the columns of a bulk action, and `selected`, `past_horizon`, `needs_approval`,
    /// `open_keys`, `out_of_order` and `blocked`.
    ///
    /// # Errors
    /// A column is missing or invalid.
    pub fn from_row<'r>(row: impl Row<'r>) -> Decoded<Self> {
        let invalid = || InvalidData("a republish has an invalid filter".to_owned());
        let blocked: bool = row.get("blocked")?;

        Ok(Self {
            bulk: rows::bulk_status(row, [])?,
            filter: RepublishFilter::from_facts(row.text("filter")?).ok_or_else(invalid)?,
            selected: row.count("selected")?,
            past_horizon: row.count("past_horizon")?,
            needs_approval: row.get("needs_approval")?,
            open_keys: row.count("open_keys")?,
            out_of_order: serde_json::from_str(row.text("out_of_order")?).map_err(|_| invalid())?,
            blocked_by: blocked.then_some(RepublishRefusal::EpochChanged),
        })
    }
}
