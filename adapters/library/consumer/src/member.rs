//! The settings and dependencies of one member, whatever its source. A replay runs as a second
//! member in a group of its own, beside the subscription's normal (*live*) one.

use crate::incidents::Incidents;
use crate::mode::ByKey;
use crate::start::Start;
use crate::status::ConsumerStatus;
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::SubscriptionStores;
use application_core::inbox::ports::{CheckpointStore, Consumer, Replay, RetryStore, TopicStore};
use application_core::inbox::replay::Plan;
use contracts::Subscription;
use domain_core::inbox::Tries;
use domain_core::inbox::schedule::Policy;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// A member of the subscription's group, or of a replay's group.
#[derive(Clone)]
pub struct Member {
    pub topic: String,
    pub group: String,
    pub dead_letter_topic: Option<String>,
    /// The most records of a partition that one transaction applies.
    pub batch_records: usize,
    /// The retry policy for a failing handler.
    pub tries: Tries,
    /// Set if keys are delivered in parallel, instead of applying each partition in batches.
    pub by_key: Option<ByKey>,
    /// Replaces the default time that a stopping partition has for its work in flight.
    pub drain_timeout: Option<Duration>,
    /// Replaces the default memory budget of the process's consumers.
    pub memory_budget: Option<usize>,
    /// The identity under which the inbox records applied events.
    pub consumer: Consumer,
    pub stores: SubscriptionStores,
    /// The accepted contracts, and how their records are decoded.
    pub subscription: Arc<Subscription>,
    /// Whether it reads another team's topic, where nothing checks the spelling of its contracts.
    pub reads_foreign_topic: bool,
    pub status: Arc<ConsumerStatus>,
    pub incidents: Arc<Incidents>,
    pub observer: Option<Arc<dyn Observer>>,
    /// The consumer's running sessions (its own and a replay's), which divide its share of memory.
    pub sessions: Arc<AtomicUsize>,
    /// Where a new subscription begins.
    pub start: Start,
    /// Set in a member of a replay's group.
    pub replay: Option<Arc<Plan>>,
}

impl Member {
    /// A member of a group that is named after the consumer. It applies one record at a time.
    pub fn new(
        topic: &str,
        consumer: Consumer,
        stores: SubscriptionStores,
        subscription: Subscription,
    ) -> Self {
        Self {
            topic: topic.to_owned(),
            group: consumer.id.to_string(),
            dead_letter_topic: None,
            batch_records: 1,
            tries: Tries::DEFAULT,
            by_key: None,
            drain_timeout: None,
            memory_budget: None,
            status: Arc::new(ConsumerStatus::named(consumer.to_string())),
            consumer,
            stores,
            subscription: Arc::new(subscription),
            reads_foreign_topic: false,
            incidents: Arc::default(),
            observer: None,
            sessions: Arc::default(),
            start: Start::Earliest,
            replay: None,
        }
    }

    /// Delivers keys in parallel, with durable retries, instead of applying batches.
    pub fn deliver_by_key(&mut self, policy: Policy, retries: Arc<dyn RetryStore>) {
        self.status.deliver_by_key(policy.attempt_timeout);
        self.by_key = Some(ByKey::new(policy, retries));
    }

    /// A member of a replay's own group. It needs the replay's inbox and plan before it consumes.
    pub fn for_replay(&self, replay: &Replay) -> Self {
        // Records that such a replay stores for a retry are delivered by the live member.
        let shares_stored_records = replay.consumer == self.consumer && replay.topic == self.topic;
        let may_dead_letter = replay.may_dead_letter(&self.topic);

        Self {
            topic: replay.topic.clone(),
            // A prefixed ACL on the live group covers this one.
            group: format!("{}.replay.{}", self.group, replay.id),
            dead_letter_topic: self.dead_letter_topic.clone().filter(|_| may_dead_letter),
            batch_records: replay.batch_size(self.batch_records),
            by_key: self.by_key.as_ref().map(|own| own.for_replay(replay, !shares_stored_records)),
            consumer: replay.consumer.clone(),
            stores: (self.stores.for_replay)(replay),
            status: Arc::new(ConsumerStatus::named(replay.consumer.to_string())),
            incidents: Arc::default(),
            start: Start::Earliest,
            ..self.clone()
        }
    }

    /// Shows a problem in the deployment's status, or without a `detail` clears it.
    /// The caller repeats the note, because it can be lost.
    pub async fn note_incident(&self, code: &str, detail: Option<&str>) {
        let _ = self.stores.checkpoints.note_incident(code, detail).await;
    }

    /// The store of the subscription's position.
    /// `None` in a replay, which must not change that position.
    pub(crate) fn topic_store(&self) -> Option<&dyn TopicStore> {
        self.replay.is_none().then_some(&*self.stores.topics)
    }

    /// The store of the subscription's checkpoints (offsets saved in the database).
    /// `None` in a replay.
    pub(crate) fn checkpoint_store(&self) -> Option<&dyn CheckpointStore> {
        self.replay.is_none().then_some(&*self.stores.checkpoints)
    }

    /// Whether the subscription was paused at the last attach or report.
    /// The store withholds a paused one's replays.
    pub(crate) fn is_paused(&self) -> bool {
        self.checkpoint_store().is_some_and(|store| store.is_paused())
    }
}
