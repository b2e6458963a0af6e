//! Consumers' held records, and operator requests to retry or skip them.
//!
//! Invariant: a request names the row version that the operator saw, and a skip needs an approval.

use super::Refusal;
use crate::inbox::ports::Consumer;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::ConsumerId;
use domain_core::inbox::{Resume, Trouble, TroubleClass};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};
use std::fmt;
use std::str::FromStr;

/// Identifies a held record. Its text form is `CONSUMER:TOPIC:PARTITION:OFFSET`, with
/// `CONSUMER@GENERATION` for a replay that reprocesses events.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldRecord {
    /// The consumer that holds it.
    pub consumer: Consumer,
    /// Its topic.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
}

/// The text is not a valid record id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoRecord;

impl FromStr for HeldRecord {
    type Err = NoRecord;

    fn from_str(text: &str) -> Result<Self, NoRecord> {
        let read = || {
            // Split from the right: a consumer's name may contain colons, but a topic's may not.
            let mut parts = text.rsplitn(4, ':');
            let offset = parts.next()?.parse().ok()?;
            let partition = parts.next()?.parse().ok()?;
            let topic = parts.next().filter(|topic| !topic.is_empty())?.to_owned();
            let consumer = parts.next()?;
            let (id, generation) = consumer.split_once('@').unwrap_or((consumer, "0"));
            let consumer = Consumer {
                id: ConsumerId::parse(id).ok()?,
                effect_generation: generation.parse().ok()?,
            };
            Some(Self { consumer, topic, partition, offset })
        };

        // Accept only the canonical spelling.
        let record = read().filter(|record| record.to_string() == text);
        record.ok_or(NoRecord)
    }
}

impl fmt::Display for HeldRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { consumer, topic, partition, offset } = self;
        write!(f, "{consumer}:{topic}:{partition}:{offset}")
    }
}

/// A held record, which blocks later records with its key. Contains no payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The record.
    pub record: HeldRecord,
    /// The event id in the record's header.
    pub event_id: Option<String>,
    /// Why it cannot be applied.
    pub failure: Trouble,
    /// Whether an operator has released it and the consumer has not finished it yet.
    pub released: bool,
    /// When it was stored.
    pub since: DatabaseInstant,
    /// Incremented each time that the record is held.
    pub row_version: i64,
    /// The number of records blocked behind it, up to 1,000.
    pub behind: u64,
}

/// A request to retry or skip a held record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumeRequest {
    /// The record.
    pub record: HeldRecord,
    /// The row version that the operator saw.
    pub row_version: i64,
    /// Whether to retry or skip it.
    pub how: Resume,
}

impl ResumeRequest {
    /// Checks that the record is still held in the expected version, and that a skip is approved.
    /// `held` is its current row version, or `None` if it is not held.
    pub fn judge(&self, approved: bool, held: Option<i64>) -> Result<(), Refusal> {
        match held {
            _ if self.how == Resume::Skip && !approved => Err(Refusal::NoApproval),
            None => Err(Refusal::NotHeld),
            Some(version) if version != self.row_version => Err(Refusal::HeldAgain(version)),
            Some(_) => Ok(()),
        }
    }

    /// The action's outcome. The hash identifies the record's content.
    pub fn outcome(
        &self,
        event_id: Option<&str>,
        class: TroubleClass,
        sha256: Sha256Digest,
    ) -> Value {
        json!({
            "record": self.record.to_string(),
            "how": self.how.as_str(),
            "eventId": event_id,
            "trouble": class.as_str(),
            "recordSha256": sha256.to_hex(),
        })
    }

    /// Adds a record's contract and the hash of its key to the outcome of a skip. The record is
    /// deleted, so only the audit log can say later where the consumer has a gap.
    pub fn describe_skipped(
        outcome: &mut Value,
        contract_id: Option<&str>,
        key_sha256: Option<String>,
    ) {
        outcome["contractId"] = contract_id.into();
        outcome["keySha256"] = key_sha256.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_one_text() {
        // The second has colons in its consumer's name, and effect generation 3.
        for text in ["revenue:shop.events:2:117", "urn:x:revenue@3:shop.events:0:0"] {
            let record: HeldRecord = text.parse().expect("a record");
            assert_eq!(record.to_string(), text);
        }

        for text in [
            "",
            "revenue",
            "shop.events:2:117", // no consumer
            "revenue::2:117",    // an empty topic
            "revenue:t:2:x",     // the offset is not a number
            "revenue:t:02:1",    // a leading zero
            "revenue@0:t:2:1",   // generation 0 is never written
            "a b:t:2:1",         // an invalid consumer name
        ] {
            assert_eq!(text.parse::<HeldRecord>(), Err(NoRecord), "{text}");
        }
    }
}
