//! The state and lag of the subscriptions that Countersign runs or monitors. A *receipt* is the
//! inbox's row for an applied event.

use crate::attempts::RetryLine;
use crate::dead_letters::DeadLetterCount;
use crate::timestamp;
use application_core::health::{MissingWorker, SubscriptionHealth};
use application_core::operator::ports::{LatestReceipt, SubscriptionStatus};
use domain_core::instant::DatabaseInstant;
use domain_core::severity::code;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Every subscription that has run against this database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionList {
    /// Ordered by name.
    pub subscriptions: Vec<SubscriptionLine>,
    /// The first 1,000 consumers that only call `countersign.receive`, ordered by name.
    #[serde(default)]
    pub receive_only: Vec<ReceiveOnlyLine>,
}

/// A consumer that reads its topic itself, and only calls `countersign.receive`. Its lag, its failures and whether it is
/// running are not monitored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceiveOnlyLine {
    /// Its name.
    pub name: String,
    /// The time of its latest receipt.
    pub last_receipt_at: String,
    /// The event id of that receipt.
    pub last_event_id: String,
}

impl From<LatestReceipt> for ReceiveOnlyLine {
    fn from(receipt: LatestReceipt) -> Self {
        Self {
            name: receipt.consumer,
            last_receipt_at: timestamp::format(DatabaseInstant::from_epoch_micros(
                receipt.received_micros,
            )),
            last_event_id: receipt.event_id,
        }
    }
}

/// A subscription of `serve`, or a Rust consumer, as its processes last reported it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionLine {
    /// Its name.
    pub name: String,
    /// Its topic.
    pub topic: String,
    /// Whether it delivers to workers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workers: bool,
    /// Its Kafka group.
    pub group: String,
    /// The cluster that its offsets belong to.
    pub cluster_id: Option<String>,
    /// The topic incarnation that its offsets belong to.
    pub topic_id: Option<String>,
    /// `ACTIVE`, `STALLED`, `PAUSE_PENDING`, `PAUSED`, `INACTIVE`, `LOG_TRUNCATED` or `CLUSTER_CHANGED`.
    pub state: String,
    /// Why it is stalled or stopped.
    pub reason: Option<String>,
    /// The sum of `unread` and `stored`.
    pub lag: u64,
    /// Offsets that the group has not committed.
    pub unread: u64,
    /// Records in the database: held, in backoff, or behind such a record.
    pub stored: u64,
    /// Stored records that wait for an operator.
    pub held: u64,
    /// Stored records in backoff.
    pub retrying: u64,
    /// The oldest three of them.
    pub oldest_retries: Vec<RetryLine>,
    /// The age of the oldest of them. Only the deployment's status has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_retry_seconds: Option<u64>,
    /// The time since the first failure of any record that is held or in backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_failure_seconds: Option<u64>,
    /// How long an operator has paused it, whatever its state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_seconds: Option<u64>,
    /// Whether it has the problem `DELIVERY_RETRIED` or `SUBSCRIPTION_FAILING`.
    #[serde(default)]
    pub failing: bool,
    /// Its contracts that have no running worker, whatever its state. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_workers: Vec<MissingWorkerLine>,
    /// The records that it has sent to its dead-letter topic. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<DeadLetterCount>,
    /// Records that it read and filtered out, because it does not subscribe to their contract or type. The deployment's
    /// status does not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filtered: Option<u64>,
    /// The time of the latest report.
    pub reported_at: Option<String>,
    /// What may have been lost when the topic was last replaced.
    pub possible_loss: Option<String>,
}

/// A contract for which no running worker has a handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MissingWorkerLine {
    /// The contract, or `*` for all.
    pub contract: String,
    /// When it last had a worker or, if it never had one, when the subscription began to need one.
    pub since: String,
}

impl From<&MissingWorker> for MissingWorkerLine {
    fn from(missing: &MissingWorker) -> Self {
        Self {
            contract: missing.contract.clone(),
            since: timestamp::format(DatabaseInstant::from_epoch_micros(missing.since_micros)),
        }
    }
}

impl SubscriptionLine {
    /// What is wrong with a subscription that is `ACTIVE`: `NO_WORKER`, `FAILING` or nothing.
    pub fn warning(&self) -> Option<&'static str> {
        if self.state == "ACTIVE" && !self.missing_workers.is_empty() {
            return Some("NO_WORKER");
        }
        self.failing.then_some("FAILING")
    }

    /// Adds its pause, failures, missing workers and dead letters from its entry in `all`.
    pub fn add_health(&mut self, all: &[SubscriptionHealth]) {
        if let Some(own) = all.iter().find(|subscription| subscription.name == self.name) {
            self.oldest_failure_seconds = own.oldest_failure_seconds;
            self.paused_seconds = own.paused_seconds;
            self.missing_workers = own.missing_workers.iter().map(Into::into).collect();
            self.dead_letters = own.dead_letters.as_ref().map(Into::into);

            let mut codes = own.findings().into_iter().map(|finding| finding.code);
            self.failing = self.state == "ACTIVE"
                && codes.any(|code| {
                    matches!(code, code::DELIVERY_RETRIED | code::SUBSCRIPTION_FAILING)
                });
        }
    }
}

impl From<SubscriptionStatus> for SubscriptionLine {
    fn from(status: SubscriptionStatus) -> Self {
        Self {
            name: status.consumer,
            topic: status.topic,
            workers: status.has_workers,
            group: status.group,
            cluster_id: status.identity.cluster_id,
            topic_id: status.identity.topic_id,
            state: status.state,
            reason: status.reason,
            lag: status.unread + status.stored,
            unread: status.unread,
            stored: status.stored,
            held: status.held,
            retrying: status.retrying,
            oldest_retries: status.oldest_retries.into_iter().map(Into::into).collect(),
            oldest_retry_seconds: None,
            oldest_failure_seconds: None,
            paused_seconds: None,
            failing: false,
            missing_workers: Vec::new(),
            dead_letters: None,
            filtered: None,
            reported_at: status.reported_at.map(timestamp::format),
            possible_loss: status.loss,
        }
    }
}

impl From<Vec<SubscriptionStatus>> for SubscriptionList {
    fn from(statuses: Vec<SubscriptionStatus>) -> Self {
        Self {
            subscriptions: statuses.into_iter().map(Into::into).collect(),
            receive_only: Vec::new(),
        }
    }
}
