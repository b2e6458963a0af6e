//! Connects the replay use case to Kafka. A *replay* is an operator's request to consume a range of
//! a subscription's topic, or of its dead-letter topic, again.
//!
//! [`Replays`] decides what to do. For each request it opens a session here, which looks up the
//! range's offsets, counts its records for the preview, and consumes them with a second [`Member`].
//! The subscription's normal consumer, called *live*, keeps running meanwhile.
//!
//! Invariant: a replay uses its own consumer group, and no blocking call runs on the async runtime.

mod reader;

use crate::checkpoints::store_of;
use crate::configuration::Configuration;
use crate::log::report;
use crate::member::Member;
use crate::status::ConsumerStatus;
use crate::sync::{DropOffThread, StopOnDrop, lock};
use crate::time::{Sleep, Uptime};
use application_core::inbox::consume::chain;
use application_core::inbox::ports::{CommitOrigin, Inbox, OffsetRange, Replay};
use application_core::inbox::replay::{
    Bounds, Broker, Observation, Observer, Plan, Replays, Session, Stop, Tally,
};
use domain_core::severity::code;
use domain_core::topic::TopicIdentity;
use library_kafka::creation_failure;
use rdkafka::error::KafkaResult;
use reader::Reader;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

/// The use case's ports, on the connection of a live consumer.
struct Ports<'a> {
    live: &'a Member,
}

/// One replay's access to Kafka.
struct KafkaSession<'a> {
    live: &'a Member,
    replay: Replay,
    /// The live configuration, with the replay's topic and consumer group.
    configuration: Configuration,
    status: Arc<ConsumerStatus>,
    /// The client for lookups and scans. Closing it blocks, so another thread drops it.
    reader: Mutex<DropOffThread<Reader>>,
}

impl Member {
    /// Serves operators' replay requests until the future is dropped.
    pub(crate) async fn serve_replays(&self) -> Infallible {
        let ports = Ports { live: self };
        let subscription = Arc::clone(&self.subscription);
        let mut topics = vec![self.configuration.topic.as_str()];
        topics.extend(self.configuration.dead_letter_topic.as_deref());

        let replays = Replays {
            inbox: &*self.inbox,
            broker: &ports,
            topics,
            reader: Arc::new(move |record| subscription.read(record)),
            clock: Arc::new(Uptime::start()),
            timer: &Sleep,
            observer: &ports,
        };
        replays.run().await
    }
}

#[async_trait::async_trait]
impl Broker for Ports<'_> {
    async fn identify(&self, topic: &str) -> Result<TopicIdentity, String> {
        let (identity, _partitions) = self.live.inspector(topic)?.identify().await?;
        Ok(identity)
    }

    fn open(&self, replay: &Replay) -> Result<Box<dyn Session + '_>, String> {
        let live = &self.live.configuration;
        let configuration = Configuration {
            topic: replay.topic.clone(),
            // A prefixed ACL on the live group covers this one.
            group: Some(format!("{}.replay.{}", self.live.group(), replay.id)),
            dead_letter_topic: live
                .dead_letter_topic
                .clone()
                .filter(|_| replay.may_dead_letter(&live.topic)),
            window_records: replay.batch_size(live.window_records),
            ..live.clone()
        };
        let reader = Reader::new(&configuration, &self.live.consumer.id)
            .map_err(|error| creation_failure(&error).reason)?;

        Ok(Box::new(KafkaSession {
            live: self.live,
            replay: replay.clone(),
            configuration,
            status: Arc::new(ConsumerStatus::named(replay.consumer.to_string())),
            reader: Mutex::new(DropOffThread::new(Arc::new(reader))),
        }))
    }
}

impl Observer for Ports<'_> {
    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Started(id) => {
                let subscription = self.live.consumer.id.as_str();
                tracing::info!(subscription, replay = id.as_str(), "replay started");
            }
            Observation::Failed(id, error) => report!(
                self.live.status,
                warn,
                code::CONSUMER_WAITS,
                replay = id.as_str(),
                error,
                "replay interrupted; retrying"
            ),
        }
    }
}

#[async_trait::async_trait]
impl Session for KafkaSession<'_> {
    async fn bounds(&self) -> Result<Vec<Bounds>, String> {
        let scope = self.replay.scope.clone();
        self.blocking(move |reader| reader.bounds(&scope)).await
    }

    async fn scan(&self, ranges: Vec<OffsetRange>, tally: Tally) -> Result<Tally, String> {
        // Dropping this future ends the scan.
        let guard = StopOnDrop::default();
        let cancelled = guard.flag();
        let subscription = Arc::clone(&self.live.subscription);
        self.blocking(move |reader| reader.scan(&subscription, &ranges, tally, &cancelled)).await
    }

    async fn consume(
        &self,
        plan: Arc<Plan>,
        inbox: Arc<dyn Inbox>,
        stop: Stop<'_>,
    ) -> Result<(), String> {
        let live = self.live;
        let replay = &self.replay;
        let shares_scheduler =
            replay.consumer == live.consumer && replay.topic == live.configuration.topic;

        let member = Member {
            configuration: self.configuration.clone(),
            default_group: None,
            options: live.options.clone(),
            // Set only if the live consumer's scheduler delivers the records that this replay
            // stores.
            by_key: live.by_key.clone().filter(|_| shares_scheduler),
            drain_timeout: live.drain_timeout,
            dead_letter_security: live.dead_letter_security.clone(),
            is_own_destination: live.is_own_destination,
            consumer: replay.consumer.clone(),
            inbox,
            subscription: Arc::clone(&live.subscription),
            status: Arc::clone(&self.status),
            observer: live.observer.clone(),
            sessions: Arc::clone(&live.sessions),
            moved_from: Vec::new(),
            start: crate::Start::Earliest,
            replay: Some(plan),
            client_id: None,
        };
        member.consume(stop).await.map_err(|error| chain(&error))
    }

    fn stall_reasons(&self) -> Vec<String> {
        self.status.stall_reasons()
    }

    /// The replay's progress in each partition: its group's committed offset, limited to the
    /// checkpoint that the database has saved.
    async fn committed(&self, partitions: Vec<i32>) -> Result<BTreeMap<i32, i64>, String> {
        let commits = self.blocking(move |reader| reader.committed(&partitions)).await?;
        let checkpoints = match store_of(&*self.live.inbox) {
            Some(store) => store.replay_checkpoints(&self.replay.id).await,
            None => Ok(BTreeMap::new()),
        };
        let checkpoints = checkpoints.map_err(|error| chain(&error))?;

        // After a restore the commits are ahead of the database, and must not finish the replay.
        let offsets = commits.into_iter().filter_map(|(partition, offset, origin)| match origin {
            CommitOrigin::Checkpoint => {
                Some((partition, offset.min(*checkpoints.get(&partition)?)))
            }
            CommitOrigin::EarlierRelease | CommitOrigin::OtherClient => Some((partition, offset)),
        });
        Ok(offsets.collect())
    }

    async fn log_start(&self, partition: i32) -> Result<i64, String> {
        self.blocking(move |reader| reader.log_start(partition)).await
    }
}

impl KafkaSession<'_> {
    /// Runs `read` on a blocking thread.
    /// If it fails and the client is outdated, replaces the client for the next call.
    async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, String> {
        let reader = Arc::clone(&lock(&self.reader));
        let task = tokio::task::spawn_blocking(move || {
            let result = read(&reader);
            (result.is_err() && reader.is_outdated(), result)
        });
        let (is_outdated, result) = task.await.map_err(|error| error.to_string())?;

        if is_outdated && let Ok(new) = Reader::new(&self.configuration, &self.live.consumer.id) {
            *lock(&self.reader) = DropOffThread::new(Arc::new(new));
        }
        result.map_err(|error| error.to_string())
    }
}
