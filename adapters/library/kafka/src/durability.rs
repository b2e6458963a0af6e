//! Checks a topic's retention and replication factor.
//!
//! Invariant: only a minimum that was configured rejects a topic.
//! Without one, a low value is a warning.

use crate::metadata::Topic;
use std::time::Duration;

/// Shorter retention does not outlast a consumer's overnight outage.
const ADVISED_RETENTION: Duration = Duration::from_hours(24);
/// Kafka's default `segment.bytes`.
const ADVISED_RETENTION_BYTES: u64 = 1 << 30;

/// The minimums for one topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Durability {
    /// The lowest acceptable `retention.ms`.
    pub minimum_retention: Option<Duration>,
    /// The lowest acceptable replication factor.
    pub minimum_replicas: Option<u64>,
    /// Without a minimum, a lower replication factor is a warning.
    pub advised_replicas: u64,
}

impl Durability {
    /// The configured minimums that the topic does not meet.
    pub(crate) fn violations(&self, topic: &Topic) -> impl Iterator<Item = String> {
        let retention = self.minimum_retention.and_then(|minimum| {
            if deletes_records(topic) && !topic.settings.contains_key("retention.ms") {
                return Some(
                    "minimum-retention is set, but the brokers do not report retention.ms; \
                     confirm it with the provider and set it under [destinations.NAME.declared]"
                        .to_owned(),
                );
            }

            let minimum = minimum.as_millis();
            let millis = retention_limit(topic, "retention.ms")
                .filter(|millis| u128::from(*millis) < minimum)?;
            Some(format!(
                "retention.ms is {millis}, but must be at least {minimum} (minimum-retention)"
            ))
        });

        let replicas = self.minimum_replicas.and_then(|minimum| match replication_factor(topic) {
            None => Some(
                "minimum-replication-factor is set, but the brokers list no replicas; remove it"
                    .to_owned(),
            ),
            Some(replicas) => (replicas < minimum).then(|| {
                format!(
                    "the replication factor is {replicas}, but must be at least {minimum} \
                     (minimum-replication-factor)"
                )
            }),
        });
        retention.into_iter().chain(replicas)
    }

    /// The settings that risk losing delivered records, and that no minimum accepts.
    pub fn warnings(&self, topic: &Topic) -> Vec<String> {
        let millis = retention_limit(topic, "retention.ms")
            .filter(|millis| {
                self.minimum_retention.is_none()
                    && Duration::from_millis(*millis) < ADVISED_RETENTION
            })
            .map(|millis| {
                format!(
                    "retention.ms is {millis}, so records can be deleted unread in less than a day"
                )
            });

        let bytes = retention_limit(topic, "retention.bytes")
            .filter(|bytes| *bytes < ADVISED_RETENTION_BYTES)
            .map(|bytes| {
                format!(
                    "retention.bytes is {bytes}, so a backlog of less than 1 GiB per partition \
                     can be deleted unread"
                )
            });

        let advised = self.advised_replicas;
        let replicas = replication_factor(topic)
            .filter(|replicas| self.minimum_replicas.is_none() && *replicas < advised)
            .map(|replicas| {
                format!(
                    "the replication factor is {replicas}, so a broker failure can lose records \
                     or stop delivery; {advised} is advised"
                )
            });
        [millis, bytes, replicas].into_iter().flatten().collect()
    }
}

/// Retention does not apply to a topic that is only compacted.
fn deletes_records(topic: &Topic) -> bool {
    let policy = topic.settings.get("cleanup.policy");
    policy.is_none_or(|policy| policy.contains("delete"))
}

/// A retention setting, unless it is unreported, unlimited (-1) or without effect.
fn retention_limit(topic: &Topic, name: &str) -> Option<u64> {
    let value = topic.settings.get(name).filter(|_| deletes_records(topic))?;
    value.parse().ok()
}

/// That of the least replicated partition.
/// A service that replicates below the Kafka protocol may list no replicas.
fn replication_factor(topic: &Topic) -> Option<u64> {
    let replicas = topic.partitions.values().map(|partition| partition.replicas as u64);
    replicas.min().filter(|replicas| *replicas > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Partition;

    fn topic(settings: &str, replicas: usize) -> Topic {
        let partition = |replicas| Partition { has_leader: true, replicas, in_sync: replicas };
        let settings = settings.split(' ').filter_map(|pair| pair.split_once('='));
        Topic {
            partitions: [(0, partition(3)), (1, partition(replicas))].into(),
            may_write: true,
            settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }

    #[test]
    fn warns_by_default_and_rejects_below_a_minimum() {
        let default = Durability { advised_replicas: 3, ..Durability::default() };
        let configured = Durability {
            minimum_retention: Some(Duration::from_hours(1)),
            minimum_replicas: Some(2),
            ..default
        };
        let is_only = |found: Vec<String>, start: &str| match start {
            "" => found.is_empty(),
            start => found.len() == 1 && found[0].starts_with(start),
        };

        // Each row has the topic's settings and replicas, the start of the default's warning, and
        // the start of the violation of the configured minimums. An empty text means none.
        #[rustfmt::skip]
        let table = [
            ("retention.ms=86400000", 3, "", ""),
            ("retention.ms=-1 retention.bytes=-1", 3, "", ""),
            ("retention.ms=3600000", 3, "retention.ms is 3600000,", ""),
            ("retention.ms=3599999", 3, "retention.ms is 3599999,", "retention.ms is 3599999,"),
            ("retention.ms=0 cleanup.policy=compact,delete", 3, "retention.ms is 0,", "retention.ms is 0,"),
            ("retention.ms=0 retention.bytes=1 cleanup.policy=compact", 3, "", ""),
            ("", 3, "", "minimum-retention is set"),
            ("retention.ms=-1", 2, "the replication factor is 2,", ""),
            ("retention.ms=-1", 1, "the replication factor is 1,", "the replication factor is 1,"),
            ("retention.ms=-1", 0, "", "minimum-replication-factor is set"),
        ];

        for (settings, replicas, warning, violation) in table {
            let topic = topic(settings, replicas);
            assert!(is_only(default.warnings(&topic), warning), "{topic:?}");
            assert!(is_only(configured.violations(&topic).collect(), violation), "{topic:?}");
            assert_eq!(default.violations(&topic).count(), 0, "{topic:?}");
            assert_eq!(configured.warnings(&topic), [""; 0], "{topic:?}");
        }

        let small = topic("retention.ms=-1 retention.bytes=1000", 3);
        assert!(is_only(configured.warnings(&small), "retention.bytes is 1000,"));
    }
}
