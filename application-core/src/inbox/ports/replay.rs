//! Replay requests and their progress. In a replay, a consumer reads part of a topic again.
//!
//! Invariant: a replay's offset ranges are fixed and its events counted before it runs. Applied
//! events are skipped as duplicates, unless the replay reprocesses them under a new *effect
//! generation*, which is a separate deduplication namespace.

use super::handler::Consumer;
use super::record::Record;
use domain_core::bulk::BulkState;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, ConsumerId, EventId};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};

/// An operator's request for a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayRequest {
    /// The consumer that runs the replay.
    pub consumer: ConsumerId,
    /// The consumer's topic or its dead-letter topic.
    pub topic: String,
    /// The records to replay.
    pub selection: ReplaySelection,
    /// Whether to reprocess events that were already applied, instead of skipping them as
    /// duplicates.
    pub reprocess: bool,
    /// The limit in records per second for each consumer process; 0 for no limit.
    pub rate: u32,
}

/// Selects the records of a replay. A record must meet every condition that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplaySelection {
    /// The earliest record timestamp, inclusive.
    pub since: Option<DatabaseInstant>,
    /// The latest record timestamp, exclusive.
    pub until: Option<DatabaseInstant>,
    /// One partition and a range of its offsets.
    pub part: Option<OffsetRange>,
    /// Event ids; empty for all events.
    pub events: Vec<EventId>,
}

/// A range of offsets in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRange {
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub begin: i64,
    /// The offset after the last.
    pub end: i64,
}

/// A replay, as the consumer that counts or runs it needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replay {
    /// The id of the command that requested the replay.
    pub id: CommandId,
    /// The consumer and effect generation under which events are applied.
    pub consumer: Consumer,
    /// The topic to read.
    pub topic: String,
    /// The records to replay.
    pub selection: ReplaySelection,
    /// The limit in records per second; 0 for no limit.
    pub rate: u32,
    /// The offset ranges that contain the selected events; `None` until they are counted.
    pub parts: Option<Vec<OffsetRange>>,
    /// Whether it has read all its records, and none of them is stored any more.
    pub is_finished: bool,
}

/// An event that a replay selects.
#[derive(Debug, Clone)]
pub struct Selected {
    /// Its record, with only the start of the value.
    pub record: Record,
    /// Its tenant, or `system`.
    pub tenant: String,
    /// Its id. A record that cannot be decoded may have none.
    pub id: Option<String>,
}

/// What has become of a replay's event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It was erased, so the replay ignores it.
    Erased,
    /// It was applied before the replay started, so the replay ignores it.
    Applied,
    /// An operator has skipped it, so the replay ignores it.
    Skipped,
    /// It is stored until an operator retries or skips it.
    Held,
    /// It is stored, and is retried with or without the replay.
    Retrying,
    /// It has to wait behind a stored record of its key.
    Blocked,
    /// It was applied since the replay started.
    Delivered,
    /// None of these.
    Undelivered,
}

/// A replay's events by their [`Fate`]. Stores keep it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Fates {
    /// The events that are ignored as erased.
    pub erased: Ignored,
    /// The events that are ignored as applied.
    pub applied: Ignored,
    /// The events that are ignored as skipped.
    pub skipped: Ignored,
    /// The held events.
    pub held: Ignored,
    /// The events in backoff.
    pub retrying: Ignored,
    /// The events behind a stored record of their key.
    pub blocked: Ignored,
    /// The number of delivered events.
    pub delivered: u64,
    /// The number of the others. Before the start, the replay is going to deliver these.
    pub undelivered: u64,
}

/// Events that a replay ignores, or cannot deliver yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Ignored {
    /// Their number.
    pub count: u64,
    /// The ids of the first ones.
    pub ids: Vec<String>,
}

/// A consumer's report on a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplayReport {
    /// The selected events were counted.
    Counted {
        /// The offset ranges that contain them.
        parts: Vec<OffsetRange>,
        /// The number of selected events.
        matched: u64,
        /// A hash of their offsets and values, which is equal for equal selections.
        sha256: Sha256Digest,
        /// A warning for the operator if retention may have deleted some of the requested records.
        lost: Option<String>,
        /// What the replay would do with them.
        fates: Fates,
    },
    /// Counting failed for this reason and will be retried.
    Uncounted(String),
    /// The progress of a running replay.
    Left {
        /// The number of records left to read.
        records: u64,
        /// Why the replay is stalled, if it is.
        problem: Option<String>,
    },
    /// The replay is finished, with this result.
    Done(Fates),
    /// The topic no longer contains the requested records, so the replay is cancelled.
    Lost {
        /// Whether the loss was detected while running, rather than while counting.
        running: bool,
        /// A description of the loss.
        what: String,
    },
}

/// A replay as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayStatus {
    /// The id of the command that requested the replay.
    pub id: CommandId,
    /// The consumer and effect generation under which events are applied.
    pub consumer: Consumer,
    /// The topic to read.
    pub topic: String,
    /// The lifecycle state.
    pub state: BulkState,
    /// The operator who requested the replay.
    pub asked_by: String,
    /// The operator who approved the replay.
    pub approver: Option<String>,
    /// The number and hash of the selected events; `None` until they are counted.
    pub counted: Option<(u64, Sha256Digest)>,
    /// The preview, or the result once it is done. Release 0.1.9 reports neither.
    pub fates: Option<Fates>,
    /// The number of records left to read; `None` until a consumer has started.
    pub left: Option<u64>,
    /// Why the replay is uncounted, stalled or cancelled, or a warning that requested records may
    /// have been deleted.
    pub problem: Option<String>,
}

impl ReplayStatus {
    /// Whether the replay reprocesses events that were already applied.
    pub fn reprocesses(&self) -> bool {
        self.consumer.effect_generation > 0
    }

    /// Describes the person or process that must act next; `None` if the replay is progressing or
    /// over.
    pub fn waits_for(&self) -> Option<String> {
        let consumer = &self.consumer.id;
        let topic = &self.topic;

        Some(match self.state {
            BulkState::Previewed if self.counted.is_none() => format!(
                "a running consumer named {consumer} to count the events; \
                 {topic} must be its topic or dead-letter topic"
            ),
            BulkState::Previewed if self.reprocesses() && self.approver.is_none() => {
                format!("approval by an operator other than {}", self.asked_by)
            }
            BulkState::Previewed => {
                let other = match &self.approver {
                    Some(approver) if self.reprocesses() => format!(" other than {approver}"),
                    _ => String::new(),
                };
                let command = crate::shell::command("replay begin", self.id.as_str());
 format!("an operator{other} to start it (`{command}`)")
            }
            BulkState::Running if self.left.is_none() => {
                format!(
                    "consumer {consumer}, which must be running and processes one replay \
                     at a time"
                )
            }
            BulkState::Running if self.left == Some(0) => {
                "its failed records to be retried, or for an operator to retry or skip those that it holds; \
                 `countersign inbox list` shows the held records, and `--retrying` the others"
                    .to_owned()
            }
            BulkState::Paused => "an operator to resume it".to_owned(),
            BulkState::Running | BulkState::Done | BulkState::Cancelled => return None,
        })
    }
}

impl Replay {
    /// Limits the consumer's batch size to one second of the replay's rate.
    pub fn batch_size(&self, configured: usize) -> usize {
        match self.rate {
            0 => configured,
            rate => configured.min(rate as usize),
        }
    }

    /// Whether a failing record may be dead-lettered instead of held. A dead letter of a dead
    /// letter would lose its origin, and one of a new effect generation would later be replayed
    /// under the live generation.
    pub fn may_dead_letter(&self, live_topic: &str) -> bool {
        self.topic == live_topic && self.consumer.effect_generation == 0
    }
}

impl ReplaySelection {
    /// Whether records of this partition can be selected.
    pub fn includes_partition(&self, partition: i32) -> bool {
        self.part.is_none_or(|part| part.partition == partition)
    }

    /// Whether the selection includes this event id.
    pub fn wants(&self, event_id: Option<&str>) -> bool {
        let named = |event: &EventId| Some(event.as_str()) == event_id;
        self.events.is_empty() || self.events.iter().any(named)
    }

    /// The JSON that stores and audited commands keep.
    pub fn to_json(&self) -> Value {
        let events: Vec<_> = self.events.iter().map(|event| event.as_str()).collect();
        json!({
            "since": self.since.map(DatabaseInstant::epoch_micros),
            "until": self.until.map(DatabaseInstant::epoch_micros),
            "part": self.part.map(OffsetRange::to_json),
            "events": events,
        })
    }

    /// The inverse of [`Self::to_json`]; `None` if the JSON is malformed.
    pub fn from_json(stored: &Value) -> Option<Self> {
        let instant = |name: &str| match &stored[name] {
            Value::Null => Some(None),
            micros => Some(Some(DatabaseInstant::from_epoch_micros(micros.as_i64()?))),
        };

        let events = stored["events"].as_array()?.iter();
        Some(Self {
            since: instant("since")?,
            until: instant("until")?,
            part: match &stored["part"] {
                Value::Null => None,
                part => Some(OffsetRange::from_json(part)?),
            },
            events: events
                .map(|event| EventId::parse(event.as_str()?).ok())
                .collect::<Option<_>>()?,
        })
    }
}

impl OffsetRange {
    /// The JSON that stores keep: `[partition, begin, end]`.
    pub fn to_json(self) -> Value {
        json!([self.partition, self.begin, self.end])
    }

    /// The inverse of [`Self::to_json`]; `None` if the JSON is malformed.
    pub fn from_json(stored: &Value) -> Option<Self> {
        Some(Self {
            partition: i32::try_from(stored[0].as_i64()?).ok()?,
            begin: stored[1].as_i64()?,
            end: stored[2].as_i64()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_round_trips_through_json() {
        let selection = ReplaySelection {
            since: Some(DatabaseInstant::from_epoch_micros(7)),
            until: None,
            part: Some(OffsetRange { partition: 2, begin: 117, end: 200 }),
            events: vec![EventId::parse("e-1").expect("valid")],
        };
        for selection in [selection, ReplaySelection::default()] {
            assert_eq!(ReplaySelection::from_json(&selection.to_json()), Some(selection));
        }
    }
}
