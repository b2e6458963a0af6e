//! Changes to a topic.
//!
//! Invariant: a change fails the test unless the controller accepts it, and returns only once the
//! broker's answers show it. The controller responds before the brokers have applied a change.

use crate::wait::{LIMIT, eventually};
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, ConfigSource, NewPartitions, NewTopic,
    ResourceSpecifier, TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};

pub struct Topic {
    admin: AdminClient<DefaultClientContext>,
    name: String,
    brokers: i32,
}

impl Topic {
    /// `brokers` is a comma-separated list.
    pub fn new(brokers: &str, name: &str) -> Self {
        let mut config = super::client_config(brokers);
        config.set("allow.auto.create.topics", "false");
        Self {
            admin: config.create().unwrap(),
            name: name.to_owned(),
            brokers: brokers.split(',').count().try_into().unwrap(),
        }
    }

    /// Creates the topic, unless it exists, with a replica on each listed broker.
    pub async fn create(&self, partitions: i32, settings: &[(&str, &str)]) {
        let replicas = TopicReplication::Fixed(self.brokers);
        let mut topic = NewTopic::new(&self.name, partitions, replicas);
        topic.config = settings.to_vec();
        let created = self.admin.create_topics([&topic], &options()).await;
        match created.unwrap().remove(0) {
            Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {}
            Err(error) => panic!("{error:?}"),
        }
        self.await_partitions(partitions.try_into().unwrap()).await;
    }

    pub async fn delete(&self) {
        let deleted = self.admin.delete_topics(&[&self.name], &options()).await;
        deleted.unwrap().remove(0).unwrap();
        self.await_partitions(0).await;
    }

    pub async fn grow(&self, partitions: usize) {
        let change = NewPartitions::new(&self.name, partitions);
        let grown = self.admin.create_partitions([&change], &options()).await;
        grown.unwrap().remove(0).unwrap();
        self.await_partitions(partitions).await;
    }

    /// Replaces all of the topic's own settings. Give each value as the broker reports it.
    pub async fn configure(&self, settings: &[(&str, &str)]) {
        let topic = ResourceSpecifier::Topic(&self.name);
        let mut change = AlterConfig::new(topic);
        change.entries.extend(settings.iter().copied());

        let altered = self.admin.alter_configs([&change], &options()).await;
        altered.unwrap().remove(0).unwrap();
        eventually(&format!("the topic has {settings:?}"), async || {
            let described = self.admin.describe_configs([&topic], &options()).await;
            let mut own = described.ok()?.pop()?.ok()?.entries;
            own.retain(|entry| entry.source == ConfigSource::DynamicTopic);
            let own = own.iter().map(|entry| Some((&*entry.name, entry.value.as_deref()?)));
            (change.entries == own.collect::<Option<_>>()?).then_some(())
        })
        .await;
    }

    /// Deletes a partition's records below an offset.
    pub async fn delete_before(&self, partition: i32, offset: i64) {
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(&self.name, partition, Offset::Offset(offset)).unwrap();
        self.delete_records(&offsets).await;
    }

    /// Deletes the records below these offsets. The leaders answer once their logs start there.
    pub async fn delete_records(&self, offsets: &TopicPartitionList) {
        let deleted = self.admin.delete_records(offsets, &options()).await;
        for partition in deleted.unwrap().elements() {
            partition.error().unwrap();
        }
    }

    async fn await_partitions(&self, count: usize) {
        let condition = format!("{} has {count} partitions with a leader", self.name);
        eventually(&condition, async || {
            (leaders(&self.admin, &self.name)?.len() == count).then_some(())
        })
        .await;
    }
}

/// The leader of each partition that has one; `None` if the broker does not answer.
pub fn leaders(admin: &AdminClient<DefaultClientContext>, topic: &str) -> Option<Vec<i32>> {
    let known = admin.inner().fetch_metadata(Some(topic), LIMIT).ok()?;
    let leaders = known.topics().first()?.partitions().iter();
    let leaders = leaders.map(|partition| partition.leader());
    Some(leaders.filter(|leader| *leader >= 0).collect())
}

fn options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(LIMIT))
}
