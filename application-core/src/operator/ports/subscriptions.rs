//! Operator views and actions for subscriptions.
//!
//! Invariant: an action is an idempotent command, committed together with its audit row.

use super::records::{RecordPage, RecordSearch, VersionedRetry};
use super::{ActionContext, ActionOutcome, HeldRecord, Hold, OperatorAction, Refusal};
use crate::inbox::ports::StallKind;
use crate::inbox::ports::{ContractFilter, ReplayRequest};
use crate::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::command::Command;
use domain_core::delivery::Disposition;
use domain_core::identity::{CommandId, CommandName, ConsumerId, ContractId, TenantScope};
use domain_core::inbox::{Resume, TroubleClass};
use domain_core::instant::DatabaseInstant;
use domain_core::topic::TopicIdentity;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A subscription's last 60 minutes, oldest first.
pub type DeliveryHistory = [DeliveryCounts; 60];

/// The deliveries of one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeliveryCounts {
    /// Applied events.
    pub applied: u64,
    /// Failed attempts.
    pub failed: u64,
}

/// An operator action on subscriptions whose request has a structured filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscriptionAction {
    /// Previews a decision about many held records.
    /// [`OperatorAction::Bulk`] approves and applies it.
    Select(HoldSelection),
    /// Like [`OperatorAction::Replay`], for one contract.
    Replay(ReplayRequest, ContractFilter),
}

/// One decision about all held records that match. An absent filter matches every record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldSelection {
    /// The decision.
    pub how: Resume,
    /// The subscription.
    pub consumer: Option<ConsumerId>,
    /// The topic.
    pub topic: Option<String>,
    /// The failure class.
    pub class: Option<TroubleClass>,
    /// The record's contract header.
    pub contract: Option<ContractId>,
    /// The tenant.
    pub tenant: Option<TenantScope>,
    /// Stored before this time.
    pub before: Option<DatabaseInstant>,
    /// Pause after this many records; 0 for no pause.
    pub canary: u32,
    /// Maximum records per second; 0 for no limit.
    pub rate: u32,
}

/// A subscription as its members last reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionStatus {
    /// The consumer's name.
    pub consumer: String,
    /// The topic.
    pub topic: String,
    /// The Kafka group.
    pub group: String,
    /// Identifies the topic that its offsets belong to. A recreated topic has another identity.
    pub identity: TopicIdentity,
    /// `ACTIVE`, `STALLED`, `PAUSE_PENDING`, `PAUSED`, `INACTIVE`, `LOG_TRUNCATED` or
    /// `CLUSTER_CHANGED`.
    pub state: String,
    /// Whether it delivers to workers.
    pub has_workers: bool,
    /// Whether an operator has paused it, whatever its state.
    pub is_paused: bool,
    /// Why it is stalled or stopped.
    pub reason: Option<String>,
    /// The kinds of stall that `reason` describes, if it comes from its members' reports.
    pub stalls: Vec<StallKind>,
    /// The topic's partitions, as far as its members have reported them.
    pub partitions: u64,
    /// Offsets in the topic that the group has not committed.
    pub unread: u64,
    /// Records stored in the database, including held ones.
    pub stored: u64,
    /// Records that wait for an operator.
    pub held: u64,
    /// Records in backoff.
    pub retrying: u64,
    /// The oldest three of them.
    pub oldest_retries: Vec<PendingRetry>,
    /// The time of the latest report.
    pub reported_at: Option<DatabaseInstant>,
    /// The records that may have been lost when the topic was last replaced.
    pub loss: Option<String>,
}

/// A stored record that will be retried automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRetry {
    /// The record.
    pub record: HeldRecord,
    /// Its event id header.
    pub event_id: Option<String>,
    /// Failed attempts so far.
    pub attempts: u32,
    /// The time of the next attempt.
    pub retry_at: DatabaseInstant,
}

/// Why a stored record is retrying. It has nothing from the payload or from a response body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryDetails {
    /// The aggregate's type, a space and its id, if the record names one.
    pub aggregate: Option<String>,
    /// Its tenant; `None` if the record is no longer stored.
    pub tenant: Option<String>,
    /// Its contract, followed by `.vN` if the version is known.
    pub contract: Option<String>,
    /// Whether this database's outbox has the event.
    pub in_outbox: bool,
    /// The failed attempts, oldest first, as objects with `at`, `status` and `reason`.
    pub failures: Vec<Value>,
}

/// The latest receipt of a consumer that only calls `countersign.receive`.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct LatestReceipt {
    /// The consumer's name.
    pub consumer: String,
    /// The event's id.
    pub event_id: String,
    /// When it was received, since the Unix epoch.
    pub received_micros: i64,
}

/// The operators' side of subscriptions.
/// Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait SubscriptionAdmin: Send + Sync {
    /// Performs an action once per id. Repeating it returns the saved outcome.
    async fn execute(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &SubscriptionAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError>;

    /// Every subscription that has run against this database, by name.
    async fn statuses(&self) -> Result<Vec<SubscriptionStatus>, StoreError>;

    /// How many records each subscription has filtered out, by its name and topic.
    async fn filtered_counts(&self) -> Result<BTreeMap<(String, String), u64>, StoreError>;

    /// The deliveries of each subscription that has reported any in the last hour, by its name.
    async fn delivery_history(&self) -> Result<BTreeMap<String, DeliveryHistory>, StoreError>;

    /// Up to 1,000 consumers that have receipts but no subscription, by name.
    async fn receive_only_consumers(&self) -> Result<Vec<LatestReceipt>, StoreError>;

    /// Up to `limit` records in backoff, oldest first.
    async fn pending_retries(&self, limit: u32) -> Result<Vec<PendingRetry>, StoreError>;

    /// A page of held records.
    async fn search_held(&self, search: &RecordSearch) -> Result<RecordPage<Hold>, StoreError>;

    /// A page of records in backoff.
    async fn search_retrying(
        &self,
        search: &RecordSearch,
    ) -> Result<RecordPage<VersionedRetry>, StoreError>;

    /// The details of each record, in order. They are empty for a record that is not stored.
    async fn retry_details(&self, records: &[HeldRecord]) -> Result<Vec<RetryDetails>, StoreError>;

    /// The [filters](HoldSelection::filter) of those bulk decisions that are about held records, by
    /// id.
    async fn hold_filters(&self, bulks: &[&str]) -> Result<BTreeMap<String, Value>, StoreError>;

    /// Audits the access and returns a stored record's failed attempts, as objects with `at`,
    /// `status`, `reason` and `excerpt`. Returns `None`, and audits nothing, if the record is not
    /// stored.
    async fn failed_attempts(
        &self,
        record: &HeldRecord,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<Value>>, StoreError>;
}

impl HoldSelection {
    /// The outbox disposition with the same permissions and approval rule.
    pub fn disposition(&self) -> Disposition {
        match self.how {
            Resume::Retry => Disposition::Requeue,
            Resume::Skip => Disposition::Skip,
        }
    }

    /// The filters as stored and audited. `before` is in microseconds since 1970.
    pub fn filter(&self) -> Value {
        json!({
            "subscription": self.consumer.as_ref().map(|one| one.as_str()),
            "topic": self.topic,
            "failure": self.class.map(TroubleClass::as_str),
            "contract": self.contract.as_ref().map(|one| one.as_str()),
            "tenant": self.tenant.as_ref().map(|one| one.as_str()),
            "before": self.before.map(DatabaseInstant::epoch_micros),
        })
    }
}

impl SubscriptionAction {
    /// The name in the audit log.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Select(_) => "select_held_records",
            Self::Replay(..) => "replay",
        }
    }

    /// The subject in the audit log.
    pub fn subject<'a>(&'a self, id: &'a CommandId) -> &'a str {
        match self {
            Self::Replay(ReplayRequest { consumer, .. }, _) => consumer.as_str(),
            Self::Select(_) => id.as_str(),
        }
    }

    /// The arguments besides the subject.
    pub fn arguments(&self) -> Value {
        match self {
            Self::Select(selection) => json!({
                "disposition": selection.disposition().as_str(),
                "canary": selection.canary,
                "rate": selection.rate,
                "records": selection.filter(),
            }),
            Self::Replay(request, filter) => {
                // In the stored JSON, `scope` is the selection of records to replay.
                let mut arguments = OperatorAction::Replay(request.clone()).facts();
                arguments["scope"]["contract"] = filter.contract.as_str().into();
                arguments["scope"]["payloadVersion"] = filter.version.into();
                arguments
            }
        }
    }

    /// The request as it is stored under its idempotency key, to detect duplicates.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(self.name()).expect("a valid literal");
        context.command(id, name, self.subject(id), &self.arguments())
    }
}
