//! The settings that become permanent when a subscription first reads a topic: its first offsets,
//! the rule that gives other producers' records an event id, and whether Avro unions are unwrapped.
//!
//! Invariant: the first offsets are resolved once. They are saved in the database and also
//! committed to Kafka, so that after a database restore the commits still show that the
//! subscription had started.

use crate::checkpoints::{checkpointed_stamp, store_of};
use crate::configuration::{Configuration, ConfigurationError};
use crate::error::AttachError;
use crate::inspector::{Inspector, commit_of};
use crate::member::Member;
use ::time::OffsetDateTime;
use ::time::format_description::well_known::Rfc3339;
use application_core::inbox::ports::{CheckpointStore, IGNORES_ID_HEADER, StartState};
use application_core::store::StoreError;
use domain_core::identity::ConsumerId;
use domain_core::topic::{Commit, OffsetStamp, TopicIdentity};
use library_kafka::WatchedConsumer;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

const ID_HEADER_CHANGED: &str = "the subscription's `id-header` cannot change back from \"ignore\", because records would \
                                 get the ids of earlier ones; restore it, or use a new subscription name";
const UNIONS_CHANGED: &str = "the subscription's `unions` cannot change back from \"unwrap\", because redelivered records \
                              would get other bodies; restore it, or use a new subscription name";

/// Where a new subscription begins.
/// Added partitions, and recreated or moved topics, are read from their first record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// The oldest record.
    #[default]
    Earliest,
    /// After the records that are committed when the subscription first runs. A topic that is
    /// missing then is read from its first record.
    Latest,
    /// Each partition's first record at or after this time, or else its end.
    Time(SystemTime),
    /// The offsets of this consumer group, once it has no members.
    Group(String),
}

/// Blocking requests about all partitions of a topic.
#[derive(Clone)]
struct Offsets {
    configuration: Configuration,
    consumer: ConsumerId,
    group: String,
    partitions: i32,
}

#[derive(Debug, thiserror::Error)]
enum Unresolved {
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
}

impl Start {
    /// Rewrites a time as psql prints it, such as `2026-03-04 05:06:07+00`, in RFC 3339. Other text
    /// is unchanged.
    #[doc(hidden)]
    pub fn normalize(text: &str) -> String {
        let is_time = text.starts_with(|first: char| first.is_ascii_digit());
        let Some((date, time)) = text.split_once([' ', 'T']).filter(|_| is_time) else {
            return text.to_owned();
        };
        match time.rsplit_once(['+', '-']) {
            Some((_, hours)) if hours.len() == 2 => format!("{date}T{time}:00"),
            _ => format!("{date}T{time}"),
        }
    }
}

impl FromStr for Start {
    type Err = ConfigurationError;

    /// Parses `earliest`, `latest`, `group:NAME`, or a time with a zone in RFC 3339 or as psql
    /// prints it.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const RULE: &str = r#"must be "earliest", "latest", "group:NAME" or a time with a zone, such as "2026-12-01T00:00:00Z""#;
        match (text, text.strip_prefix("group:")) {
            ("earliest", _) => Ok(Self::Earliest),
            ("latest", _) => Ok(Self::Latest),
            (_, Some(name)) if !name.is_empty() => Ok(Self::Group(name.to_owned())),
            _ => OffsetDateTime::parse(&Self::normalize(text), &Rfc3339)
                .map(|time| Self::Time(time.into()))
                .map_err(|_| ConfigurationError(vec![RULE.to_owned()])),
        }
    }
}

impl Member {
    /// Stores the first offsets of a subscription that has none.
    pub(crate) async fn start_if_new(
        &self,
        identity: &TopicIdentity,
        partitions: i32,
    ) -> Result<(), AttachError> {
        let topic = &self.configuration.topic;
        let state = match self.start {
            Start::Earliest => StartState::Started,
            _ => self.settings_store()?.start_state(topic).await?,
        };
        if state == StartState::Started {
            return Ok(());
        }

        let offsets = Offsets {
            configuration: self.configuration.clone(),
            consumer: self.consumer.id.clone(),
            group: self.group().to_owned(),
            partitions,
        };

        let resolver = offsets.clone();
        let start = self.start.clone();
        let first = match (state, &start) {
            (StartState::TopicWasMissing, Start::Latest) => (0..partitions).map(|_| 0).collect(),
            _ => blocking(move || resolver.resolve(&start)).await?,
        };

        if self.settings_store()?.start_at(topic, self.group(), identity, &first).await? {
            let stamp =
                checkpointed_stamp(&OffsetStamp { identity: identity.clone(), revision: 0 });
            // Kafka refuses this if a replica has joined the group meanwhile.
            // Members commit their checkpoints too.
            blocking(move || Ok(offsets.commit(&first, &stamp)?)).await?;
        }
        Ok(())
    }

    /// Makes `latest` include the first records of a topic that does not exist yet.
    pub(crate) async fn record_missing_topic(
        &self,
        inspector: &Inspector,
    ) -> Result<(), StoreError> {
        if self.start != Start::Latest || self.replay.is_some() {
            return Ok(());
        }
        let store = self.settings_store()?;
        let topic = &self.configuration.topic;
        if store.start_state(topic).await? == StartState::New && inspector.is_missing().await {
            store.record_missing_topic(topic).await?;
        }
        Ok(())
    }

    /// Refuses an id rule under which applied records would get new ids.
    /// A rule that `is_used` becomes permanent.
    pub(crate) async fn pin_id_rule(&self, is_used: bool) -> Result<(), StoreError> {
        let Some(rule) = self.subscription.id_rule() else {
            return Ok(());
        };

        match self.settings_store()?.pin_id_rule(&self.configuration.topic, &rule, is_used).await? {
            Some(stored) if stored.strip_suffix(IGNORES_ID_HEADER) == Some(&rule) => {
                Err(refused(ID_HEADER_CHANGED.to_owned()))
            }
            Some(stored) if stored != rule => Err(refused(format!(
                "the subscription's `id` cannot change from \"{stored}\" to \"{rule}\", because applied records would be applied again; restore it, or use a new subscription name"
            ))),
            _ => Ok(()),
        }
    }

    /// Refuses to wrap the records of a union once the subscription has unwrapped them.
    pub(crate) async fn pin_union_format(&self) -> Result<(), StoreError> {
        let unwraps = self.subscription.unwraps_unions();
        if let Some(store) = store_of(&*self.inbox)
            && store.pin_union_format(unwraps).await?
            && !unwraps
        {
            return Err(refused(UNIONS_CHANGED.to_owned()));
        }
        Ok(())
    }

    fn settings_store(&self) -> Result<&dyn CheckpointStore, StoreError> {
        store_of(&*self.inbox)
            .ok_or_else(|| refused("`start` and `id` need an inbox in PostgreSQL".to_owned()))
    }
}

fn refused(what: String) -> StoreError {
    StoreError::Refused { what, unready: false }
}

async fn blocking<T: Send + 'static>(
    request: impl FnOnce() -> Result<T, Unresolved> + Send + 'static,
) -> Result<T, AttachError> {
    let result =
        tokio::task::spawn_blocking(move || request().map_err(|error| error.to_string())).await;
    result.unwrap_or_else(|error| Err(error.to_string())).map_err(AttachError::Transient)
}

impl Offsets {
    /// The first offset of each partition.
    fn resolve(&self, start: &Start) -> Result<Vec<i64>, Unresolved> {
        let client = self.client(&self.group)?;
        let was_started =
            self.commits(&client)?.iter().flatten().any(|commit| commit.stamp.is_some());

        // The client reads committed records, so the end lies before any open transaction.
        let bound = |end| self.lookup(&client, end);
        let (fallback, preferred) = match start {
            Start::Latest | Start::Group(_) if was_started => {
                return Err(Unresolved::Forgotten(self.group.clone()));
            }
            Start::Earliest => (bound(Offset::Beginning)?, Vec::new()),
            Start::Latest => (bound(Offset::End)?, Vec::new()),
            Start::Group(name) => (bound(Offset::Beginning)?, self.final_offsets(name)?),
            Start::Time(time) => {
                let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                (bound(Offset::End)?, bound(Offset::Offset(millis.try_into().unwrap_or(i64::MAX)))?)
            }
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
        let listed = client.fetch_group_list(Some(group), self.configuration.connection.timeout)?;
        if listed.groups().iter().any(|group| !matches!(group.state(), "Empty" | "Dead")) {
            return Err(Unresolved::ActiveGroup(group.to_owned()));
        }
        let commits = self.commits(&client)?;
        if commits.iter().all(Option::is_none) {
            return Err(Unresolved::UnknownGroup(group.to_owned()));
        }
        Ok(commits.into_iter().map(|commit| Some(commit?.offset)).collect())
    }

    fn commit(&self, offsets: &[i64], stamp: &str) -> KafkaResult<()> {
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
            &self.configuration.topic,
            self.list(Offset::Invalid)?,
            self.configuration.connection.timeout,
        )?;
        found.elements().iter().map(|entry| entry.error().map(|()| commit_of(entry))).collect()
    }

    /// The offsets at a timestamp, or at one end of the log.
    fn lookup(&self, client: &WatchedConsumer, at: Offset) -> KafkaResult<Vec<Option<i64>>> {
        let found = client.list_offsets(
            &self.configuration.topic,
            self.list(at)?,
            self.configuration.connection.timeout,
        )?;
        let offsets = found.elements().into_iter().map(|entry| {
            entry.error().map(|()| entry.offset().to_raw().filter(|offset| *offset >= 0))
        });
        offsets.collect()
    }

    fn list(&self, offset: Offset) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&self.configuration.topic, 0, self.partitions - 1);
        list.set_all_offsets(offset).map(|()| list)
    }

    fn client(&self, group: &str) -> KafkaResult<WatchedConsumer> {
        WatchedConsumer::new(
            &self.configuration.connection,
            self.configuration.consumer(&self.consumer).set("group.id", group),
        )
    }
}
