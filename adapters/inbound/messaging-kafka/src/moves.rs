//! Follows a destination (a named target of events) to a new topic. A member, which is one process
//! of a subscription, reads each previous topic to its end, and then the configured one.
//!
//! Invariant: a member never reads a topic while an earlier one is unfinished, so each key's events
//! stay in order. [`PreviousTopicWatch`] decides when a topic is finished.

use crate::member::KafkaMember;
use crate::previous_topic::PreviousTopicWatch;
use application_core::clock::Timer as _;
use application_core::inbox::consume::chain;
use application_core::stop::Stopped;
use application_core::store::StoreError;
use library_consumer::changes::Changes;
use library_consumer::time::Sleep;
use library_consumer::{ConsumerError, Start};
use std::time::{Duration, Instant};

/// How often a running consumer checks whether its destination has moved.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failed store call.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A database outage shorter than this is not reported.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);

/// Why a member stopped consuming a topic.
#[derive(PartialEq, Eq)]
enum Ended {
    /// The process is shutting down.
    Stopped,
    /// Another topic is next.
    TopicChange,
}

impl KafkaMember {
    /// Consumes until `stop` completes.
    pub(crate) async fn follow_topics(&self, mut stop: Stopped) -> Result<(), ConsumerError> {
        let moves = &*self.member.stores.moves;
        let configured = self.member.topic.as_str();
        loop {
            // The unfinished previous topics, oldest first.
            let previous = tokio::select! {
                () = &mut stop => return Ok(()),
                previous = self.retry(|| moves.previous_topics(configured, &self.moved_from)) => previous?,
            };
            let Some(oldest) = previous.first() else {
                match self.consume_until(&mut stop, self.wait_for_move()).await? {
                    Ended::Stopped => return Ok(()),
                    Ended::TopicChange => continue,
                }
            };

            if !oldest.is_read && self.read_to_end(&oldest.name, &mut stop).await? == Ended::Stopped
            {
                return Ok(());
            }

            // Record that the topic is finished, and hand its stored records to the next one.
            let next = previous.get(1).map_or(configured, |next| next.name.as_str());
            tokio::select! {
                () = &mut stop => return Ok(()),
                moved = self.retry(|| moves.complete_move(&oldest.name, next, &self.member.group)) => moved?,
            }
        }
    }

    /// Consumes a previous topic until it is finished.
    async fn read_to_end(&self, topic: &str, stop: &mut Stopped) -> Result<Ended, ConsumerError> {
        let subscription = self.member.consumer.id.as_str();
        tracing::info!(subscription, topic, "reading the previous topic to its end");

        let mut reader = self.clone();
        reader.member.topic = topic.to_owned();
        reader.member.start = Start::Earliest;

        let inspector = reader.inspector(topic).map_err(ConsumerError::Client)?;
        let watch = PreviousTopicWatch { member: &reader.member, inspector: &inspector };
        reader.consume_until(stop, watch.wait_until_finished()).await
    }

    /// Consumes this member's topic until `stop` or `topic_change` completes.
    async fn consume_until(
        &self,
        stop: &mut Stopped,
        topic_change: impl Future<Output = ()>,
    ) -> Result<Ended, ConsumerError> {
        let mut ended = Ended::Stopped;
        let end = async {
            ended = tokio::select! {
                () = stop => Ended::Stopped,
                () = topic_change => Ended::TopicChange,
            };
        };
        Box::pin(self.consume(end)).await?;
        Ok(ended)
    }

    /// Completes when the configured topic has an unfinished predecessor. Store errors are ignored,
    /// because the consumer that runs meanwhile reports them.
    async fn wait_for_move(&self) {
        let moves = &*self.member.stores.moves;
        // The query is skipped while the database has not changed since the last one.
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
            Sleep.sleep(RETRY_INTERVAL).await;
        }
    }
}
