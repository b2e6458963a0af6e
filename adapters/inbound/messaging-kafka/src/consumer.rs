//! The public consumer: its builder and its entry point.

use crate::configuration::{Configuration, ConfigurationError};
use crate::error::ConsumerError;
use crate::member::Member;
use crate::mode::ByKey;
use crate::start::Start;
use crate::status::ConsumerStatus;
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::{Consumer, DefaultGroup, Inbox, RetryStore};
use application_core::stop::with_stop;
use contracts::Subscription;
use domain_core::inbox::schedule::Policy;
use library_kafka::{Options, Security};
use std::sync::Arc;
use std::time::Duration;

/// Consumes one topic.
pub struct KafkaConsumer {
    member: Member,
}

impl KafkaConsumer {
    /// Creates a consumer without connecting.
    ///
    /// # Errors
    /// Lists every problem of the configuration.
    #[doc(hidden)]
    pub fn new(
        configuration: Configuration,
        consumer: Consumer,
        inbox: Arc<dyn Inbox>,
        subscription: Subscription,
    ) -> Result<Self, ConfigurationError> {
        configuration.check()?;
        if subscription.is_empty() {
            let nothing = "the consumer has no contracts; subscribe to at least one".to_owned();
            return Err(ConfigurationError(vec![nothing]));
        }

        let status = Arc::new(ConsumerStatus::named(consumer.to_string()));
        let member = Member {
            configuration,
            default_group: None,
            options: Options::default(),
            by_key: None,
            drain_timeout: None,
            dead_letter_security: None,
            is_own_destination: None,
            consumer,
            inbox,
            subscription: Arc::new(subscription),
            status,
            observer: None,
            sessions: Arc::default(),
            moved_from: Vec::new(),
            start: Start::Earliest,
            replay: None,
            client_id: None,
        };
        Ok(Self { member })
    }

    /// Delivers keys in parallel, one event at a time, with durable retries and a circuit breaker,
    /// instead of applying each partition in batches. `retries` must share its storage with the
    /// inbox. Replays stay sequential.
    #[doc(hidden)]
    #[must_use]
    pub fn by_key(mut self, policy: Policy, retries: Arc<dyn RetryStore>) -> Self {
        self.member.status.deliver_by_key(policy.attempt_timeout);
        self.member.by_key = Some(ByKey { policy, retries });
        self
    }

    /// Joins the group in which the subscription last ran, even if the database's name has changed
    /// since. The configuration's group then serves only an inbox that stores none.
    #[doc(hidden)]
    #[must_use]
    pub fn in_default_group(mut self, default: DefaultGroup) -> Self {
        self.member.default_group = Some(default);
        self
    }

    /// Sets how long a stopping partition may take to finish its work in flight. It must be well
    /// below the client's `max.poll.interval.ms`, which is two minutes.
    #[doc(hidden)]
    #[must_use]
    pub fn with_drain_timeout(mut self, timeout: Duration) -> Self {
        self.member.drain_timeout = Some(timeout);
        self
    }

    /// Adds an observer, such as a metrics recorder.
    #[must_use]
    pub fn observed_by(mut self, observer: Arc<dyn Observer>) -> Self {
        self.member.observer = Some(observer);
        self
    }

    /// Declares whether the topic is a destination of this outbox, or another producer's.
    #[doc(hidden)]
    #[must_use]
    pub fn on_own_destination(mut self, is_own: bool) -> Self {
        self.member.is_own_destination = Some(is_own);
        self
    }

    /// Produces dead letters with these credentials instead of the consumer's.
    #[must_use]
    pub fn with_dead_letter_security(mut self, security: Security) -> Self {
        self.member.dead_letter_security = Some(security);
        self
    }

    /// Sets the compression of dead letters, the session timeout, the memory budget, and the
    /// `retention.ms` to assume for topics that report none.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Self {
        self.member.options = options;
        self
    }

    /// Declares that the events were published to `topic` before. The consumer reads that topic to
    /// its end first, and takes its stored records along. Call it once per previous topic, oldest
    /// first.
    ///
    /// It is not needed if the inbox is in the producer's database and no other destination uses
    /// either topic.
    #[must_use]
    pub fn moved_from(mut self, topic: &str) -> Self {
        self.member.moved_from.push(topic.to_owned());
        self
    }

    /// Sets where the consumer begins if its inbox has not read the topic before.
    #[must_use]
    pub fn starting_at(mut self, start: Start) -> Self {
        self.member.start = start;
        self
    }

    /// The consumer's live status.
    pub fn status(&self) -> Arc<ConsumerStatus> {
        Arc::clone(&self.member.status)
    }

    /// Consumes and serves replays until `stop` completes. It then finishes the batches in flight,
    /// commits their offsets and leaves the group. Dropping the future does the same in the
    /// background.
    ///
    /// # Errors
    /// [`ConsumerError`]; the group continues without this member.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<(), ConsumerError> {
        let _running = crate::memory::Running::start();
        with_stop(stop, |stopped| crate::ownership::run(&self.member, stopped)).await
    }
}
