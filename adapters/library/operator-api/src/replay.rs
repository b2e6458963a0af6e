//! Requests and responses for replays.

use crate::bulk::describe_filter;
use crate::bulk_records::Requested;
use crate::timestamp;
use application_core::inbox::ports::{Ignored, ReplaySelection, ReplayStatus};
use domain_core::audit::AuditRow;
use domain_core::bulk::BulkState;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;
use utoipa::ToSchema;

/// The latest replays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replays {
    /// Up to 100, newest first.
    pub replays: Vec<ReplayLine>,
}

/// The progress of a replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplayLine {
    /// The replay's id.
    pub id: String,
    /// The consumer. It is `NAME@GENERATION` if the replay reprocesses events that were already applied.
    pub consumer: String,
    /// The topic being replayed.
    pub topic: String,
    /// `PREVIEWED` until it is started, then `RUNNING`, `PAUSED`, `DONE` or `CANCELLED`.
    pub state: String,
    /// The second operator, who approved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approver: Option<String>,
    /// The number of matching events. Absent until the consumer has counted them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched: Option<u64>,
    /// A hash of the matching events. Two replays of the same events have the same hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// How many of the matching events it is going to deliver. Absent until they are counted, and once it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_deliver: Option<u64>,
    /// How many of them it has delivered, once it is `DONE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered: Option<u64>,
    /// The matching events that it ignores because they were applied before. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored_as_applied: Option<IgnoredEvents>,
    /// The matching events that it ignores because they were erased. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored_as_erased: Option<IgnoredEvents>,
    /// The matching events that it ignores because an operator skipped them. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored_as_skipped: Option<IgnoredEvents>,
    /// The matching events that were held for an operator when they were counted. Absent if there are none, and once it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<IgnoredEvents>,
    /// Likewise, those that were in backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retrying: Option<IgnoredEvents>,
    /// Likewise, those that had to wait behind a held or retrying record of their key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<IgnoredEvents>,
    /// The number of records still to be read. Absent until the replay starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<u64>,
    /// Why the replay is uncounted, stalled or abandoned, or which of its records the topic may have lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// What the replay is waiting for, such as an approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The operator who requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
    /// Who requested it, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<Requested>,
    /// The records that it selects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selection: Option<ReplayFilter>,
    /// Every approval, oldest first. The latest one counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<Requested>,
}

/// The records of a replay. An absent member matches every record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplayFilter {
    /// Written at or after this time.
    pub since: Option<String>,
    /// Written before this time.
    pub until: Option<String>,
    /// In this partition.
    pub partition: Option<i32>,
    /// At or after this offset.
    pub begin: Option<i64>,
    /// Before this offset.
    pub end: Option<i64>,
    /// Of this contract.
    pub contract: Option<String>,
    /// Of this payload version.
    pub payload_version: Option<u64>,
    /// With one of these event ids, unless there are none.
    pub events: Vec<String>,
}

impl ReplayFilter {
    /// Reads the selection in the audit row of a replay's request.
    fn of_request(row: &AuditRow) -> Option<Self> {
        let details: Value = serde_json::from_str(&row.entry.details).ok()?;
        let stored = &details["scope"];
        let selection = ReplaySelection::from_json(stored)?;
        // An optional range of offsets in one partition. 0 and `i64::MAX` stand for open ends.
        let part = selection.part;
        Some(Self {
            since: selection.since.map(timestamp::format),
            until: selection.until.map(timestamp::format),
            partition: part.map(|part| part.partition),
            begin: part.map(|part| part.begin).filter(|begin| *begin > 0),
            end: part.map(|part| part.end).filter(|end| *end < i64::MAX),
            contract: stored["contract"].as_str().map(str::to_owned),
            payload_version: stored["payloadVersion"].as_u64(),
            events: selection.events.iter().map(ToString::to_string).collect(),
        })
    }
}

impl fmt::Display for ReplayFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conditions = describe_filter(&[
            ("written at or after", &self.since),
            ("written before", &self.until),
            ("partition", &self.partition.map(|number| number.to_string())),
            ("from offset", &self.begin.map(|offset| offset.to_string())),
            ("before offset", &self.end.map(|offset| offset.to_string())),
            ("contract", &self.contract),
            ("version", &self.payload_version.map(|version| version.to_string())),
            ("events", &(!self.events.is_empty()).then(|| self.events.join(" "))),
        ]);
        f.write_str(if conditions.is_empty() { "the whole topic" } else { &conditions })
    }
}

/// Events that a replay does not deliver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct IgnoredEvents {
    /// Their number.
    pub count: u64,
    /// The ids of up to 20 of them.
    pub event_ids: Vec<String>,
}

impl ReplayLine {
    /// A replay with its request and its approvals, which are among these audit rows.
    pub fn new(status: ReplayStatus, requests: &[AuditRow], approvals: &[AuditRow]) -> Self {
        let id = status.id.as_str();
        // A replay's id is the idempotency key of its request, which audit rows call `command`.
        let request = requests.iter().find(|row| row.entry.command.as_deref() == Some(id));
        Self {
            requested: request.map(Into::into),
            selection: request.and_then(ReplayFilter::of_request),
            approvals: Requested::approvals(id, approvals),
            ..status.into()
        }
    }

    /// The records that it still has to read. `None` before it starts and once it has ended.
    pub fn remaining(&self) -> Option<u64> {
        let state = BulkState::from_name(&self.state);
        self.left.filter(|_| matches!(state, Some(BulkState::Running | BulkState::Paused)))
    }

    /// One line for each thing that it will do, or has done, with the matching events.
    pub fn outcome(&self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.to_deliver.map(|count| format!("to be delivered: {count}")));
        lines.extend(self.delivered.map(|count| format!("delivered: {count}")));

        // The events that the lines explain. It stays `None` until the replay is done.
        let mut accounted = self.delivered;
        for (cause, ignored) in [
            (
                "ignored as already applied (reprocessing applies them again)",
                &self.ignored_as_applied,
            ),
            ("ignored as skipped by an operator", &self.ignored_as_skipped),
            ("ignored as erased", &self.ignored_as_erased),
            ("held until an operator retries or skips them", &self.held),
            ("already being retried", &self.retrying),
            ("blocked behind a held or retrying record of their key", &self.blocked),
        ] {
            if let Some(IgnoredEvents { count, event_ids }) = ignored {
                // A record that cannot be decoded may have any characters in its id.
                let ids = event_ids.join(", ").escape_debug().to_string();
                let more = if *count > event_ids.len() as u64 { ", …" } else { "" };
                lines.push(format!("{cause}: {count} ({ids}{more})"));
                accounted = accounted.map(|accounted| accounted + count);
            }
        }

        let rest = self.matched.zip(accounted).map(|(all, known)| all.saturating_sub(known));
        lines.extend(
            rest.filter(|rest| *rest > 0)
                .map(|rest| format!("dead-lettered or no longer in the topic: {rest}")),
        );
        lines
    }

    /// Whether it applies events again. Only such a replay has its own effect generation.
    pub fn reprocesses(&self) -> bool {
        self.consumer.contains('@')
    }
}

impl From<ReplayStatus> for ReplayLine {
    fn from(status: ReplayStatus) -> Self {
        let waits_for = status.waits_for();
        let (matched, sha256) = status.counted.unzip();

        let is_done = status.state == BulkState::Done;
        // The matching events by what becomes of them: delivered, undelivered or ignored.
        let fates = status.fates.as_ref();
        let preview = fates.filter(|_| !is_done && status.state != BulkState::Cancelled);
        let ignored = |ignored: &Ignored| {
            (ignored.count > 0)
                .then(|| IgnoredEvents { count: ignored.count, event_ids: ignored.ids.clone() })
        };

        Self {
            to_deliver: preview.map(|fates| fates.undelivered),
            delivered: fates.filter(|_| is_done).map(|fates| fates.delivered),
            ignored_as_applied: fates.and_then(|fates| ignored(&fates.applied)),
            ignored_as_erased: fates.and_then(|fates| ignored(&fates.erased)),
            ignored_as_skipped: fates.and_then(|fates| ignored(&fates.skipped)),
            held: preview.and_then(|fates| ignored(&fates.held)),
            retrying: preview.and_then(|fates| ignored(&fates.retrying)),
            blocked: preview.and_then(|fates| ignored(&fates.blocked)),
            id: status.id.to_string(),
            consumer: status.consumer.to_string(),
            topic: status.topic,
            state: status.state.to_string(),
            approver: status.approver,
            matched,
            sha256: sha256.map(|sha256| sha256.to_hex()),
            left: status.left,
            problem: status.problem,
            waits_for,
            requested_by: Some(status.asked_by),
            requested: None,
            selection: None,
            approvals: Vec::new(),
        }
    }
}
