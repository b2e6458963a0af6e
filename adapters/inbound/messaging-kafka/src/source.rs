//! Implements [`TopicSource`] for Kafka, from which a *member* (one process of a subscription) gets
//! its records. A client that fetches no records looks up the topic's identity, offsets and
//! retention (`inspector`), and one that joins the group reads it (`poll_loop`).

use crate::configuration::ClientSettings;
use crate::dead_letters::DeadLetterTopic;
use crate::inspector::{Inspector, PartitionOffsets};
use crate::start_offsets::{StartOffsets, Unresolved};
use application_core::inbox::consume::DeadLetters;
use application_core::inbox::replay::Stop;
use domain_core::topic::TopicIdentity;
use library_consumer::member::Member;
use library_consumer::session::Session;
use library_consumer::shared::Shared;
use library_consumer::source::{Commits, SourceError, SourceFactory, TopicSource};
use library_consumer::{ConsumerError, Start};
use library_kafka::{Options, WatchedConsumer};
use rdkafka::consumer::Consumer as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

struct KafkaSource {
    member: Member,
    settings: ClientSettings,
    inspector: Inspector,
}

impl SourceFactory for ClientSettings {
    fn open(&self, member: &Member) -> Result<Box<dyn TopicSource>, SourceError> {
        let inspector = Inspector::new(&self.connection, &member.topic, &member.group)
            .map_err(SourceError::unavailable)?;
        Ok(Box::new(KafkaSource { member: member.clone(), settings: self.clone(), inspector }))
    }
}

#[async_trait::async_trait]
impl TopicSource for KafkaSource {
    async fn identify(&self) -> Result<(TopicIdentity, i32), SourceError> {
        self.inspector.describe().await
    }

    async fn offsets(
        &self,
        partitions: Vec<i32>,
        commits: Commits,
    ) -> Result<BTreeMap<i32, PartitionOffsets>, SourceError> {
        match commits {
            Commits::Read => {
                self.inspector.offsets(partitions).await.map_err(SourceError::unavailable)
            }
            Commits::Omit => {
                // Only the commits need the group's client.
                self.inspector.close_group_client();
                self.inspector.bounds(partitions).await
            }
        }
    }

    async fn resolve_start(&self, start: &Start, partitions: i32) -> Result<Vec<i64>, SourceError> {
        let offsets = StartOffsets::new(&self.member, &self.settings, partitions);
        let start = start.clone();
        blocking(move || offsets.resolve(&start)).await
    }

    async fn commit_start(&self, first: &[i64], stamp: &str) -> Result<(), SourceError> {
        let partitions = i32::try_from(first.len()).map_err(SourceError::unavailable)?;
        let offsets = StartOffsets::new(&self.member, &self.settings, partitions);
        let (first, stamp) = (first.to_vec(), stamp.to_owned());
        blocking(move || Ok(offsets.commit(&first, &stamp)?)).await
    }

    async fn retention(&self) -> Result<Option<Duration>, SourceError> {
        let mut topics = vec![self.member.topic.clone()];
        topics.extend(self.member.dead_letter_topic.clone());
        let options = self.settings.options.clone();

        // A failure is usually a missing ACL or setting, which is no reason to check the client.
        let request = self
            .inspector
            .ask(move |client, _, timeout| Ok(retention(client, &topics, &options, timeout)));
        request.await?
    }

    fn dead_letters(&self, session: &Arc<Session>) -> Option<Arc<dyn DeadLetters>> {
        let topic = self.member.dead_letter_topic.as_ref()?;
        let consumer = &self.member.consumer;
        Some(Arc::new(DeadLetterTopic::new(consumer, &self.settings, session, topic)))
    }

    async fn run(&self, shared: Arc<Shared>, stop: Stop<'_>) -> Result<(), ConsumerError> {
        crate::poll_loop::run(&self.member, &self.settings, shared, stop).await
    }
}

async fn blocking<T: Send + 'static>(
    request: impl FnOnce() -> Result<T, Unresolved> + Send + 'static,
) -> Result<T, SourceError> {
    let result = tokio::task::spawn_blocking(request).await.map_err(SourceError::unavailable)?;
    result.map_err(SourceError::unavailable)
}

/// The longest retention of these topics; `None` if one keeps its records for ever.
fn retention(
    client: &WatchedConsumer,
    topics: &[String],
    options: &Options,
    timeout: Duration,
) -> Result<Option<Duration>, SourceError> {
    let mut longest = Duration::ZERO;
    for name in topics {
        let topic = options
            .inspect_settings(client.client(), name, timeout)
            .map_err(SourceError::unavailable)?;

        // Without `delete`, `retention.ms` does not apply.
        if topic.settings.get("cleanup.policy").is_some_and(|policy| !policy.contains("delete")) {
            return Ok(None);
        }

        let millis = topic.settings.get("retention.ms");
        let millis: i64 = millis.and_then(|millis| millis.parse().ok()).ok_or_else(|| {
            SourceError::unavailable(format!(
                "topic {name} does not report retention.ms; \
                 declare its value in the configuration"
            ))
        })?;
        // A negative value means that there is no limit.
        let Ok(millis) = u64::try_from(millis) else {
            return Ok(None);
        };
        longest = longest.max(Duration::from_millis(millis));
    }
    Ok(Some(longest))
}
