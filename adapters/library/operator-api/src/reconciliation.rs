//! Responses about reconciliation. A *discrepancy* is a missing event, or a record without an
//! event.

use crate::schema::query_parameters;
use crate::timestamp;
use application_core::history::ports::reconciliation as port;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of reconciliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReconciliationStatus {
    /// The sum of the accounts' missing events.
    pub missing: u64,
    /// The sum of the accounts' unexplained records.
    pub unexplained: u64,
    /// One for each destination's publication, and one for each subscription to it.
    pub accounts: Vec<ReconciliationAccount>,
}

/// How far a destination's publication, or one subscription to it, is checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReconciliationAccount {
    /// Absent for a subscription to a topic that this outbox does not publish.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
    /// Absent for the destination's publication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
    /// `DISCREPANCIES`, `NOT_CHECKED`, `CHECKING` while events or the topic are still to be examined, or `CHECKED`.
    pub state: String,
    /// When the newest examined event was appended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_through: Option<String>,
    /// The age of the oldest event that was not examined yet, or 0.
    pub behind_seconds: u64,
    /// Examined events that are still pending, failed, unread or stored. They are examined again.
    pub in_transit: u64,
    /// Events that are missing.
    pub missing: u64,
    /// Records in the topic that have no event.
    pub unexplained: u64,
    /// Discrepancies that an operator has acknowledged.
    pub acknowledged: u64,
    /// When the topic was last verified after a sign of a restore, a failover or a new topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_checked_at: Option<String>,
    /// What could not be checked, and why.
    pub not_checked: Vec<String>,
}

/// Selects discrepancies.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DiscrepancyQuery {
    /// Only this destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[a-z][a-z0-9-]{0,95}$")]
    pub destination: Option<String>,
    /// Only events that this subscription lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[A-Za-z0-9._:-]{1,128}$")]
    pub subscription: Option<String>,
    /// Only this kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^(NOT_PUBLISHED|NOT_IN_TOPIC|NOT_CONSUMED|UNEXPLAINED)$")]
    pub kind: Option<String>,
    /// Only this event.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[A-Za-z0-9._:-]{1,128}$")]
    pub event: Option<String>,
    /// `OPEN`, the default, or `ACKNOWLEDGED`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^(OPEN|ACKNOWLEDGED)$")]
    pub state: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}~[A-Za-z0-9._:~-]{1,400}$")]
    pub cursor: Option<String>,
    /// The maximum number of items. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// A page of discrepancies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscrepancyList {
    /// Unexplained records first, then missing events, oldest first.
    pub discrepancies: Vec<Discrepancy>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A missing event, or a record without an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Discrepancy {
    /// `NOT_PUBLISHED`, `NOT_IN_TOPIC`, `NOT_CONSUMED` or `UNEXPLAINED`.
    pub kind: String,
    /// The event's id.
    pub event_id: String,
    /// The event's destination.
    pub destination: String,
    /// The subscription that lacks the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
    /// The topic of the record, if there is or was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The record's partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<i32>,
    /// The record's offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// When the discrepancy was found.
    pub found_at: String,
    /// When a repair last resent the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resent_at: Option<String>,
}

query_parameters!(DiscrepancyQuery);

impl From<Vec<port::Account>> for ReconciliationStatus {
    fn from(accounts: Vec<port::Account>) -> Self {
        Self {
            missing: accounts.iter().map(|account| account.missing).sum(),
            unexplained: accounts.iter().map(|account| account.unexplained).sum(),
            accounts: accounts.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<port::Account> for ReconciliationAccount {
    fn from(account: port::Account) -> Self {
        let state = if account.missing + account.unexplained > 0 {
            "DISCREPANCIES"
        } else if account.not_checked.is_some() || account.topic_error.is_some() {
            "NOT_CHECKED"
        } else if account.behind.is_some() || account.topic_pending {
            "CHECKING"
        } else {
            "CHECKED"
        };

        let counted = |count: u64, text: &str| (count > 0).then(|| format!("{text}: {count}"));
        let not_checked = [
            account.not_checked.map(|reason| reason.describe().to_owned()),
            account.topic_error.map(|error| format!("the topic: {error}")),
            counted(account.undecidable, "events without usable evidence"),
            counted(account.expired, "events that retention deleted first"),
        ];

        Self {
            destination: account.destination.as_ref().map(ToString::to_string),
            subscription: account.subscription,
            state: state.to_owned(),
            checked_through: account.checked_through.map(timestamp::format),
            behind_seconds: account.behind.unwrap_or_default().as_secs(),
            in_transit: account.in_transit,
            missing: account.missing,
            unexplained: account.unexplained,
            acknowledged: account.acknowledged,
            topic_checked_at: account.topic_checked_at.map(timestamp::format),
            not_checked: not_checked.into_iter().flatten().collect(),
        }
    }
}

impl DiscrepancyList {
    /// A page of at most `limit` items.
    pub fn new(items: Vec<port::Discrepancy>, limit: u32) -> Self {
        let last = items.last().filter(|_| items.len() >= limit as usize);
        let next_cursor = last.map(|item| item.cursor.clone());
        let item = |item: port::Discrepancy| Discrepancy {
            kind: item.kind,
            event_id: item.event_id,
            destination: item.destination,
            subscription: item.subscription,
            topic: item.topic,
            partition: item.partition,
            offset: item.offset,
            found_at: timestamp::format(item.found_at),
            resent_at: item.resent_at.map(timestamp::format),
        };
        Self { discrepancies: items.into_iter().map(item).collect(), next_cursor }
    }
}

impl Discrepancy {
    /// The record's topic, partition and offset, as far as they are known.
    pub fn place(&self) -> Option<String> {
        let topic = self.topic.as_ref()?;
        Some(match self.partition.zip(self.offset) {
            Some((partition, offset)) => {
                format!("topic {topic}, partition {partition}, offset {offset}")
            }
            None => format!("topic {topic}"),
        })
    }
}
