//! Creates the consumer of a subscription that reads a *log*: the replacement for a topic when
//! PostgreSQL is the broker. One poll watches the logs of all subscriptions in the process.

use crate::config::{Profile, Subscription};
use crate::runtime::database::Stores;
use crate::runtime::member::Members;
use crate::runtime::subscriptions::{Consumers, Opened};
use crate::runtime::webhook::{Receiver, receiver, unknown};
use crate::runtime::{RelayOptions, Runtime, new_subscription};
use application_core::BrokerKind;
use application_core::inbox::consume::Observer;
use application_core::inbox::replay::Stop;
use application_core::relay::Polling;
use domain_core::topic::LogTopic;
use inbound_messaging_kafka::Start;
use library_consumer::event_log::{LogConsumer, LogWatch, Logs};
use outbound_telemetry::Traces;
use std::sync::Arc;

pub(crate) struct LogConsumers {
    members: Members,
    logs: Logs,
}

impl LogConsumers {
    /// Starts polling the logs of the profile's subscriptions, and lets the relay wake that poll.
    pub(crate) fn start(
        runtime: &mut Runtime,
        profile: &Profile,
        stores: &Stores,
        traces: &Traces,
        relay: &mut RelayOptions,
    ) -> Self {
        // An external subscription reads another service's Kafka topic.
        let own = profile.subscriptions.iter().filter(|one| !one.is_external);
        let destinations = Vec::from_iter(own.map(|one| one.destination.clone()));
        let has_subscriptions = !destinations.is_empty();

        // Without a fixed interval, the poll adapts to the traffic.
        let interval = (relay.polling == Polling::Fixed).then_some(relay.settings.poll_interval);

        let logs = Logs {
            reader: stores.inboxes.clone(),
            leases: stores.relay.clone(),
            watch: Arc::new(LogWatch::new(destinations, interval)),
            losses: stores.relay.clone(),
            delivered: Arc::default(),
            retention: profile.keep,
        };

        if has_subscriptions {
            const TASK: &str = "log poll";
            let (watch, store) = (logs.watch.clone(), stores.relay.clone());
            let liveness = runtime.health.watchdog().watch(TASK);
            runtime.supervisor.spawn_background(TASK, async move {
                // The poll never returns.
                match watch.run(&*store, &liveness).await {}
            });

            // A pair of observers passes each observation to both.
            relay.observer = Some(Arc::new((runtime.telemetry(), logs.watch.clone())));
        }
        Self { members: Members { stores: stores.clone(), traces: traces.clone() }, logs }
    }

    /// A consumer that posts the envelopes of the subscription's destination to `receiver`.
    pub(crate) fn consumer(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        receiver: Receiver,
        observer: Arc<dyn Observer>,
        stop: Stop<'static>,
    ) -> Opened {
        // Deliver these event types, without a size limit and without validating their payloads.
        let mut contracts = contracts::Subscription::new(usize::MAX);
        for contract in &subscription.contracts {
            contracts.add_unchecked(contract);
        }

        // A failover can lose an event that a webhook has received already. To notice that, each
        // subscription remembers its own deliveries.
        let logs = Logs { delivered: Arc::default(), ..self.logs.clone() };
        let receiver = match receiver {
            Receiver::Webhook(webhook) => Receiver::Webhook(logs.delivered.watch(webhook)),
            // Workers write to the same database, so that failover would undo their work too.
            workers @ Receiver::Workers(_) => workers,
        };

        let topic = LogTopic { destination: &subscription.destination }.to_string();
        let mut member =
            self.members.build(profile, subscription, &topic, contracts, receiver, observer);

        // `countersign dev` uses logs whatever the profile's broker is. The `start` setting is then
        // meant for the real topic, so it is ignored.
        if profile.broker() != BrokerKind::PostgreSql {
            member.start = Start::Earliest;
        }

        let status = member.status.clone();
        let consumer = LogConsumer { member, logs };
        Opened { status, run: Box::pin(async move { consumer.run(stop).await }) }
    }
}

#[async_trait::async_trait]
impl Consumers for LogConsumers {
    async fn open(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        observer: Arc<dyn Observer>,
        stop: Stop<'static>,
    ) -> anyhow::Result<Opened> {
        let receiver = receiver(subscription)?;
        let published = self.members.stores.relay.contracts().await?;

        // A misspelled contract name would make the subscription skip the real contract's events.
        if let Some(error) = unknown(subscription, &published) {
            anyhow::bail!(error);
        }
        new_subscription::admit(profile, &self.members.stores.relay, subscription).await?;

        Ok(self.consumer(profile, subscription, receiver, observer, stop))
    }
}
