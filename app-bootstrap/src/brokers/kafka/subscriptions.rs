//! Creates the Kafka consumer of a subscription. An *external* subscription reads another service's
//! topic instead of one of this outbox.

use crate::brokers::kafka::login::connection;
use crate::config::{Profile, Subscription};
use crate::runtime::member::Members;
use crate::runtime::new_subscription;
use crate::runtime::subscriptions::{Consumers, Opened};
use crate::runtime::webhook::{receiver, unknown};
use application_core::inbox::consume::Observer;
use application_core::inbox::replay::Stop;
use inbound_messaging_kafka::{Configuration, KafkaConsumer};
use std::sync::Arc;

/// `Members` builds the part of a consumer that does not depend on the broker.
pub(crate) struct KafkaConsumers(pub(crate) Members);

#[async_trait::async_trait]
impl Consumers for KafkaConsumers {
    async fn open(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        observer: Arc<dyn Observer>,
        stop: Stop<'static>,
    ) -> anyhow::Result<Opened> {
        new_subscription::admit(profile, &self.0.stores.relay, subscription).await?;
        let consumer = consumer(&self.0, profile, subscription, observer).await?;

        // This fails if the subscription has unread events in a topic that it read before.
        // Otherwise it keeps any records that it stored from a log in PostgreSQL, as under
        // `countersign dev`.
        let name = subscription.consumer.as_str();
        self.0.stores.inboxes.take_over_subscription(name, &subscription.topic).await?;

        let status = consumer.status();
        Ok(Opened { status, run: Box::pin(async move { consumer.run(stop).await }) })
    }
}

async fn consumer(
    members: &Members,
    profile: &Profile,
    subscription: &Subscription,
    observer: Arc<dyn Observer>,
) -> anyhow::Result<KafkaConsumer> {
    let stores = &members.stores;
    let receiver = receiver(subscription)?;
    let reader = connection(profile, &profile.subscription_login(subscription))?;
    let dead_letters = connection(profile, &profile.dead_letter_login(subscription))?;
    let mut configuration = Configuration::new(reader, &subscription.topic);
    let published = stores.relay.contracts().await?;

    // A misspelled contract name would make the subscription skip the real contract's events.
    if let Some(error) = unknown(subscription, &published) {
        anyhow::bail!(error);
    }

    configuration.group =
        Some(super::topics::group_to_join(profile, &stores.relay, subscription).await?);
    configuration.dead_letter_topic = subscription.dead_letter_topic.clone();
    configuration.record_bytes = subscription.record_bytes;

    // Say which contracts to deliver, and how to decode them. Payloads are not validated, and only
    // another service's records have a size limit here.
    let max_bytes =
        if subscription.is_external { subscription.record_bytes as usize } else { usize::MAX };
    let mut contracts = contracts::Subscription::new(max_bytes);
    for contract in &subscription.contracts {
        contracts.add_unchecked(contract);
    }

    if let Some(registry) = profile.registry()? {
        contracts.set_decoder(registry.decoder());
    }

    // The mapping turns records without an envelope into events. It takes each contract's aggregate
    // type from the database.
    contracts.set_mapping(
        published.iter().fold(subscription.mapping.clone(), |mapping, contract| {
            mapping.aggregate_type(&contract.name, &contract.aggregate)
        }),
    )?;

    let member =
        members.build(profile, subscription, &subscription.topic, contracts, receiver, observer);
    let mut consumer = KafkaConsumer::new(configuration, member)?;

    // A default group's name contains the database's name. The consumer stays in the group in which
    // it last ran, even if that name has changed.
    if subscription.group_prefix.as_deref().is_none() {
        let default = super::topics::default_group(&stores.relay, subscription).await?;
        consumer = consumer.in_default_group(default);
    }

    Ok(consumer
        .on_own_destination(!subscription.is_external)
        .with_dead_letter_security(dead_letters.security)
        .with_options(profile.kafka_options()))
}
