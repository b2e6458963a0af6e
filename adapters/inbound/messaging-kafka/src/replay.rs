//! Connects the replay use case to Kafka.
//!
//! The use case decides what to do. For each request it opens a session here, which looks up the
//! range's offsets, counts its records for the preview, and consumes them with a second [`Member`].
//! The subscription's normal consumer, called *live*, keeps running meanwhile.
//!
//! Invariant: a replay uses its own consumer group, and no blocking call runs on the async runtime.

mod reader;

use crate::configuration::ClientSettings;
use crate::member::KafkaMember;
use crate::threads::{DropOffThread, StopOnDrop};
use application_core::BrokerError;
use application_core::inbox::ports::{CommitOrigin, OffsetRange, Replay};
use application_core::inbox::replay::{Bounds, Plan, ReplayBroker, Session, Stop, Tally};
use domain_core::topic::TopicIdentity;
use library_consumer::member::Member;
use library_consumer::sync::lock;
use library_kafka::creation_failure;
use rdkafka::error::KafkaResult;
use reader::Reader;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// One replay's access to Kafka.
struct KafkaSession {
    replay: Replay,
    /// A member of the replay's group, which still has the live consumer's inbox.
    member: Member,
    settings: ClientSettings,
    /// The client for lookups and scans. Closing it blocks, so another thread drops it.
    reader: Mutex<DropOffThread<Reader>>,
}

#[async_trait::async_trait]
impl ReplayBroker for KafkaMember {
    async fn identify(&self, topic: &str) -> Result<TopicIdentity, BrokerError> {
        let (identity, _partitions) = self.inspector(topic)?.identify().await?;
        Ok(identity)
    }

    fn open(&self, replay: &Replay) -> Result<Box<dyn Session + '_>, BrokerError> {
        let member = self.member.for_replay(replay);
        // The replay shares neither the live consumer's client id, with which that claims its group
        // for this database, nor its record of quota delays.
        let settings =
            ClientSettings { client_id: None, throttle: Arc::default(), ..self.settings.clone() };
        let reader =
            Reader::new(&member, &settings).map_err(|error| creation_failure(&error).reason)?;

        Ok(Box::new(KafkaSession {
            replay: replay.clone(),
            member,
            settings,
            reader: Mutex::new(DropOffThread::new(Arc::new(reader))),
        }))
    }
}

#[async_trait::async_trait]
impl Session for KafkaSession {
    async fn bounds(&self) -> Result<Vec<Bounds>, BrokerError> {
        let selection = self.replay.selection.clone();
        self.blocking(move |reader| reader.bounds(&selection)).await
    }

    async fn scan(&self, ranges: Vec<OffsetRange>, tally: Tally) -> Result<Tally, BrokerError> {
        // Dropping this future ends the scan.
        let guard = StopOnDrop::default();
        let cancelled = guard.flag();
        let subscription = Arc::clone(&self.member.subscription);
        self.blocking(move |reader| reader.scan(&subscription, &ranges, tally, &cancelled)).await
    }

    async fn consume(&self, plan: Arc<Plan>, stop: Stop<'_>) -> Result<(), BrokerError> {
        let member = Member { replay: Some(plan), ..self.member.clone() };
        member.consume(&self.settings, stop).await.map_err(|error| BrokerError::caused_by(&error))
    }

    fn stall_reasons(&self) -> Vec<String> {
        self.member.status.stall_reasons()
    }

    /// The replay's progress in each partition: its group's committed offset, limited to the
    /// checkpoint that the database has saved.
    async fn committed(&self, partitions: Vec<i32>) -> Result<BTreeMap<i32, i64>, BrokerError> {
        let commits = self.blocking(move |reader| reader.committed(&partitions)).await?;
        let checkpoints = self.member.stores.checkpoints.replay_checkpoints(&self.replay.id).await;
        let checkpoints = checkpoints.map_err(|error| BrokerError::caused_by(&error))?;

        // After a restore the commits are ahead of the database, and must not finish the replay.
        // Older releases and Kafka's tools commit without a checkpoint, so theirs count as they
        // are.
        let offsets = commits.into_iter().filter_map(|(partition, offset, origin)| match origin {
            CommitOrigin::Checkpoint => {
                Some((partition, offset.min(*checkpoints.get(&partition)?)))
            }
            CommitOrigin::EarlierRelease | CommitOrigin::OtherClient => Some((partition, offset)),
        });
        Ok(offsets.collect())
    }

    async fn log_start(&self, partition: i32) -> Result<i64, BrokerError> {
        self.blocking(move |reader| reader.log_start(partition)).await
    }
}

impl KafkaSession {
    /// Runs `read` on a blocking thread.
    /// If it fails and the client is outdated, replaces the client for the next call.
    async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, BrokerError> {
        let reader = Arc::clone(&lock(&self.reader));
        let task = tokio::task::spawn_blocking(move || {
            let result = read(&reader);
            (result.is_err() && reader.is_outdated(), result)
        });
        let (is_outdated, result) = task.await.map_err(|error| error.to_string())?;

        if is_outdated && let Ok(new) = Reader::new(&self.member, &self.settings) {
            *lock(&self.reader) = DropOffThread::new(Arc::new(new));
        }
        result.map_err(|error| BrokerError::new(error.to_string()))
    }
}
