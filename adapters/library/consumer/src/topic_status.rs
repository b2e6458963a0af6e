//! Records and logs the problems of a consumer's topic, such as a recreation, another cluster or a
//! truncated log.
//!
//! Invariant: a *truncated* partition, whose next offset has left the log, stays stopped until the
//! consumer rejoins.

use crate::log::report;
use crate::status::ConsumerStatus;
use crate::sync::lock;
use application_core::inbox::ports::TopicState;
use domain_core::severity::code;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A partition that waits for the schema registry repeats its report every second.
const REGISTRY_REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// A change of the topic that an operator should know about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicIncident {
    /// The runbook's name.
    pub code: &'static str,
    /// Whether consumption has stopped until an operator acts.
    pub blocking: bool,
    /// What happened and what to do.
    pub text: String,
}

/// The message of each problem that the topic has now. Setting one to `None` clears the problem.
#[derive(Debug, Default)]
pub(crate) struct TopicStatus {
    unavailable: Option<String>,
    /// Why the database may be a copy of another, which keeps it out of the consumer group.
    copy: Option<String>,
    cluster_changed: Option<String>,
    recreated: Option<String>,
    /// A long wait at records that only another replica accepts.
    waits_for_peer: Option<String>,
    truncated: BTreeSet<i32>,
    /// The latest reason why a record waited for the schema registry, and when.
    registry: Option<(String, Instant)>,
}

impl ConsumerStatus {
    /// A database copy, cluster change or truncation that stops the consumer, a recreation during
    /// the last hour, and a lasting wait for a replica with other contracts.
    pub fn topic_incidents(&self) -> Vec<TopicIncident> {
        let status = lock(&self.topic);
        let truncated =
            (!status.truncated.is_empty()).then(|| self.describe_truncation(&status.truncated));

        let blocking = |code: &'static str, text: Option<String>| {
            text.map(|text| TopicIncident { code, blocking: true, text })
        };
        let non_blocking = |code: &'static str, text: Option<String>| {
            text.map(|text| TopicIncident { code, blocking: false, text })
        };

        [
            blocking(code::DATABASE_COPY, status.copy.clone()),
            blocking(code::CLUSTER_CHANGED, status.cluster_changed.clone()),
            blocking(code::LOG_TRUNCATED, truncated),
            non_blocking(code::TOPIC_RECREATED, status.recreated.clone()),
            // An unready replica would halt the rolling deploy that it waits for.
            non_blocking(code::CONSUMER_WAITS, status.waits_for_peer.clone()),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    /// The messages of the topic's problems that stall the consumer.
    pub(crate) fn topic_reasons(&self) -> Vec<String> {
        let registry = self.registry_outage();
        let blocking = self.topic_incidents().into_iter().filter(|incident| incident.blocking);
        blocking
            .map(|incident| incident.text)
            .chain(lock(&self.topic).unavailable.clone())
            .chain(registry)
            .collect()
    }

    fn registry_outage(&self) -> Option<String> {
        let (reason, at) = lock(&self.topic).registry.clone()?;
        (at.elapsed() < REGISTRY_REPORT_LIFETIME).then_some(reason)
    }

    pub(crate) fn registry_unavailable(&self, reason: &str) {
        if self.registry_outage().is_none() {
            report!(self, warn, code::CONSUMER_WAITS, "{reason}");
        }
        lock(&self.topic).registry = Some((reason.to_owned(), Instant::now()));
    }

    /// Clears all problems when the consumer rejoins, except those in its stored `state`.
    pub(crate) fn attached(&self, state: &TopicState) {
        *lock(&self.topic) = TopicStatus::default();
        self.checkpointed(state);
    }

    /// Takes over the truncations and any recent recreation from the state that the store returned.
    #[doc(hidden)]
    pub fn checkpointed(&self, state: &TopicState) {
        for (partition, _) in state.partitions.iter().filter(|(_, partition)| partition.truncated) {
            self.truncated(*partition);
        }
        let text = state
            .recent_loss
            .as_ref()
            .map(|loss| format!("the topic was recreated and is read from its start: {loss}"));
        if let Some(text) = update(&mut lock(&self.topic).recreated, text) {
            report!(self, warn, code::TOPIC_RECREATED, "{text}");
        }
    }

    #[doc(hidden)]
    pub fn topic_unavailable(&self, reason: Option<String>) {
        if let Some(reason) = update(&mut lock(&self.topic).unavailable, reason) {
            report!(self, warn, code::CONSUMER_WAITS, reason, "cannot verify the topic; retrying");
        }
    }

    pub(crate) fn waits_for_peer(&self, reason: Option<String>) {
        if let Some(reason) = update(&mut lock(&self.topic).waits_for_peer, reason) {
            report!(self, warn, code::CONSUMER_WAITS, "{reason}");
        }
    }

    #[doc(hidden)]
    pub fn refused_as_copy(&self, reason: Option<String>) {
        if let Some(reason) = update(&mut lock(&self.topic).copy, reason) {
            report!(self, warn, code::DATABASE_COPY, "{reason}");
        }
    }

    #[doc(hidden)]
    pub fn joins_unchecked(&self, reason: &str) {
        report!(
            self,
            warn,
            code::CONSUMER_WAITS,
            reason,
            "joining the group without checking for a database copy"
        );
    }

    pub(crate) fn cluster_changed(&self, reason: String) {
        self.topic_unavailable(None);
        if let Some(reason) = update(&mut lock(&self.topic).cluster_changed, Some(reason)) {
            report!(self, error, code::CLUSTER_CHANGED, "{reason}");
        }
    }

    pub(crate) fn truncated(&self, partition: i32) {
        if lock(&self.topic).truncated.insert(partition) {
            report!(
                self,
                error,
                code::LOG_TRUNCATED,
                partition,
                "{}",
                self.describe_truncation(&[partition].into())
            );
        }
    }

    #[doc(hidden)]
    pub fn is_truncated(&self, partition: i32) -> bool {
        lock(&self.topic).truncated.contains(&partition)
    }

    fn describe_truncation(&self, partitions: &BTreeSet<i32>) -> String {
        let partitions: Vec<_> = partitions.iter().map(i32::to_string).collect();
        format!(
            "consumption is stalled on partition {}: the log no longer contains the next offset; `countersign subscriptions reset {}` \
             accepts the loss and resumes at the start of the log",
            partitions.join(", "),
            self.log.subscription
        )
    }
}

/// Stores a text and returns it if it is new.
fn update(slot: &mut Option<String>, text: Option<String>) -> Option<&str> {
    let changed = *slot != text;
    *slot = text;
    slot.as_deref().filter(|_| changed)
}
