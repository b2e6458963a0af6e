//! A client that reads metadata, offsets or records without joining a group. It verifies that
//! answers came from the expected cluster, because another one can take over a broker's address.

use crate::client_watch::ClientWatch;
use crate::connection::Connection;
use crate::probe::Diagnostics;
use domain_core::failure::Failure;
use rdkafka::TopicPartitionList;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult};
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A consumer with its [`ClientWatch`]. An answer counts only once [`Self::verify`] has passed.
pub struct WatchedConsumer {
    consumer: Arc<BaseConsumer<Diagnostics>>,
    watch: Arc<ClientWatch>,
}

impl WatchedConsumer {
    /// `config` must come from [`crate::client_config`].
    ///
    /// # Errors
    /// The client or one of its threads could not be created.
    pub fn new(connection: &Connection, config: &ClientConfig) -> KafkaResult<Self> {
        let mut config = config.clone();
        let watch = ClientWatch::new(connection, &mut config)?;
        let context = Diagnostics::default().watched_by(&watch);
        let consumer = connection.create(&config, context, BaseConsumer::client)?;
        Ok(Self { consumer, watch })
    }

    /// Passes the queued events to the client's context, and returns the errors among them.
    /// It discards fetched records.
    pub fn serve_events(&self) -> Vec<KafkaError> {
        let mut errors = Vec::new();
        loop {
            let log_lines_before = self.watch.log_lines();
            match self.consumer.poll(Duration::ZERO) {
                Some(event) => errors.extend(event.err()),
                None if self.watch.log_lines() == log_lines_before => return errors,
                // A poll that served a log line also returns nothing, so more events may follow.
                None => {}
            }
        }
    }

    /// Checks that the answers so far, including those of these partitions' leaders, came from the
    /// right cluster, and returns its id. It blocks, and discards fetched records.
    ///
    /// # Errors
    /// Those of [`ClientWatch::verify`].
    pub fn verify(&self, topic: &str, partitions: &[i32]) -> Result<Option<String>, Failure> {
        self.serve_events();
        self.watch.confirm_leaders(self.client(), topic, partitions, Instant::now());
        self.watch.verify(self.client())
    }

    /// Fetches the group's committed offsets in one topic. It blocks for up to twice the timeout.
    ///
    /// # Errors
    /// The request failed.
    pub fn fetch_commits(
        &self,
        topic: &str,
        partitions: TopicPartitionList,
        timeout: Duration,
    ) -> KafkaResult<TopicPartitionList> {
        // A new client logs in to a bootstrap server, an advertised broker and the coordinator in
        // turn. Three slow logins do not fit into one timeout, so a metadata request goes first.
        self.consumer.fetch_metadata(Some(topic), timeout)?;
        self.consumer.committed_offsets(partitions, timeout)
    }

    /// Resolves timestamps or logical offsets in one topic, and verifies the answer.
    ///
    /// # Errors
    /// The request failed, or another cluster answered it.
    pub fn list_offsets(
        &self,
        topic: &str,
        request: TopicPartitionList,
        timeout: Duration,
    ) -> KafkaResult<TopicPartitionList> {
        let response = self.consumer.offsets_for_times(request, timeout)?;
        let partitions =
            Vec::from_iter(response.elements().iter().map(|element| element.partition()));
        match self.verify(topic, &partitions) {
            Ok(_) => Ok(response),
            Err(failure) => Err(KafkaError::Subscription(failure.reason)),
        }
    }

    /// The diagnosis of a request's error, or else its own text. It discards fetched records.
    pub fn explain(&self, error: &KafkaError) -> String {
        self.serve_events();
        self.watch
            .connections
            .diagnose(error)
            .map_or_else(|| error.to_string(), |failure| failure.reason)
    }

    /// Whether the client has reached another cluster; see [`ClientWatch::is_foreign`].
    pub fn is_foreign(&self) -> bool {
        self.watch.is_foreign(self.client())
    }

    /// Whether the client must be replaced. Ask after each failed request.
    /// It blocks for a second or two.
    pub fn is_outdated(&self, topic: &str) -> bool {
        self.serve_events();
        self.watch.is_outdated(self.client(), topic)
    }
}

impl Deref for WatchedConsumer {
    type Target = BaseConsumer<Diagnostics>;

    fn deref(&self) -> &Self::Target {
        &self.consumer
    }
}
