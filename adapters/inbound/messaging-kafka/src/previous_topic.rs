//! Decides when a subscription has finished a topic that its destination no longer publishes to.
//!
//! Invariant: the topic is finished only when the checkpoints (the offsets saved in the database)
//! of all its partitions have reached the end of the log, or when the topic is deleted and an
//! operator has accepted the loss by resetting the subscription's offsets.

use crate::inspector::Inspector;
use application_core::clock::Timer as _;
use application_core::inbox::ports::{
    AttachOutcome, MemberReport, PartitionReport, PartitionState, TopicState,
};
use application_core::store::StoreError;
use domain_core::topic::TopicIdentity;
use library_consumer::member::Member;
use library_consumer::source::SourceError;
use library_consumer::time::Sleep;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often the progress in the topic is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A restarting broker can briefly deny that a topic exists.
const MISSING_GRACE: Duration = Duration::from_secs(5);
/// Stands for the partition count of a deleted topic. The store moves the stored records of
/// partitions beyond the count, so with this one it moves none.
const UNKNOWN_PARTITION_COUNT: i32 = i32::MAX;

/// Watches a previous topic while `member`, a process of the subscription, consumes it.
pub(crate) struct PreviousTopicWatch<'a> {
    pub(crate) member: &'a Member,
    /// Reads the topic's metadata from the broker.
    pub(crate) inspector: &'a Inspector,
}

/// The operator's decision about a deleted topic.
#[derive(PartialEq, Eq)]
enum Loss {
    Accepted,
    Undecided,
}

impl PreviousTopicWatch<'_> {
    /// Completes when the topic is finished. Broker and store errors are ignored, because the
    /// consumer that runs meanwhile reports them.
    pub(crate) async fn wait_until_finished(&self) {
        let mut end = None::<TopicEnd>;
        let mut missing_since = None::<Instant>;
        loop {
            match self.inspector.describe().await {
                Ok((identity, partitions)) => {
                    missing_since = None;
                    // Measured once, because another destination may still be publishing to the
                    // topic.
                    if end.as_ref().is_none_or(|end| end.identity != identity) {
                        end = TopicEnd::measure(self.inspector, identity, partitions).await;
                    }
                    if let Some(end) = &end
                        && self.read_state().await.is_ok_and(|state| end.is_reached_by(&state))
                    {
                        return;
                    }
                }
                Err(SourceError::Missing { .. }) => {
                    let missing_for = missing_since.get_or_insert_with(Instant::now).elapsed();
                    if missing_for > MISSING_GRACE
                        && self.report_deletion().await.is_ok_and(|loss| loss == Loss::Accepted)
                    {
                        return;
                    }
                }
                Err(SourceError::Unavailable { .. }) => missing_since = None,
            }
            Sleep.sleep(POLL_INTERVAL).await;
        }
    }

    /// The subscription's stored progress. The store returns it for any report, and an empty one
    /// changes nothing.
    async fn read_state(&self) -> Result<TopicState, StoreError> {
        self.send(&MemberReport::default()).await
    }

    /// Reports every partition of the deleted topic as truncated, which asks for an operator,
    /// unless an operator has already reset them all.
    async fn report_deletion(&self) -> Result<Loss, StoreError> {
        let Member { topic, group, stores, status, .. } = self.member;
        // Attaching returns the stored state of the topic, whose identity can no longer be read.
        let unknown = TopicIdentity::default();
        let attached =
            stores.topics.attach(topic, group, &unknown, UNKNOWN_PARTITION_COUNT).await?;
        let AttachOutcome::Ready(mut state) = attached else {
            return Ok(Loss::Undecided);
        };

        // Every topic has partition 0, even if the subscription has saved no checkpoint for it.
        state.partitions.entry(0).or_default();
        if state.partitions.values().all(is_reset) {
            return Ok(Loss::Accepted);
        }

        let truncated = |partition: &i32| PartitionReport {
            partition: *partition,
            offsets: None,
            truncated: true,
        };
        let report = MemberReport {
            revision: state.stamp.revision,
            reason: Some(format!(
                "the previous topic {topic} was deleted before it was read to its end"
            )),
            partitions: state.partitions.keys().map(truncated).collect(),
        };
        status.checkpointed(&self.send(&report).await?);
        Ok(Loss::Undecided)
    }

    /// Stores a report on the topic's partitions, and returns the subscription's stored progress.
    async fn send(&self, report: &MemberReport) -> Result<TopicState, StoreError> {
        self.member.stores.topics.checkpoint(&self.member.topic, &self.member.group, report).await
    }
}

/// Whether an operator has reset the partition, and nothing has been saved for it since.
fn is_reset(partition: &PartitionState) -> bool {
    let was_ever_reset = partition.reset_revision > 0;
    was_ever_reset && partition.checkpoint.is_none() && !partition.truncated
}

/// The end offsets of all partitions of a topic. A topic that is recreated has another `identity`.
struct TopicEnd {
    identity: TopicIdentity,
    offsets: BTreeMap<i32, i64>,
}

impl TopicEnd {
    /// `None` unless the end of every partition could be read.
    async fn measure(
        inspector: &Inspector,
        identity: TopicIdentity,
        partitions: i32,
    ) -> Option<Self> {
        let found = inspector.bounds((0..partitions).collect()).await.ok()?;
        let end = |partition| Some((partition, found.get(&partition)?.end));
        let offsets = (0..partitions).map(end).collect::<Option<BTreeMap<_, _>>>()?;
        (!offsets.is_empty()).then_some(Self { identity, offsets })
    }

    fn is_reached_by(&self, state: &TopicState) -> bool {
        let is_same_topic = state.stamp.identity.change_to(&self.identity).is_none();
        is_same_topic
            && self.offsets.iter().all(|(partition, end)| {
                let saved = state.partitions.get(partition);
                saved.is_some_and(|saved| !saved.truncated && saved.checkpoint >= Some(*end))
            })
    }
}
