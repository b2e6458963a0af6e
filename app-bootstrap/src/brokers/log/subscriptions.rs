//! Creates the consumer of a webhook subscription that reads a log.

use crate::config::{Profile, Subscription};
use crate::runtime::database::Stores;
use crate::runtime::member::Members;
use crate::runtime::subscriptions::{Consumers, Opened};
use crate::runtime::webhook::{receiver, unknown};
use crate::runtime::{RelayOptions, Runtime};
use application_core::BrokerKind;
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::Receiver;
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
        let own = profile.subscriptions.iter().filter(|one| !one.is_external);
        let destinations = Vec::from_iter(own.map(|one| one.destination.clone()));
        let is_needed = !destinations.is_empty();
        let interval = (relay.polling == Polling::Fixed).then_some(relay.settings.poll_interval);

        let logs = Logs {
            reader: stores.inboxes.clone(),
            leases: stores.relay.clone(),
            watch: Arc::new(LogWatch::new(destinations, interval)),
            losses: stores.relay.clone(),
            delivered: Arc::default(),
            retention: profile.keep,
        };

        if is_needed {
            const TASK: &str = "log poll";
            let (watch, store) = (logs.watch.clone(), stores.relay.clone());
            let liveness = runtime.health.watchdog().watch(TASK);
            runtime.supervisor.spawn_background(TASK, async move {
                match watch.run(&*store, &liveness).await {}
            });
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
        let mut contracts = contracts::Subscription::new(usize::MAX);
        for contract in &subscription.contracts {
            contracts.add_unchecked(contract);
        }

        let logs = Logs { delivered: Arc::default(), ..self.logs.clone() };
        let receiver = match receiver {
            Receiver::Webhook(webhook) => Receiver::Webhook(logs.delivered.watch(webhook)),
            // A failover that loses an event loses a worker's writes too.
            workers @ Receiver::Workers(_) => workers,
        };

        let topic = LogTopic { destination: &subscription.destination }.to_string();
        let mut member =
            self.members.build(profile, subscription, &topic, contracts, receiver, observer);

        // Under `dev`, a Kafka profile's `start` is meant for its topic.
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
        if let Some(unknown) = unknown(subscription, &published) {
            anyhow::bail!(unknown);
        }

        Ok(self.consumer(profile, subscription, receiver, observer, stop))
    }
}
