//! Topic identity, and the stamp that ties a committed offset to it.
//!
//! Invariant: an offset is used only in the topic incarnation that it was read from. An id that the
//! broker does not report is never evidence of a change.

use std::fmt;

/// One incarnation of a topic. Deleting and recreating a topic keeps its name and changes its id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicIdentity {
    /// The cluster id, if the broker reports one.
    pub cluster_id: Option<String>,
    /// The topic id as Kafka's tools print it, if the broker reports one.
    pub topic_id: Option<String>,
}

/// The JetStream stream and subject of a destination.
///
/// The outbox stores them as the topic name `STREAM/SUBJECT`.
/// No Kafka topic and no stream has a slash in its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamSubject<'a> {
    /// The stream's name.
    pub stream: &'a str,
    /// A subject without wildcards.
    pub subject: &'a str,
}

/// The log of a destination whose broker is PostgreSQL.
///
/// The outbox stores it as the topic name `@DESTINATION`. No Kafka topic or stream starts with `@`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogTopic<'a> {
    /// The destination's name.
    pub destination: &'a str,
}

/// How two incarnations differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicChange {
    /// The topic has another id in the same cluster.
    Recreated,
    /// The brokers belong to another cluster.
    ClusterReplaced,
}

/// The metadata of a committed offset: `countersign:REVISION:TOPIC_ID:CLUSTER_ID`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OffsetStamp {
    /// The incarnation that the offset was read from.
    pub identity: TopicIdentity,
    /// How many times the consumer had reset offsets when it made the commit. A commit with an
    /// earlier revision than its partition's last reset is obsolete.
    pub revision: i64,
}

/// A consumer group's offset in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The next offset to read.
    pub offset: i64,
    /// Absent if another client, Kafka's tools or an earlier release made the commit.
    pub stamp: Option<OffsetStamp>,
}

impl TopicIdentity {
    /// Compares the ids that both sides have.
    pub fn change_to(&self, observed: &Self) -> Option<TopicChange> {
        let differ = |a: &Option<String>, b: &Option<String>| a.is_some() && b.is_some() && a != b;
        if differ(&self.cluster_id, &observed.cluster_id) {
            Some(TopicChange::ClusterReplaced)
        } else {
            differ(&self.topic_id, &observed.topic_id).then_some(TopicChange::Recreated)
        }
    }
}

impl<'a> StreamSubject<'a> {
    /// Splits a topic name; `None` for a Kafka topic.
    pub fn parse(topic: &'a str) -> Option<Self> {
        let (stream, subject) = topic.split_once('/')?;
        Some(Self { stream, subject })
    }
}

impl fmt::Display for StreamSubject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.stream, self.subject)
    }
}

impl<'a> LogTopic<'a> {
    /// The log that a topic name stands for, if any.
    pub fn parse(topic: &'a str) -> Option<Self> {
        topic.strip_prefix('@').map(|destination| Self { destination })
    }

    /// The identity of every log. A log is never recreated, and belongs to no cluster.
    pub fn identity() -> TopicIdentity {
        TopicIdentity { cluster_id: None, topic_id: Some("postgresql".to_owned()) }
    }
}

impl fmt::Display for LogTopic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", self.destination)
    }
}

impl OffsetStamp {
    /// Parses commit metadata; `None` if it is not a stamp.
    pub fn parse(metadata: &str) -> Option<Self> {
        let (revision, ids) = metadata.strip_prefix("countersign:")?.split_once(':')?;
        let (topic_id, cluster_id) = ids.split_once(':')?;
        let id = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Some(Self {
            identity: TopicIdentity { cluster_id: id(cluster_id), topic_id: id(topic_id) },
            revision: revision.parse().ok()?,
        })
    }
}

impl fmt::Display for OffsetStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topic_id = self.identity.topic_id.as_deref().unwrap_or_default();
        let cluster_id = self.identity.cluster_id.as_deref().unwrap_or_default();
        write!(f, "countersign:{}:{topic_id}:{cluster_id}", self.revision)
    }
}

impl Commit {
    /// The offset, unless it belongs to another incarnation or predates the partition's reset at
    /// `reset_revision`. An unstamped commit counts as revision 0.
    pub fn offset_in(&self, identity: &TopicIdentity, reset_revision: i64) -> Option<i64> {
        let valid = self.stamp.as_ref().map_or(reset_revision == 0, |stamp| {
            stamp.revision >= reset_revision && stamp.identity.change_to(identity).is_none()
        });
        valid.then_some(self.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `TOPIC_ID:CLUSTER_ID`, in which an empty id is one that the broker does not report.
    fn identity(ids: &str) -> TopicIdentity {
        OffsetStamp::parse(&format!("countersign:0:{ids}")).unwrap().identity
    }

    #[test]
    fn only_reported_ids_show_a_change() {
        for (known, observed, change) in [
            ("t:c", "t:c", None),
            ("t:c", ":c", None),
            ("t:c", ":", None),
            (":", "t:c", None),
            ("t:c", "u:c", Some(TopicChange::Recreated)),
            ("t:", "u:c", Some(TopicChange::Recreated)),
            ("t:c", "t:d", Some(TopicChange::ClusterReplaced)),
            ("t:c", "u:d", Some(TopicChange::ClusterReplaced)),
        ] {
            assert_eq!(
                identity(known).change_to(&identity(observed)),
                change,
                "{known} to {observed}"
            );
        }
    }

    #[test]
    fn stamps_round_trip() {
        for text in ["countersign:3:t:c", "countersign:0::", "countersign:1:t:host:9093"] {
            assert_eq!(OffsetStamp::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn ignores_commits_of_other_incarnations_and_from_before_a_reset() {
        struct Case {
            metadata: &'static str,
            reset_revision: i64,
            valid: bool,
        }

        for Case { metadata, reset_revision, valid } in [
            Case { metadata: "", reset_revision: 0, valid: true },
            Case { metadata: "another client", reset_revision: 0, valid: true },
            Case { metadata: "", reset_revision: 1, valid: false },
            Case { metadata: "countersign:0:t:c", reset_revision: 0, valid: true },
            Case { metadata: "countersign:0:old:c", reset_revision: 0, valid: false },
            Case { metadata: "countersign:0:t:old", reset_revision: 0, valid: false },
            Case { metadata: "countersign:1:t:c", reset_revision: 2, valid: false },
            Case { metadata: "countersign:3:t:c", reset_revision: 2, valid: true },
        ] {
            let commit = Commit { offset: 7, stamp: OffsetStamp::parse(metadata) };
            assert_eq!(
                commit.offset_in(&identity("t:c"), reset_revision),
                valid.then_some(7),
                "{metadata}"
            );
        }
    }
}
