//! Builds a subscription's *member*: its consumer in this process, apart from the broker's client.
//! It deduplicates events through the inbox tables, and passes them to a webhook or to workers.

use super::database::Stores;
use super::process::{ProcessClock, ProcessTimer};
use super::webhook::Receiver;
use crate::config::{Profile, Subscription, WebhookSettings};
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::{AttemptInfo, Consumer, FailedAttempt, Received, Webhook};
use application_core::inbox::workers::WorkerDelivery;
use library_consumer::member::Member;
use outbound_persistence_postgres::PostgresInbox;
use outbound_telemetry::Traces;
use std::sync::Arc;

/// The parts of a member that all subscriptions share.
#[derive(Clone)]
pub(crate) struct Members {
    pub(crate) stores: Stores,
    pub(crate) traces: Traces,
}

impl Members {
    /// A member that reads `topic` and delivers to `receiver`: keys in parallel, and each key's
    /// events in order. `contracts` selects the event types and decodes their records.
    pub(crate) fn build(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        topic: &str,
        contracts: contracts::Subscription,
        receiver: Receiver,
        observer: Arc<dyn Observer>,
    ) -> Member {
        // Generation 0 is live delivery. Only a replay that reprocesses events has a higher one.
        let consumer = Consumer { id: subscription.consumer.clone(), effect_generation: 0 };
        let WebhookSettings { policy, timeout, .. } = subscription.webhook.clone();
        let inboxes = &self.stores.inboxes;

        // The limit of held, retrying and blocked records in each partition.
        let max_stored = PostgresInbox::MOST_STORED;
        let inbox = match receiver {
            Receiver::Webhook(webhook) => {
                let webhook = Arc::new(TimedWebhook { webhook, observer: observer.clone() });
                inboxes.webhook_inbox(consumer.clone(), webhook, max_stored)
            }
            Receiver::Workers(workers) => {
                let (clock, timer) = (Arc::new(ProcessClock::start()), Arc::new(ProcessTimer));
                let workers = WorkerDelivery::new(workers, timeout, clock, timer)
                    .observed_by(observer.clone());
                inboxes.worker_inbox(consumer.clone(), workers, max_stored)
            }
        };
        let inbox = Arc::new(inbox.with_handler_timeout(timeout));

        let traces = self.traces.clone();
        let stores = inbox.stores().wrap_inbox(move |inbox| traces.applying(inbox));

        let mut member = Member::new(topic, consumer, stores, contracts);
        member.deliver_by_key(policy, inbox);
        member.memory_budget = usize::try_from(profile.consumer_memory()).ok();
        member.observer = Some(observer);
        // A foreign topic is written by another service, not by this outbox.
        member.reads_foreign_topic = subscription.is_external;
        member.start = subscription.start.clone().unwrap_or_default();
        member
    }
}

/// Reports how long each request has taken.
struct TimedWebhook {
    webhook: Arc<dyn Webhook>,
    observer: Arc<dyn Observer>,
}

#[async_trait::async_trait]
impl Webhook for TimedWebhook {
    async fn send(&self, event: &Received, info: AttemptInfo) -> Result<(), FailedAttempt> {
        let started = tokio::time::Instant::now();
        let result = self.webhook.send(event, info).await;
        self.observer.handler_ran(started.elapsed());
        result
    }
}
