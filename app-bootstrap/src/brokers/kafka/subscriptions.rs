//! Creates the Kafka consumer of a webhook subscription.

use crate::brokers::kafka::login::connection;
use crate::config::{Profile, Subscription};
use crate::runtime::member::Members;
use crate::runtime::subscriptions::{Consumers, Opened};
use crate::runtime::webhook::{receiver, unknown};
use application_core::inbox::consume::Observer;
use application_core::inbox::replay::Stop;
use inbound_messaging_kafka::{Configuration, KafkaConsumer};
use std::sync::Arc;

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
        let consumer = consumer(&self.0, profile, subscription, observer).await?;

        // It may have left a topic with unread events, or `dev` may have stored records from a log.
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
    if let Some(unknown) = unknown(subscription, &published) {
        anyhow::bail!(unknown);
    }

    configuration.group =
        Some(super::topics::group_to_join(profile, &stores.relay, subscription).await?);
    configuration.dead_letter_topic = subscription.dead_letter_topic.clone();
    configuration.record_bytes = subscription.record_bytes;

    let mut contracts = contracts::Subscription::new(if subscription.is_external {
        subscription.record_bytes as usize
    } else {
        usize::MAX
    });
    for contract in &subscription.contracts {
        contracts.add_unchecked(contract);
    }

    if let Some(registry) = profile.registry()? {
        contracts.set_decoder(registry.decoder());
    }

    contracts.set_mapping(
        published.iter().fold(subscription.mapping.clone(), |mapping, contract| {
            mapping.aggregate_type(&contract.name, &contract.aggregate)
        }),
    )?;

    let member =
        members.build(profile, subscription, &subscription.topic, contracts, receiver, observer);
    let mut consumer = KafkaConsumer::new(configuration, member)?;
    if subscription.group_prefix.as_deref().is_none() {
        let default = super::topics::default_group(&stores.relay, subscription).await?;
        consumer = consumer.in_default_group(default);
    }

    Ok(consumer
        .on_own_destination(!subscription.is_external)
        .with_dead_letter_security(dead_letters.security)
        .with_options(profile.kafka_options()))
}
