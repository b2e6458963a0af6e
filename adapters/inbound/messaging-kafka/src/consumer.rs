//! The public consumer: its builder and its entry point. It wraps a [`Member`], which holds the
//! handlers and the inbox.

use crate::configuration::{ClientSettings, Configuration};
use crate::member::KafkaMember;
use application_core::inbox::consume::Observer;
use application_core::inbox::ports::{DefaultGroup, RetryStore};
use application_core::stop::with_stop;
use domain_core::inbox::schedule::Policy;
use library_consumer::member::Member;
use library_consumer::memory::Running;
use library_consumer::{ConfigurationError, ConsumerError, ConsumerStatus, Start};
use library_kafka::{Options, Security};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Consumes one topic.
pub struct KafkaConsumer {
    kafka: KafkaMember,
}

impl KafkaConsumer {
    /// Creates a consumer without connecting. `configuration` overrides the member's group and
    /// batching, and must name its topic.
    ///
    /// # Errors
    /// Lists every problem of the configuration.
    #[doc(hidden)]
    pub fn new(configuration: Configuration, member: Member) -> Result<Self, ConfigurationError> {
        configuration.check()?;
        if member.subscription.is_empty() {
            let finding = "the consumer has no contracts; subscribe to at least one".to_owned();
            return Err(ConfigurationError(vec![finding]));
        }

        let settings = ClientSettings::new(&configuration);
        let member = Member {
            group: configuration.group.unwrap_or(member.group),
            dead_letter_topic: configuration.dead_letter_topic,
            batch_records: configuration.window_records,
            tries: configuration.tries,
            ..member
        };

        let throttle = Arc::clone(&settings.throttle);
        member.status.measure_throttling(move || throttle.recent(Instant::now()));
        Ok(Self { kafka: KafkaMember::new(member, settings) })
    }

    /// Delivers keys in parallel, one event at a time, with durable retries and a circuit breaker,
    /// instead of applying each partition in batches. `retries` must share its storage with the
    /// inbox. Replays stay sequential.
    #[doc(hidden)]
    #[must_use]
    pub fn by_key(mut self, policy: Policy, retries: Arc<dyn RetryStore>) -> Self {
        self.kafka.member.deliver_by_key(policy, retries);
        self
    }

    /// Joins the group in which the subscription last ran, even if the database's name has changed
    /// since. The configuration's group then serves only an inbox that stores none.
    #[doc(hidden)]
    #[must_use]
    pub fn in_default_group(mut self, default: DefaultGroup) -> Self {
        self.kafka.default_group = Some(default);
        self
    }

    /// Sets how long a stopping partition may take to finish its work in flight. It must be well
    /// below the client's `max.poll.interval.ms`, which is two minutes.
    #[doc(hidden)]
    #[must_use]
    pub fn with_drain_timeout(mut self, timeout: Duration) -> Self {
        self.kafka.member.drain_timeout = Some(timeout);
        self
    }

    /// Adds an observer, such as a metrics recorder.
    #[must_use]
    pub fn observed_by(mut self, observer: Arc<dyn Observer>) -> Self {
        self.kafka.member.observer = Some(observer);
        self
    }

    /// Declares whether the topic is a destination of this outbox, or another producer's.
    #[doc(hidden)]
    #[must_use]
    pub fn on_own_destination(mut self, is_own: bool) -> Self {
        self.kafka.settings.is_own_destination = Some(is_own);
        self
    }

    /// Produces dead letters with these credentials instead of the consumer's.
    #[must_use]
    pub fn with_dead_letter_security(mut self, security: Security) -> Self {
        self.kafka.settings.dead_letter_security = Some(security);
        self
    }

    /// Sets the compression of dead letters, the session timeout, the memory budget, and the
    /// `retention.ms` to assume for topics that report none.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Self {
        self.kafka.member.memory_budget = options.consumer_memory;
        self.kafka.settings.options = options;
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
        self.kafka.moved_from.push(topic.to_owned());
        self
    }

    /// Sets where the consumer begins if its inbox has not read the topic before.
    #[must_use]
    pub fn starting_at(mut self, start: Start) -> Self {
        self.kafka.member.start = start;
        self
    }

    /// The consumer's live status.
    pub fn status(&self) -> Arc<ConsumerStatus> {
        Arc::clone(&self.kafka.member.status)
    }

    /// Consumes and serves replays until `stop` completes. It then finishes the batches in flight,
    /// commits their offsets and leaves the group. Dropping the future does the same in the
    /// background.
    ///
    /// # Errors
    /// [`ConsumerError`]; the group continues without this member.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<(), ConsumerError> {
        // The guard counts this consumer as running, for the process's memory budget.
        let _running = Running::start();
        with_stop(stop, |stopped| crate::ownership::run(&self.kafka, stopped)).await
    }
}
