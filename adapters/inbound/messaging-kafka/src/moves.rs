//! Follows a destination to a new topic: reads each previous topic to its end, then the configured
//! one.
//!
//! Invariant: a previous topic is finished only when the checkpoints (the offsets saved in the
//! database) of all its partitions have reached the end of the log, or when an operator has
//! accepted that the topic is gone.

use crate::inspector::Inspector;
use crate::member::KafkaMember;
use application_core::clock::Timer as _;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::{
    AttachOutcome, MemberReport, PartitionReport, PartitionState, TopicMoveStore, TopicStore,
};
use application_core::stop::Stopped;
use application_core::store::StoreError;
use domain_core::topic::TopicIdentity;
use library_consumer::changes::Changes;
use library_consumer::source::SourceError;
use library_consumer::time::Sleep;
use library_consumer::{ConsumerError, Start};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often a running consumer checks whether its destination has moved.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// How often the progress in a previous topic is checked, and the pause after a failed request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A database outage shorter than this is not reported.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);
/// A restarting broker can briefly deny that a topic exists.
const MISSING_GRACE: Duration = Duration::from_secs(5);

impl KafkaMember {
    /// Consumes until `stop` completes.
    pub(crate) async fn follow_topics(&self, mut stop: Stopped) -> Result<(), ConsumerError> {
        let topics = &*self.member.stores.topics;
        let moves = &*self.member.stores.moves;
        let topic = self.member.topic.as_str();
        loop {
            let previous = tokio::select! {
                () = &mut stop => return Ok(()),
                previous = self.retry(|| moves.previous_topics(topic, &self.moved_from)) => previous?,
            };
            let Some(old) = previous.first() else {
                if self.consume_until(&mut stop, self.moved(moves)).await? {
                    continue;
                }
                return Ok(());
            };

            if !old.is_read {
                let subscription = self.member.consumer.id.as_str();
                tracing::info!(
                    subscription,
                    topic = old.name,
                    "reading the previous topic to its end"
                );

                let reader = self.on_topic(&old.name);
                let inspector = reader.inspector(&old.name).map_err(ConsumerError::Client)?;
                let finished = reader.finished(topics, &inspector);
                if !reader.consume_until(&mut stop, finished).await? {
                    return Ok(());
                }
            }

            let next = previous.get(1).map_or(topic, |next| next.name.as_str());
            tokio::select! {
                () = &mut stop => return Ok(()),
                moved = self.retry(|| moves.complete_move(&old.name, next, &self.member.group)) => moved?,
            }
        }
    }

    /// Consumes until `stop` or `condition` completes, and returns whether it was `condition`.
    async fn consume_until(
        &self,
        stop: &mut Stopped,
        condition: impl Future<Output = ()>,
    ) -> Result<bool, ConsumerError> {
        let mut is_met = false;
        let end = async {
            is_met = tokio::select! {
                () = stop => false,
                () = condition => true,
            };
        };
        Box::pin(self.consume(end)).await?;
        Ok(is_met)
    }

    fn on_topic(&self, topic: &str) -> Self {
        let mut reader = self.clone();
        reader.member.topic = topic.to_owned();
        reader.member.start = Start::Earliest;
        reader
    }

    /// Completes when the configured topic has an unfinished predecessor.
    /// `consume` reports store errors meanwhile.
    async fn moved(&self, moves: &dyn TopicMoveStore) {
        let mut changes = Changes::of(&*self.member.stores.checkpoints);
        loop {
            Sleep.sleep(WATCH_INTERVAL).await;
            if changes.any()
                && let Ok(previous) =
                    moves.previous_topics(&self.member.topic, &self.moved_from).await
            {
                if !previous.is_empty() {
                    return;
                }
                changes.polled();
            }
        }
    }

    /// Completes when this member's topic is finished.
    /// `consume` reports broker and store errors meanwhile.
    async fn finished(&self, topics: &dyn TopicStore, inspector: &Inspector) {
        let mut end = None::<TopicEnd>;
        let mut missing_since = None::<Instant>;
        loop {
            let finished = match inspector.describe().await {
                Ok((identity, partitions)) => {
                    missing_since = None;
                    // Measured once, because another destination may still be publishing to the
                    // topic.
                    if end.as_ref().is_none_or(|end| end.identity != identity) {
                        end = TopicEnd::measure(inspector, identity, partitions).await;
                    }
                    self.has_reached(topics, end.as_ref()).await
                }
                Err(SourceError::Missing { .. }) => {
                    missing_since.get_or_insert_with(Instant::now).elapsed() > MISSING_GRACE
                        && self.is_loss_accepted(topics).await.unwrap_or(false)
                }
                Err(SourceError::Unavailable { .. }) => {
                    missing_since = None;
                    false
                }
            };

            if finished {
                return;
            }
            Sleep.sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_reached(&self, topics: &dyn TopicStore, end: Option<&TopicEnd>) -> bool {
        // An empty report only reads the state.
        let topic = &self.member.topic;
        let empty = MemberReport::default();
        let (Some(end), Ok(state)) =
            (end, topics.checkpoint(topic, &self.member.group, &empty).await)
        else {
            return false;
        };

        state.stamp.identity.change_to(&end.identity).is_none()
            && end.offsets.iter().all(|(partition, end)| {
                let saved = state.partitions.get(partition);
                saved.is_some_and(|saved| !saved.truncated && saved.checkpoint >= Some(*end))
            })
    }

    /// Treats a deleted topic as a truncated log, and returns whether an operator has reset the
    /// subscription since.
    async fn is_loss_accepted(&self, topics: &dyn TopicStore) -> Result<bool, StoreError> {
        let topic = &self.member.topic;
        let unknown = TopicIdentity::default();
        let attached = topics.attach(topic, &self.member.group, &unknown, i32::MAX);
        let AttachOutcome::Ready(mut state) = attached.await? else {
            return Ok(false);
        };

        state.partitions.entry(0).or_default();
        let is_reset = |state: &PartitionState| {
            state.reset_revision > 0 && state.checkpoint.is_none() && !state.truncated
        };
        if state.partitions.values().all(is_reset) {
            return Ok(true);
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
        let state = topics.checkpoint(topic, &self.member.group, &report).await?;
        self.member.status.checkpointed(&state);
        Ok(false)
    }

    /// Repeats a store call until the store answers.
    async fn retry<T, F>(&self, call: impl Fn() -> F) -> Result<T, ConsumerError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let start = Instant::now();
        loop {
            match call().await {
                Ok(value) => return Ok(value),
                Err(error @ StoreError::Refused { .. }) => return Err(ConsumerError::Store(error)),
                Err(error) if start.elapsed() > OUTAGE_GRACE => {
                    self.member.status.topic_unavailable(Some(chain(&error)));
                }
                Err(_) => {}
            }
            Sleep.sleep(POLL_INTERVAL).await;
        }
    }
}

/// The end offsets of all partitions of one topic incarnation.
struct TopicEnd {
    identity: TopicIdentity,
    offsets: BTreeMap<i32, i64>,
}

impl TopicEnd {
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
}
