//! Records that consumers hold, as operators see them and decide about them.
//!
//! Invariant: a decision names the version that its author saw, and one that leaves a gap has an approval.

use super::Refusal;
use crate::inbox::ports::Consumer;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::ConsumerId;
use domain_core::inbox::{Resume, Trouble, TroubleClass};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};
use std::fmt;
use std::str::FromStr;

/// A record that a consumer holds. As text it is `CONSUMER:TOPIC:PARTITION:OFFSET`; a consumer whose effects are made
/// anew is `CONSUMER@GENERATION`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldRecord {
    /// Who holds it.
    pub consumer: Consumer,
    /// Its topic.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
}

/// The text names no record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoRecord;

impl FromStr for HeldRecord {
    type Err = NoRecord;

    fn from_str(text: &str) -> Result<Self, NoRecord> {
        let read = || {
            // A consumer's name may have colons in it, a topic's has none.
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
            Some(Self {
                consumer,
                topic,
                partition,
                offset,
            })
        };
        // There is one way to write each.
        let record = read().filter(|record| record.to_string() == text);
        record.ok_or(NoRecord)
    }
}

impl fmt::Display for HeldRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            consumer,
            topic,
            partition,
            offset,
        } = self;
        write!(f, "{consumer}:{topic}:{partition}:{offset}")
    }
}

/// A record that keeps its key back. It has no payload in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The record.
    pub record: HeldRecord,
    /// The event's identity, as the record's header says it.
    pub event_id: Option<String>,
    /// Why it cannot be applied.
    pub trouble: Trouble,
    /// An operator let it go, and its consumer has not come to an end with it yet.
    pub released: bool,
    /// Since when.
    pub since: DatabaseInstant,
    /// Counts the times that it was held.
    pub row_version: i64,
    /// Records of its key that wait behind it; a thousand at most are counted.
    pub behind: u64,
}

/// A decision about one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumeRequest {
    /// The record.
    pub record: HeldRecord,
    /// The row version that the operator saw.
    pub row_version: i64,
    /// How its key goes on.
    pub how: Resume,
}

impl ResumeRequest {
    /// Whether the decision applies to a record that is held in this version, or not at all.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn judge(&self, approved: bool, held: Option<i64>) -> Result<(), Refusal> {
        match held {
            _ if self.how == Resume::Skip && !approved => Err(Refusal::NoApproval),
            None => Err(Refusal::NotHeld),
            Some(version) if version != self.row_version => Err(Refusal::HeldAnew(version)),
            Some(_) => Ok(()),
        }
    }

    /// The outcome of the decision; the hash tells which bytes it was about.
    pub fn outcome(
        &self,
        event_id: Option<&str>,
        trouble: TroubleClass,
        sha256: Sha256Digest,
    ) -> Value {
        json!({
            "record": self.record.to_string(),
            "how": self.how.as_str(),
            "eventId": event_id,
            "trouble": trouble.as_str(),
            "recordSha256": sha256.to_hex(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_one_text() {
        for text in [
            "revenue:shop.events:2:117",
            "urn:x:revenue@3:shop.events:0:0",
        ] {
            let record: HeldRecord = text.parse().expect("a record");
            assert_eq!(record.to_string(), text);
        }
        for text in [
            "",
            "revenue",
            "shop.events:2:117",
            "revenue::2:117",
            "revenue:t:2:x",
            "revenue:t:02:1",
            "revenue@0:t:2:1",
            "a b:t:2:1",
        ] {
            assert_eq!(text.parse::<HeldRecord>(), Err(NoRecord), "{text}");
        }
    }
}
