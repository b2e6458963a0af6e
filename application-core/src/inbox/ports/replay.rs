//! Replays: a consumer takes a part of a topic once more.
//!
//! Invariant: what is taken is fixed and counted before anything is done. What was applied is not applied again, but
//! under a new effect generation, which somebody has approved who neither asked for it nor begins it.

use super::Consumer;
use crate::operator::ports::Refusal;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, ConsumerId, EventId, OperatorId};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayRequest {
    /// Who takes it once more.
    pub consumer: ConsumerId,
    /// The topic that it consumes, or its dead-letter topic.
    pub topic: String,
    /// Which records of it.
    pub scope: Scope,
    /// Whether effects are made again that were made before.
    pub anew: bool,
    /// Records a second at most, for each process of the consumer; 0 for as fast as it goes.
    pub rate: u32,
}

/// Some records of a topic. What is left out excludes none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// Written since then.
    pub since: Option<DatabaseInstant>,
    /// Written before then.
    pub until: Option<DatabaseInstant>,
    /// Standing there.
    pub part: Option<Part>,
    /// With one of these events; all when there is none.
    pub events: Vec<EventId>,
}

/// A part of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub begin: i64,
    /// The offset after the last.
    pub end: i64,
}

/// A replay as its consumer has to know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replay {
    /// Its identity: the command that asked for it.
    pub id: CommandId,
    /// Under whose name effects are noted.
    pub consumer: Consumer,
    /// What is read.
    pub topic: String,
    /// Which records of it.
    pub scope: Scope,
    /// Records a second at most; 0 for as fast as it goes.
    pub rate: u32,
    /// What was counted, once it was. Such a replay runs.
    pub parts: Option<Vec<Part>>,
}

/// What a consumer says of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplayReport {
    /// What is in its scope.
    Counted {
        /// Where the events stand.
        parts: Vec<Part>,
        /// How many there are.
        matched: u64,
        /// The hash of their places and documents: the same for the same events.
        sha256: Sha256Digest,
        /// What somebody has to know before it begins: the topic may have lost some.
        lost: Option<String>,
    },
    /// Why it could not be counted. It is tried again.
    Uncounted(String),
    /// How far it is.
    Left {
        /// Records that are still to be read.
        records: u64,
        /// Why it stands still, if it does.
        trouble: Option<String>,
    },
    /// The topic has lost what it is about.
    Lost {
        /// Whether that was found while it ran, and not while it was counted.
        running: bool,
        /// What is lost.
        what: String,
    },
}

/// A replay as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayStatus {
    /// Its identity.
    pub id: CommandId,
    /// Who takes the records, and under which generation.
    pub consumer: Consumer,
    /// Their topic.
    pub topic: String,
    /// How far it is.
    pub state: BulkState,
    /// Who asked for it.
    pub asked_by: String,
    /// Who approved it.
    pub approver: Option<String>,
    /// Events in its scope, and their hash, once they were counted.
    pub counted: Option<(u64, Sha256Digest)>,
    /// Records that are still to be read, once it has begun.
    pub left: Option<u64>,
    /// Why it is not counted, stands still or was given up; or what the topic may have lost of it.
    pub trouble: Option<String>,
}

impl ReplayStatus {
    /// The state after a step of this operator.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn after(&self, step: BulkStep, operator: &OperatorId) -> Result<BulkState, Refusal> {
        let after = self.state.after(step);
        let after = after.ok_or(Refusal::Bulk(Some(self.state)))?;
        if matches!(step, BulkStep::Approve | BulkStep::Apply) && self.counted.is_none() {
            return Err(Refusal::Uncounted);
        }
        let alone = match step {
            BulkStep::Approve => operator.is_person(&self.asked_by),
            BulkStep::Apply => {
                let approver = self.approver.as_deref();
                approver.is_none_or(|who| operator.is_person(who))
            }
            _ => false,
        };
        match self.is_anew() && alone {
            true => Err(Refusal::NoApproval),
            false => Ok(after),
        }
    }

    /// Whether effects are made again that were made before.
    pub fn is_anew(&self) -> bool {
        self.consumer.effect_generation > 0
    }

    /// Whom or what it waits for, if it does.
    pub fn waits_for(&self) -> Option<String> {
        let (consumer, topic) = (&self.consumer.id, &self.topic);
        Some(match self.state {
            BulkState::Previewed if self.counted.is_none() => format!(
                "a running consumer named {consumer} to count the events; {topic} must be its topic or dead-letter topic"
            ),
            BulkState::Previewed if self.is_anew() && self.approver.is_none() => {
                format!("approval by an operator other than {}", self.asked_by)
            }
            BulkState::Previewed => {
                "an operator to start it (`countersign replay begin`)".to_owned()
            }
            BulkState::Running if self.left.is_none() => {
                format!(
                    "consumer {consumer}, which must be running and processes one replay at a time"
                )
            }
            BulkState::Running if self.left == Some(0) => {
                "an operator to retry or skip what it holds; `countersign inbox list` shows the held records"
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

    /// Whether a failing record may be dead-lettered instead of held. A dead letter of a dead letter would lose its
    /// origin, and one of a new effect generation would later be replayed under the live generation.
    pub fn may_dead_letter(&self, live_topic: &str) -> bool {
        self.topic == live_topic && self.consumer.effect_generation == 0
    }
}

impl Scope {
    /// Whether records of this partition can be in the scope.
    pub fn includes_partition(&self, partition: i32) -> bool {
        self.part.is_none_or(|part| part.partition == partition)
    }

    /// Whether a record with this event is meant.
    pub fn wants(&self, event_id: Option<&str>) -> bool {
        let named = |event: &EventId| Some(event.as_str()) == event_id;
        self.events.is_empty() || self.events.iter().any(named)
    }

    /// As stores and commands have it.
    pub fn to_json(&self) -> Value {
        let events: Vec<_> = self.events.iter().map(|event| event.as_str()).collect();
        json!({
            "since": self.since.map(DatabaseInstant::epoch_micros),
            "until": self.until.map(DatabaseInstant::epoch_micros),
            "part": self.part.map(Part::to_json),
            "events": events,
        })
    }

    /// The scope that a store has, if it is one.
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
                part => Some(Part::from_json(part)?),
            },
            events: events
                .map(|event| EventId::parse(event.as_str()?).ok())
                .collect::<Option<_>>()?,
        })
    }
}

impl Part {
    /// As stores have it.
    pub fn to_json(self) -> Value {
        json!([self.partition, self.begin, self.end])
    }

    /// The part that a store has, if it is one.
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
    fn effects_are_made_again_only_when_somebody_else_approved() {
        let operator = |name: &str| OperatorId::parse(name).expect("valid");
        let mut replay = ReplayStatus {
            id: CommandId::parse("r").expect("valid"),
            consumer: Consumer {
                id: ConsumerId::parse("revenue").expect("valid"),
                effect_generation: 1,
            },
            topic: "t".to_owned(),
            state: BulkState::Previewed,
            asked_by: "ada".to_owned(),
            approver: None,
            counted: None,
            left: None,
            trouble: None,
        };
        let begin = |replay: &ReplayStatus| replay.after(BulkStep::Apply, &operator("ada"));
        let approve = |replay: &ReplayStatus, who| replay.after(BulkStep::Approve, &operator(who));
        assert_eq!(begin(&replay), Err(Refusal::Uncounted));
        assert_eq!(approve(&replay, "grace"), Err(Refusal::Uncounted));
        replay.counted = Some((7, Sha256Digest::of(b"")));
        assert_eq!(begin(&replay), Err(Refusal::NoApproval));
        assert_eq!(approve(&replay, "Ada"), Err(Refusal::NoApproval));
        assert_eq!(approve(&replay, "grace"), Ok(BulkState::Previewed));
        replay.approver = Some("grace".to_owned());
        assert_eq!(begin(&replay), Ok(BulkState::Running));
        let other = replay.after(BulkStep::Apply, &operator("grace"));
        assert_eq!(other, Err(Refusal::NoApproval));
        replay.approver = None;
        replay.consumer.effect_generation = 0;
        assert_eq!(begin(&replay), Ok(BulkState::Running));
        let pause = replay.after(BulkStep::Pause, &operator("ada"));
        assert_eq!(pause, Err(Refusal::Bulk(Some(BulkState::Previewed))));
    }

    #[test]
    fn a_scope_is_stored_as_it_is() {
        let scope = Scope {
            since: Some(DatabaseInstant::from_epoch_micros(7)),
            until: None,
            part: Some(Part {
                partition: 2,
                begin: 117,
                end: 200,
            }),
            events: vec![EventId::parse("e-1").expect("valid")],
        };
        for scope in [scope, Scope::default()] {
            assert_eq!(Scope::from_json(&scope.to_json()), Some(scope));
        }
    }
}
