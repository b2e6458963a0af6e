//! Builds this process's member of a subscription, whichever broker it reads from.

use super::database::Stores;
use crate::config::{Profile, Subscription, WebhookSettings};
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::{Consumer, Receiver};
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
    /// A member that reads `topic` as `contracts` says, delivers by key to `receiver`, and starts
    /// where the profile says.
    pub(crate) fn build(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        topic: &str,
        contracts: contracts::Subscription,
        receiver: Receiver,
        observer: Arc<dyn Observer>,
    ) -> Member {
        let consumer = Consumer { id: subscription.consumer.clone(), effect_generation: 0 };
        let WebhookSettings { policy, timeout, .. } = subscription.webhook.clone();
        let inboxes = &self.stores.inboxes;
        let inbox = inboxes.receiver_inbox(consumer.clone(), receiver, PostgresInbox::MOST_STORED);
        let inbox = Arc::new(inbox.with_handler_timeout(timeout));

        let traces = self.traces.clone();
        let stores = inbox.stores().wrap_inbox(move |inbox| traces.applying(inbox));

        let mut member = Member::new(topic, consumer, stores, contracts);
        member.deliver_by_key(policy, inbox);
        member.memory_budget = usize::try_from(profile.consumer_memory()).ok();
        member.observer = Some(observer);
        member.reads_foreign_topic = subscription.is_external;
        member.start = subscription.start.clone();
        member
    }
}
