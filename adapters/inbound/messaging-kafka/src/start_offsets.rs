//! Looks up and commits the offsets at which a new subscription starts.
//!
//! `start` is the subscription's setting for that. Its own commits carry a *stamp* in their
//! metadata, which tells them from those of other clients.
//!
//! Invariant: `start` is not resolved again for a group whose commits show that it has started.

use crate::configuration::ClientSettings;
use crate::inspector::commit_of;
use domain_core::topic::Commit;
use library_consumer::Start;
use library_consumer::member::Member;
use library_kafka::WatchedConsumer;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::time::UNIX_EPOCH;

/// Blocking requests about all partitions of a topic.
pub(crate) struct StartOffsets {
    settings: ClientSettings,
    topic: String,
    group: String,
    partitions: i32,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Unresolved {
    #[error(
        "cannot read the offsets for `start`, which needs Describe on the topic and on any group that it names: {0}"
    )]
    Kafka(#[from] KafkaError),
    #[error("`start` waits for group {0} to become inactive; stop its consumers")]
    ActiveGroup(String),
    #[error("group {0} has no offsets for this topic; correct `start`")]
    UnknownGroup(String),
    #[error(
        "group {0} has read this topic, but the database has no record of that, as after a restore; resolving `start` again could skip records. Set `start` to a time before the subscription first ran, or to \"earliest\". If the subscription is meant to be new, delete the group"
    )]
    Forgotten(String),
    #[error("Kafka cannot start a subscription at {0:?}; choose another `start`")]
    Unsupported(Start),
}

impl StartOffsets {
    pub(crate) fn new(member: &Member, settings: &ClientSettings, partitions: i32) -> Self {
        Self {
            settings: settings.clone(),
            topic: member.topic.clone(),
            group: member.group.clone(),
            partitions,
        }
    }

    /// The first offset of each partition.
    pub(crate) fn resolve(&self, start: &Start) -> Result<Vec<i64>, Unresolved> {
        let client = self.client(&self.group)?;
        let was_started =
            self.commits(&client)?.iter().flatten().any(|commit| commit.stamp.is_some());

        // The client reads committed records, so the end lies before any open transaction.
        let offsets_at = |at| self.lookup(&client, at);
        // Both lists are indexed by partition. One without a preferred offset takes its fallback.
        let (fallback, preferred) = match start {
            Start::Latest | Start::Group(_) if was_started => {
                return Err(Unresolved::Forgotten(self.group.clone()));
            }
            Start::Earliest => (offsets_at(Offset::Beginning)?, Vec::new()),
            Start::Latest => (offsets_at(Offset::End)?, Vec::new()),
            Start::Group(name) => (offsets_at(Offset::Beginning)?, self.final_offsets(name)?),
            Start::Time(time) => {
                let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                (
                    offsets_at(Offset::End)?,
                    offsets_at(Offset::Offset(millis.try_into().unwrap_or(i64::MAX)))?,
                )
            }
            _ => return Err(Unresolved::Unsupported(start.clone())),
        };

        let first = fallback
            .into_iter()
            .enumerate()
            .map(|(index, fallback)| preferred.get(index).copied().flatten().or(fallback));
        Ok(first.collect::<Option<_>>().ok_or(KafkaError::OffsetFetch(Code::OffsetNotAvailable))?)
    }

    /// The offsets of a group without members.
    fn final_offsets(&self, group: &str) -> Result<Vec<Option<i64>>, Unresolved> {
        let client = self.client(group)?;
        let listed = client.fetch_group_list(Some(group), self.settings.connection.timeout)?;
        if listed.groups().iter().any(|group| !matches!(group.state(), "Empty" | "Dead")) {
            return Err(Unresolved::ActiveGroup(group.to_owned()));
        }
        let commits = self.commits(&client)?;
        if commits.iter().all(Option::is_none) {
            return Err(Unresolved::UnknownGroup(group.to_owned()));
        }
        Ok(commits.into_iter().map(|commit| Some(commit?.offset)).collect())
    }

    pub(crate) fn commit(&self, offsets: &[i64], stamp: &str) -> KafkaResult<()> {
        let list = self.list(Offset::Invalid)?;
        for (mut entry, offset) in list.elements().into_iter().zip(offsets) {
            entry.set_offset(Offset::Offset(*offset))?;
            entry.set_metadata(stamp);
        }
        let client = self.client(&self.group)?;
        // A commit does not wait for a new client's slow logins, so this finds the coordinator
        // first.
        self.commits(&client)?;
        client.commit(&list, CommitMode::Sync)
    }

    fn commits(&self, client: &WatchedConsumer) -> KafkaResult<Vec<Option<Commit>>> {
        let found = client.fetch_commits(
            &self.topic,
            self.list(Offset::Invalid)?,
            self.settings.connection.timeout,
        )?;
        found.elements().iter().map(|entry| entry.error().map(|()| commit_of(entry))).collect()
    }

    /// The offsets at a timestamp, or at one end of the log.
    fn lookup(&self, client: &WatchedConsumer, at: Offset) -> KafkaResult<Vec<Option<i64>>> {
        let found =
            client.list_offsets(&self.topic, self.list(at)?, self.settings.connection.timeout)?;
        let offsets = found.elements().into_iter().map(|entry| {
            entry.error().map(|()| entry.offset().to_raw().filter(|offset| *offset >= 0))
        });
        offsets.collect()
    }

    fn list(&self, offset: Offset) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&self.topic, 0, self.partitions - 1);
        list.set_all_offsets(offset).map(|()| list)
    }

    fn client(&self, group: &str) -> KafkaResult<WatchedConsumer> {
        WatchedConsumer::new(&self.settings.connection, &self.settings.consumer(group))
    }
}
