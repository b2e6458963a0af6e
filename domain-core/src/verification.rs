//! Explains why an event that was recorded as delivered is not in its topic. A verification reads
//! the whole topic, and these rules then tell a lost event from one that retention or compaction
//! deleted.
//!
//! Invariant: an event is missing unless evidence explains it. Its age and a later record of its
//! key always count as evidence. Offsets count only in the same incarnation, which means that the
//! topic has not been recreated since.

use crate::failure::named;
use crate::topic::{StreamSubject, TopicChange, TopicIdentity};
use std::collections::BTreeMap;

/// Allows for the difference between the database's clock and the brokers'.
const CLOCK_SKEW_MILLIS: i64 = 60_000;

named!(
    /// The progress of a verification.
    VerificationState {
        /// No process has started it.
        Pending = "PENDING",
        /// A process is working on it, or will try again.
        Running = "RUNNING",
        /// The report is complete.
        Done = "DONE",
        /// It ended without a report.
        Failed = "FAILED",
    }
);
named!(
    /// Why an event was not found.
    Absence {
        /// It should be in the topic.
        Missing = "MISSING",
        /// A record has its id but other content.
        Different = "DIFFERENT",
        /// The topic's retention deleted it.
        Expired = "EXPIRED",
        /// The topic's compaction deleted it.
        Compacted = "COMPACTED",
        /// It was delivered to a topic or cluster that its destination used earlier.
        OtherTopic = "OTHER_TOPIC",
    }
);

/// The settings under which a topic deletes records.
/// A setting that the brokers do not report explains nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cleanup {
    /// `retention.ms`, if records are deleted by age.
    pub retention_millis: Option<i64>,
    /// Whether records are deleted by `retention.bytes`.
    pub limits_size: bool,
    /// Whether `cleanup.policy` includes `compact`.
    pub compacts: bool,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_millis: Option<i64>,
}

/// A topic as the brokers describe it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicFacts {
    /// Its incarnation.
    pub identity: TopicIdentity,
    /// Its settings.
    pub cleanup: Cleanup,
    /// The first retained offset of each partition.
    pub start_offsets: BTreeMap<i32, i64>,
}

/// An event for which the topic has no identical record. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnmatchedEvent {
    /// Its outbox position.
    pub position: i64,
    /// The topic and incarnation of its latest delivery, if they were recorded.
    pub delivered_to: Option<(String, TopicIdentity)>,
    /// The partition of that delivery. A CDC connector reports none.
    pub partition: Option<i32>,
    /// The offset of that delivery.
    pub offset: Option<i64>,
    /// The timestamp of its record.
    pub timestamp: i64,
    /// Whether a record has its id.
    pub id_found: bool,
    /// Whether the topic has a later record with its key.
    pub superseded: bool,
    /// The timestamp of the oldest tombstone for its key that is this event or a later one, and is
    /// absent too.
    pub tombstone_timestamp: Option<i64>,
}

/// The result of a complete read of a topic.
#[derive(Debug, Clone, Copy)]
pub struct TopicRead<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The topic after the read; `None` if it does not exist.
    pub facts: Option<&'a TopicFacts>,
    /// The timestamp of each partition's first record.
    pub first_timestamps: &'a BTreeMap<i32, i64>,
    /// The current time.
    pub now: i64,
}

/// A former cleanup setting of a topic, which still explains the deletions made while it applied.
#[derive(Debug, Clone)]
pub struct CleanupRule {
    facts: TopicFacts,
    /// Whether the setting was recorded. If not, it may have deleted any prefix of the log.
    is_known: bool,
    /// When the setting stopped applying, in Unix milliseconds.
    until: i64,
}

impl CleanupRule {
    /// `starts` has the partitions' start offsets at the time `until`.
    /// `cleanup` is `None` if the setting was not recorded.
    pub fn new(
        identity: TopicIdentity,
        cleanup: Option<Cleanup>,
        starts: Vec<i64>,
        until: i64,
    ) -> Self {
        // A size limit explains any deleted prefix, so it stands in for an unknown setting.
        let any_prefix = Cleanup { limits_size: true, ..Cleanup::default() };
        let facts = TopicFacts {
            identity,
            cleanup: cleanup.unwrap_or(any_prefix),
            start_offsets: (0..).zip(starts).collect(),
        };
        Self { facts, is_known: cleanup.is_some(), until }
    }

    /// Whether the topic was compacted.
    pub fn compacts(&self) -> bool {
        self.facts.cleanup.compacts
    }
}

impl Cleanup {
    /// Reads a topic's configuration, by Kafka's names.
    pub fn from_settings(settings: &BTreeMap<String, String>) -> Self {
        let policy = settings.get("cleanup.policy").map_or("delete", |setting| setting);
        let deletes = policy.contains("delete");
        let compacts = policy.contains("compact");

        // -1 means no limit.
        let limit = |name: &str| settings.get(name)?.parse().ok().filter(|number| *number >= 0_i64);
        Self {
            retention_millis: limit("retention.ms").filter(|_| deletes),
            limits_size: deletes && limit("retention.bytes").is_some(),
            compacts,
            tombstone_millis: limit("delete.retention.ms").filter(|_| compacts),
        }
    }
}

impl TopicRead<'_> {
    /// Whether a missing event is old enough for another producer's tombstone to have deleted its
    /// key and expired too. If the topic has no record with that key, nothing tells such a deletion
    /// from a loss.
    pub fn key_may_be_deleted(&self, event: &UnmatchedEvent, rules: &[CleanupRule]) -> bool {
        let is_old = |read: TopicRead<'_>| {
            let limit = read.facts.and_then(|facts| facts.cleanup.tombstone_millis);
            read.is_past(event.timestamp, limit)
        };
        (is_old(*self) || rules.iter().any(|rule| is_old(self.as_of(rule))))
            && self.change_since(event).is_none()
            && self.judge(event, rules) == Some(Absence::Missing)
    }

    /// Explains an event's absence by the current settings, or else by former ones.
    /// `None` if those are unknown.
    pub fn judge(&self, event: &UnmatchedEvent, rules: &[CleanupRule]) -> Option<Absence> {
        let mut verdict = Some(self.explain(event));
        if verdict != Some(Absence::Missing) {
            return verdict;
        }

        // A former rule's start offsets were saved while the partition had records, so treat it as
        // non-empty.
        let placeholder_timestamps = event
            .partition
            .zip(event.offset)
            .map(|(partition, _)| BTreeMap::from([(partition, 0)]));
        for rule in rules.iter().filter(|rule| event.timestamp <= rule.until) {
            let former_read = TopicRead {
                first_timestamps: placeholder_timestamps.as_ref().unwrap_or(self.first_timestamps),
                ..self.as_of(rule)
            };
            match former_read.explain(event) {
                Absence::Expired if !rule.is_known => verdict = None,
                explained @ (Absence::Expired | Absence::Compacted) => return Some(explained),
                _ => {}
            }
        }
        verdict
    }

    /// This read as it would have been at the end of a former setting.
    fn as_of<'r>(&'r self, rule: &'r CleanupRule) -> TopicRead<'r> {
        TopicRead { facts: Some(&rule.facts), now: rule.until, ..*self }
    }

    /// Whether the topic was recreated or the cluster replaced after the event's delivery.
    fn change_since(&self, event: &UnmatchedEvent) -> Option<TopicChange> {
        let (_, identity) = event.delivered_to.as_ref()?;
        identity.change_to(&self.facts?.identity)
    }

    /// Whether `timestamp` may be at least `limit` milliseconds old. `None` means no limit.
    fn is_past(&self, timestamp: i64, limit: Option<i64>) -> bool {
        limit.is_some_and(|limit| self.now - timestamp + CLOCK_SKEW_MILLIS >= limit)
    }

    /// Explains an event's absence by this read's settings alone.
    pub fn explain(&self, event: &UnmatchedEvent) -> Absence {
        if event.id_found {
            return Absence::Different;
        }

        let delivered_to = event.delivered_to.as_ref();
        let change = self.change_since(event);
        if delivered_to.is_some_and(|(topic, _)| topic != self.topic)
            || change == Some(TopicChange::ClusterReplaced)
        {
            return Absence::OtherTopic;
        }
        let Some(facts) = self.facts else {
            return Absence::Missing;
        };

        let cleanup = facts.cleanup;
        let is_old = self.is_past(event.timestamp, cleanup.retention_millis);
        let is_expired = match change {
            None => {
                self.is_in_deleted_prefix(event, facts)
                    && (is_old || self.may_have_hit_size_limit(event, cleanup))
            }
            // Offsets mean nothing in a recreated topic.
            Some(_) => is_old,
        };
        let tombstone_expired = event
            .tombstone_timestamp
            .is_some_and(|timestamp| self.is_past(timestamp, cleanup.tombstone_millis));

        if is_expired {
            Absence::Expired
        } else if (cleanup.compacts && event.superseded) || tombstone_expired {
            Absence::Compacted
        } else {
            Absence::Missing
        }
    }

    /// Whether the event precedes the start of its partition. Without an offset, only timestamps
    /// can place it there.
    fn is_in_deleted_prefix(&self, event: &UnmatchedEvent, facts: &TopicFacts) -> bool {
        let mut trimmed = facts.start_offsets.iter().filter(|(_, start)| **start > 0);
        match event.partition.zip(event.offset) {
            Some((partition, offset)) => {
                trimmed.any(|(other, start)| *other == partition && offset < *start)
            }
            None => trimmed.any(|(partition, _)| {
                let first = self.first_timestamps.get(partition);
                first.is_none_or(|first| event.timestamp <= *first)
            }),
        }
    }

    /// Whether a size limit can have deleted the event. Such a limit never empties a Kafka
    /// partition, but in a JetStream stream other subjects can take all the space.
    fn may_have_hit_size_limit(&self, event: &UnmatchedEvent, cleanup: Cleanup) -> bool {
        let has_records = self
            .first_timestamps
            .keys()
            .any(|partition| event.partition.is_none_or(|own| own == *partition));
        cleanup.limits_size && (has_records || StreamSubject::parse(self.topic).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::Absence::{Compacted, Different, Expired, Missing, OtherTopic};
    use super::*;

    const DAY: i64 = 86_400_000;

    fn incarnation(id: &str) -> TopicIdentity {
        TopicIdentity { cluster_id: None, topic_id: Some(id.to_owned()) }
    }

    /// Explains an event that was delivered on day 0 at offset 5, to a log that starts at offset 10
    /// on day 1. The topic is `t`, with the id `a`, and is read on `day`. `change` edits the event.
    fn explain(settings: &str, day: i64, change: impl Fn(&mut UnmatchedEvent)) -> Absence {
        let settings = settings.split(' ').filter_map(|pair| pair.split_once('='));
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let facts = TopicFacts {
            identity: incarnation("a"),
            cleanup: Cleanup::from_settings(&settings.collect()),
            start_offsets: [(0, 10)].into(),
        };

        let mut event = UnmatchedEvent {
            delivered_to: Some(("t".to_owned(), incarnation("a"))),
            partition: Some(0),
            offset: Some(5),
            ..UnmatchedEvent::default()
        };
        change(&mut event);

        let read = TopicRead {
            topic: "t",
            facts: Some(&facts),
            first_timestamps: &[(0, DAY)].into(),
            now: day * DAY,
        };
        read.explain(&event)
    }

    #[test]
    fn retention_explains_an_old_prefix_or_an_old_event_of_another_incarnation() {
        const WEEK: &str = "retention.ms=604800000 retention.bytes=-1";
        let sent_to = |topic: &str, id| Some((topic.to_owned(), incarnation(id)));

        // A deleted prefix is explained only by the event's age or by a size limit.
        assert_eq!(explain(WEEK, 8, |_| {}), Expired);
        assert_eq!(explain(WEEK, 6, |_| {}), Missing);
        assert_eq!(explain("retention.ms=-1", 8, |_| {}), Missing);
        assert_eq!(explain("", 8, |_| {}), Missing);
        assert_eq!(explain("retention.bytes=1", 0, |_| {}), Expired);

        // Age does not explain an event outside the deleted prefix, or one with other content.
        assert_eq!(explain(WEEK, 8, |e| e.offset = Some(10)), Missing);
        assert_eq!(explain(WEEK, 8, |e| e.partition = Some(1)), Missing);
        assert_eq!(explain(WEEK, 8, |e| e.id_found = true), Different);

        // The topic was recreated, so only age counts. Topic `u` is another topic altogether.
        assert_eq!(
            [6, 8].map(|day| explain(WEEK, day, |e| e.delivered_to = sent_to("t", "b"))),
            [Missing, Expired]
        );
        assert_eq!(explain(WEEK, 8, |e| e.delivered_to = sent_to("u", "b")), OtherTopic);

        // Without an offset, the event must be no newer than the log's first record.
        assert_eq!(explain(WEEK, 8, |e| e.offset = None), Expired);
        assert_eq!(explain(WEEK, 30, |e| (e.offset, e.timestamp) = (None, 2 * DAY)), Missing);
    }

    #[test]
    fn compaction_needs_a_later_record_or_an_expired_tombstone() {
        const COMPACT: &str = "cleanup.policy=compact retention.ms=1 delete.retention.ms=86400000";
        assert_eq!(explain(COMPACT, 8, |_| {}), Missing);
        assert_eq!(explain(COMPACT, 0, |e| e.superseded = true), Compacted);
        assert_eq!(explain("", 0, |e| e.superseded = true), Missing);

        // A tombstone from day 0 is kept for one day.
        assert_eq!(explain(COMPACT, 2, |e| e.tombstone_timestamp = Some(0)), Compacted);
        assert_eq!(explain(COMPACT, 0, |e| e.tombstone_timestamp = Some(0)), Missing);
    }
}
