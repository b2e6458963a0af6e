//! Names the subscriptions' consumer groups, and gives the *topic watch* its Kafka clients. That
//! job detects recreated topics and completes *handovers*: added partitions are used only once the
//! groups have read the earlier events.

use crate::brokers::kafka::login::connection;
use crate::brokers::kafka::producer::{KafkaBroker, configuration};
use crate::config::{Profile, Subscription};
use crate::runtime::LiveProfile;
use crate::runtime::database::Stores;
use anyhow::Context as _;
use application_core::BrokerError;
use application_core::history::ports::reconciliation::LogBounds;
use application_core::inbox::ports::{DefaultGroup, GroupStore as _};
use application_core::jobs::TopicWatch;
use application_core::jobs::ports::{PartitionOffsets, TopicInspector};
use application_core::relay::ports::RelayBroker as _;
use application_core::store::StoreError;
use domain_core::topic::TopicIdentity;
use inbound_messaging_kafka::{GroupSurvey, Inspector};
use outbound_messaging_kafka::{Kafka, LogWatch};
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The watch over the profile's destinations.
pub(crate) fn watch(profile: &LiveProfile, stores: &Stores, broker: &KafkaBroker) -> TopicWatch {
    TopicWatch {
        store: stores.relay.clone(),
        inspector: Arc::new(KafkaInspector {
            profile: profile.clone(),
            store: stores.relay.clone(),
            producer: broker.producer.clone(),
            clients: Mutex::default(),
            log_watch: tokio::sync::Mutex::default(),
        }),
    }
}

/// A subscription's Kafka group.
pub(crate) async fn group(
    store: &PostgresStore,
    subscription: &Subscription,
) -> Result<String, StoreError> {
    let default = default_group(store, subscription).await?;
    match subscription.group_prefix.as_deref() {
        Some(prefix) => Ok(format!("{prefix}{}", default.ending)),
        None => store.default_group(&default).await,
    }
}

/// The parts of the group name of a subscription without a `group-prefix`. The outbox's random id
/// in it separates databases that have the same name.
pub(super) async fn default_group(
    store: &PostgresStore,
    subscription: &Subscription,
) -> Result<DefaultGroup, StoreError> {
    let id = store.store_id().await?;
    Ok(DefaultGroup {
        consumer: subscription.consumer.to_string(),
        topic: subscription.topic.clone(),
        database: store.database(),
        ending: format!(".{}.{id}", subscription.consumer),
    })
}

/// The group that a subscription joins.
/// After a change of `group-prefix`, its position moves to that group first.
///
/// # Errors
/// Also while the former group is in use, because both groups would deliver every record.
pub(super) async fn group_to_join(
    profile: &Profile,
    store: &PostgresStore,
    subscription: &Subscription,
) -> anyhow::Result<String> {
    let name = subscription.consumer.as_str();
    let prefix = subscription.group_prefix.as_deref();
    let group = group(store, subscription).await?;

    // The store returns the former group if the prefix has changed. It moves the subscription only
    // when it is also told that Kafka shows that group as vacated, which the second call does.
    let Some(former) = store.change_group_prefix(name, prefix, &group, None).await? else {
        return Ok(group);
    };

    let login = connection(profile, &profile.subscription_login(subscription))?;
    let is_vacant = GroupSurvey::new(&subscription.topic)
        .is_vacant(store, &former, login)
        .await
        .context("`group-prefix` has changed, and the former group cannot be inspected")?;
    let vacated = is_vacant.then_some(former.as_str());
    let remaining = store.change_group_prefix(name, prefix, &group, vacated).await?;
    anyhow::ensure!(
        remaining.is_none(),
        "`group-prefix` has changed; this process joins {group} once no process has used {former} for 10 seconds"
    );

    Ok(group)
}

/// The groups that a handover waits for, by destination.
pub(crate) async fn handover_groups(
    profile: &Profile,
    store: &PostgresStore,
) -> Result<BTreeMap<String, Vec<String>>, StoreError> {
    let mut all = BTreeMap::new();
    for destination in &profile.destinations {
        let mut groups = profile.consumer_groups(destination.id.as_str());
        for subscription in &profile.subscriptions {
            if subscription.topic == destination.topic {
                groups.push(group(store, subscription).await?);
            }
        }
        all.insert(destination.id.to_string(), groups);
    }
    Ok(all)
}

/// By topic and group. A client that fails is replaced, which also picks up new secrets and
/// addresses.
type Clients = BTreeMap<(String, String), Inspector>;

struct KafkaInspector {
    profile: LiveProfile,
    store: Arc<PostgresStore>,
    producer: Arc<Kafka>,
    clients: Mutex<Clients>,
    /// The client that reads the partitions' bounds, with the producer's generation when it was
    /// created. It is replaced together with the producer, and after a failure.
    log_watch: tokio::sync::Mutex<Option<(u64, LogWatch)>>,
}

impl KafkaInspector {
    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Uses a subscription's login for its own group, and the relay's for any other.
    async fn connect(&self, topic: &str, name: &str) -> anyhow::Result<Inspector> {
        let profile = &*self.profile.get();
        let mut login = configuration(profile)?.connection;
        for subscription in &profile.subscriptions {
            if group(&self.store, subscription).await? == name {
                login = connection(profile, &profile.subscription_login(subscription))?;
            }
        }
        Inspector::new(&login, topic, name).map_err(anyhow::Error::msg)
    }
}

#[async_trait::async_trait]
impl TopicInspector for KafkaInspector {
    fn topics(&self) -> Vec<(String, String)> {
        self.producer.destination_topics()
    }

    async fn identify(&self, topic: &str) -> Option<TopicIdentity> {
        self.producer.identify(topic).await.ok()
    }

    async fn group_offsets(
        &self,
        topic: &str,
        group: &str,
        partitions: i32,
    ) -> Result<(TopicIdentity, Vec<PartitionOffsets>), BrokerError> {
        let key = (topic.to_owned(), group.to_owned());
        // The client is put back only after a success.
        let open = self.clients().remove(&key);
        let client = match open {
            Some(client) => client,
            None => self.connect(topic, group).await.map_err(|error| format!("{error:#}"))?,
        };
        let (identity, existing) = client.identify().await?;
        let offsets = client.offsets((0..partitions.min(existing)).collect()).await?;
        self.clients().insert(key, client);
        Ok((identity, offsets.into_values().collect()))
    }

    async fn log_bounds(&self, topic: &str) -> Option<LogBounds> {
        // During an outage this fails at once, whereas the watch would wait for its timeout and
        // keep connecting.
        if self.identify(topic).await.is_none() {
            if self.producer.reachable().is_err() {
                // Closing a client blocks.
                let open = self.log_watch.lock().await.take();
                tokio::task::spawn_blocking(move || drop(open));
            }
            return None;
        }

        let (mut slot, generation) =
            (self.log_watch.lock().await, self.producer.usage().generation);
        let open = slot.take();
        let profile = self.profile.get();
        let topic = topic.to_owned();
        let read = tokio::task::spawn_blocking(move || {
            let watch = match open {
                Some((known, watch)) if known == generation => watch,
                _ => LogWatch::new(&connection(&profile, &profile.relay_login()).ok()?)?,
            };
            Some((watch.bounds(&topic, &profile.kafka_options())?, watch))
        });
        let (bounds, watch) = read.await.ok()??;
        *slot = Some((generation, watch));
        Some(bounds)
    }

    fn is_shared(&self, destination: &str) -> bool {
        self.profile.get().shares_topic(destination)
    }

    fn allows_compaction(&self, destination: &str) -> bool {
        self.profile.get().allows_compaction(destination)
    }

    fn disconnect(&self) {
        self.clients().clear();
    }
}
