//! Reads topic metadata and checks that a topic can store events safely.
//!
//! Invariant: topics are never created. The class `BROKER_UNAVAILABLE` marks a transient failure,
//! as opposed to one that an operator must fix.

use crate::classify::class;
use crate::ffi::{describe_settings, describe_topics};
use crate::metadata::Topic;
use crate::options::Options;
use domain_core::failure::{Certainty, Failure, FailureClass};
use rdkafka::client::{Client, ClientContext};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::BTreeMap;
use std::time::Duration;

/// The settings that [`TopicBinding::check`] needs a value for.
const REQUIRED_SETTINGS: [&str; 4] = [
    "max.message.bytes",
    "min.insync.replicas",
    "cleanup.policy",
    "unclean.leader.election.enable",
];

/// A destination's topic and its required settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicBinding {
    /// The topic's name.
    pub topic: String,
    /// The minimum for the topic's `max.message.bytes`.
    pub message_bytes: u32,
    /// The minimum for the topic's `min.insync.replicas`.
    pub in_sync_replicas: u32,
}

/// Fetches the topics' metadata and settings. Blocks for up to four times `timeout`.
///
/// # Errors
/// The outer error means that a request failed; an inner error, that one topic is unusable.
pub fn inspect<C: ClientContext>(
    client: &Client<C>,
    topics: &[&str],
    timeout: Duration,
) -> Result<BTreeMap<String, Result<Topic, Failure>>, Failure> {
    describe(client, topics, timeout, Permissions::Include)
}

impl Options {
    /// Like [`inspect`], and adds the *declared* settings: values that the configuration supplies
    /// where the brokers report none. It does not ask for the principal's permissions, because
    /// Amazon MSK logs each missing one as a denial, so `may_write` is always true.
    ///
    /// # Errors
    /// Those of [`inspect`].
    #[doc(hidden)]
    pub fn inspect_settings<C: ClientContext>(
        &self,
        client: &Client<C>,
        name: &str,
        timeout: Duration,
    ) -> Result<Topic, Failure> {
        let found = describe(client, &[name], timeout, Permissions::Omit)?.remove(name);
        let mut topic = found.expect("each topic has an entry")?;
        self.fill_unreported(name, &mut topic);
        Ok(topic)
    }
}

/// Whether a description has the operations that the client may perform on the topic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Permissions {
    Include,
    Omit,
}

fn describe<C: ClientContext>(
    client: &Client<C>,
    topics: &[&str],
    timeout: Duration,
    permissions: Permissions,
) -> Result<BTreeMap<String, Result<Topic, Failure>>, Failure> {
    let with_permissions = permissions == Permissions::Include;
    let request_failed = |code| unanswered(Some(code));
    let mut found =
        describe_topics(client, topics, timeout, with_permissions).map_err(request_failed)?;
    let existing: Vec<_> =
        topics.iter().copied().filter(|name| matches!(found.get(*name), Some(Ok(_)))).collect();

    let mut settings = match existing.as_slice() {
        [] => BTreeMap::new(),
        existing => match describe_settings(client, existing, timeout) {
            // A service without DescribeConfigs reports no setting.
            Err(Code::UnsupportedFeature | Code::UnsupportedVersion) => {
                existing.iter().map(|name| ((*name).to_owned(), Ok(BTreeMap::new()))).collect()
            }
            described => described.map_err(request_failed)?,
        },
    };

    let results = topics.iter().map(|name| {
        let topic = found.remove(*name).unwrap_or(Err(Code::UnknownTopicOrPartition));
        let topic = topic.map_err(|code| refused(code, format!("topic {name}: {code}"))).and_then(
            |(mut topic, _)| {
                let settings = settings.remove(*name).unwrap_or(Err(Code::Fail));
                let unread = |code| {
                    format!(
                        "topic {name}: cannot read its configuration, \
                     which requires the DescribeConfigs ACL: {code}"
                    )
                };
                topic.settings = settings.map_err(|code| refused(code, unread(code)))?;
                Ok(topic)
            },
        );
        ((*name).to_owned(), topic)
    });
    Ok(results.collect())
}

/// The failure of a request that got no answer.
pub fn unanswered(code: Option<Code>) -> Failure {
    let code = code.unwrap_or(Code::Fail);
    refused(code, format!("no Kafka broker answered: {code}"))
}

/// The failure of a metadata request. A timeout or a demand to bootstrap again is classified as
/// `BROKER_UNAVAILABLE`, because it is transient.
pub(crate) fn refused(code: Code, reason: String) -> Failure {
    let class = match class(code) {
        FailureClass::DeadlineExceeded => FailureClass::BrokerUnavailable,
        _ if code == Code::RebootstrapRequired => FailureClass::BrokerUnavailable,
        class => class,
    };
    Failure::new(Certainty::NotAccepted, class, reason)
}

impl TopicBinding {
    /// Kafka's default `max.message.bytes`.
    pub const MESSAGE_BYTES: u32 = 1_048_588;

    /// Checks the topic's settings and the Write ACL. The options may allow compaction or a missing
    /// ACL.
    ///
    /// # Errors
    /// The missing ACL, or all unsuitable settings under their Kafka names.
    pub fn check(&self, topic: &Topic, options: &Options) -> Result<(), Failure> {
        let name = &self.topic;
        if !topic.may_write && !options.write_optional {
            let reason = format!("topic {name}: the principal lacks the Write ACL");
            return Err(Failure::new(Certainty::NotAccepted, FailureClass::Unauthorized, reason));
        }

        let value = |name: &str| topic.settings.get(name);
        let at_least = |name: &str, least: u32| {
            let value = value(name)?;
            let enough = value.parse::<u64>().is_ok_and(|found| found >= u64::from(least));
            (!enough).then(|| format!("{name} is {value}, but must be at least {least}"))
        };
        let exactly = |name: &str, needed: &str, why: &str| {
            let value = value(name)?;
            (value != needed).then(|| format!("{name} is {value}, but must be {needed} ({why})"))
        };

        // Since Kafka 4.2, an empty policy means infinite retention.
        let keeps_everything = value("cleanup.policy").is_some_and(String::is_empty);
        let mut unreported = REQUIRED_SETTINGS.to_vec();
        unreported.retain(|name| value(name).is_none());

        let findings = [
            at_least("max.message.bytes", self.message_bytes),
            at_least("min.insync.replicas", self.in_sync_replicas)
                .map(|finding| format!("{finding} (minimum-in-sync-replicas)")),
            // An aggregate's events share a key.
            exactly(
                "cleanup.policy",
                "delete",
                "compaction deletes an aggregate's earlier events; \
                 a destination accepts that with compaction = \"allowed\"",
            )
            .filter(|_| !options.compactable_topics.contains(name) && !keeps_everything),
            exactly(
                "unclean.leader.election.enable",
                "false",
                "an unclean election can lose acknowledged events",
            ),
            (!unreported.is_empty()).then(|| {
                format!(
                    "the brokers do not report {}; \
                     confirm each with the provider and set it under \
                     [destinations.NAME.declared] or \
                     [subscriptions.NAME.dead-letter-declared]",
                    unreported.join(", ")
                )
            }),
        ];

        let mut findings: Vec<_> = findings.into_iter().flatten().collect();
        findings.extend(options.durability_of(name).violations(topic));

        if findings.is_empty() {
            return Ok(());
        }

        let reason = format!("topic {name}: {}", findings.join("; "));
        Err(Failure::new(Certainty::NotAccepted, FailureClass::DestinationChanged, reason))
    }

    /// Checks that a partition currently accepts records.
    ///
    /// # Errors
    /// The partition is missing, has no leader or has too few in-sync replicas.
    pub fn check_partition(&self, topic: &Topic, partition: i32) -> Result<(), Failure> {
        let needed = topic.settings.get("min.insync.replicas");
        let needed = needed.and_then(|needed| needed.parse().ok()).unwrap_or(1);

        let (class, problem) = match topic.partitions.get(&partition) {
            None => (FailureClass::DestinationChanged, "no longer exists".to_owned()),
            Some(found) if !found.has_leader => {
                (FailureClass::BrokerUnavailable, "has no leader".to_owned())
            }
            // A service that replicates below the Kafka protocol may list no replicas.
            Some(found) if found.replicas > 0 && found.in_sync < needed => {
                let in_sync = found.in_sync;
                let problem =
                    format!("has {in_sync} in-sync replicas, but min.insync.replicas is {needed}");
                (FailureClass::BrokerUnavailable, problem)
            }
            Some(_) => return Ok(()),
        };
        let reason = format!("topic {}: partition {partition} {problem}", self.topic);
        Err(Failure::new(Certainty::NotAccepted, class, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Partition;

    fn topic(changes: &[(&str, &str)]) -> Topic {
        let mut settings: BTreeMap<_, _> = [
            ("max.message.bytes", "1048588"),
            ("min.insync.replicas", "2"),
            ("cleanup.policy", "delete"),
            ("unclean.leader.election.enable", "false"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        for (name, value) in changes {
            settings.insert((*name).to_owned(), (*value).to_owned());
        }

        let partition = |has_leader, in_sync| Partition { has_leader, replicas: 3, in_sync };
        Topic {
            partitions: [
                (0, partition(true, 2)),
                (1, partition(false, 0)),
                (2, partition(true, 1)),
            ]
            .into(),
            may_write: true,
            settings,
        }
    }

    const BINDING: fn() -> TopicBinding = || TopicBinding {
        topic: "shop.events".to_owned(),
        message_bytes: TopicBinding::MESSAGE_BYTES,
        in_sync_replicas: 2,
    };

    #[test]
    fn reports_every_setting_of_a_topic_that_differs() {
        assert_eq!(BINDING().check(&topic(&[]), &Options::default()), Ok(()));
        let changed = topic(&[
            ("max.message.bytes", "1000"),
            ("min.insync.replicas", "1"),
            ("cleanup.policy", "compact,delete"),
            ("unclean.leader.election.enable", "true"),
        ]);
        let failure = BINDING().check(&changed, &Options::default()).expect_err("it differs");
        assert_eq!(failure.class, FailureClass::DestinationChanged);

        for name in changed.settings.keys() {
            assert!(failure.reason.contains(name.as_str()), "{failure}");
        }
    }

    #[test]
    fn a_declaration_covers_an_unreported_setting_but_not_an_unsafe_one() {
        let mut options = Options::default();
        options.declared_settings.insert("t".to_owned(), topic(&[]).settings);
        for name in topic(&[]).settings.keys() {
            let mut unreported = topic(&[]);
            unreported.settings.remove(name);
            options.fill_unreported("another", &mut unreported);
            let reason = BINDING().check(&unreported, &Options::default()).unwrap_err().reason;
            assert!(reason.contains(&format!("do not report {name};")), "{reason}");

            options.fill_unreported("t", &mut unreported);
            assert_eq!(BINDING().check(&unreported, &Options::default()), Ok(()));

            let mut reported = topic(&[(name, "1")]);
            options.fill_unreported("t", &mut reported);
            let reason = BINDING().check(&reported, &Options::default()).unwrap_err().reason;
            assert!(reason.contains(&format!("{name} is 1,")), "{reason}");
        }
    }

    #[test]
    fn a_partition_without_listed_replicas_needs_only_a_leader() {
        let mut topic = topic(&[]);
        topic.partitions.insert(0, Partition { has_leader: true, replicas: 0, in_sync: 0 });
        assert_eq!(BINDING().check_partition(&topic, 0), Ok(()));
    }

    #[test]
    fn distinguishes_an_unavailable_partition_from_a_missing_one() {
        let classes = [0, 1, 2, 3].map(|partition| {
            let checked = BINDING().check_partition(&topic(&[]), partition);
            checked.err().map(|failure| failure.class)
        });
        assert_eq!(
            classes,
            [
                None,
                Some(FailureClass::BrokerUnavailable),
                Some(FailureClass::BrokerUnavailable),
                Some(FailureClass::DestinationChanged),
            ]
        );
    }
}
