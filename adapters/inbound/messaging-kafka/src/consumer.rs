//! One subscription, from joining its group to leaving it.

use crate::configuration::{Configuration, ConfigurationError};
use crate::dead_letters::DeadLetterTopic;
use crate::log::report;
use crate::membership::{Client, GRACE, Membership, lock};
use crate::partition::{ByKey, Mode};
use crate::session::Session;
use crate::status::ConsumerStatus;
use application_core::clock::{Clock, Timer};
use application_core::inbox::consume::{Consume, DeadLetters, Observer, chain};
use application_core::inbox::ports::{Consumer, Inbox, RetryStore};
use application_core::inbox::replay::Plan;
use application_core::relay::ports::LONGEST_HORIZON;
use application_core::store::StoreError;
use contracts::Subscription;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::inbox::schedule::Policy;
use domain_core::instant::MonotonicInstant;
use library_kafka::{Options, Security, creation_failure, inspect};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};

/// How long the membership's thread waits for the group's news; offsets are committed as often.
const POLL: Duration = Duration::from_millis(50);
/// How long others may still have the client when it is to be closed.
const LETTING_GO: Duration = Duration::from_secs(3);
/// How often unavailable brokers are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How often old inbox rows are looked for, and how many go at once.
const FORGET: (Duration, u32) = (Duration::from_mins(5), 10_000);

/// Consumes one topic.
pub struct KafkaConsumer {
    pub(crate) configuration: Configuration,
    pub(crate) options: Options,
    pub(crate) by_key: Option<ByKey>,
    pub(crate) dead_letter_security: Option<Security>,
    pub(crate) consumer: Consumer,
    pub(crate) inbox: Arc<dyn Inbox>,
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) status: Arc<ConsumerStatus>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    /// Set in a member of a replay's group.
    pub(crate) replay: Option<Arc<Plan>>,
}

/// Why a consumer ended that nobody stopped.
#[derive(Debug, thiserror::Error)]
pub enum ConsumerError {
    /// Its configuration cannot be used.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// The store refuses: somebody has to repair it. No offset has passed what it refused.
    #[error(
        "the consumer stopped: its database rejected a request and must be repaired before a restart"
    )]
    Store(#[source] StoreError),
    /// The client cannot go on.
    #[error("the Kafka consumer stopped: {0}")]
    Client(String),
}

impl KafkaConsumer {
    /// Connects what a consumer is made of; nothing is opened yet.
    ///
    /// # Errors
    /// Everything that is wrong with the configuration.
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
        Ok(Self {
            configuration,
            options: Options::default(),
            by_key: None,
            dead_letter_security: None,
            consumer,
            inbox,
            subscription: Arc::new(subscription),
            status,
            observer: None,
            replay: None,
        })
    }

    /// Delivers keys in parallel, one event at a time, with durable retries and a circuit breaker, instead of applying
    /// each partition in batches. `retries` must share its storage with the inbox. Replays stay sequential.
    #[must_use]
    pub fn by_key(mut self, policy: Policy, retries: Arc<dyn RetryStore>) -> Self {
        self.by_key = Some(ByKey { policy, retries });
        self.status.deliver_by_key();
        self
    }

    /// Tells somebody else too what happens.
    #[must_use]
    pub fn observed_by(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = Some(observer);
        self
    }

    /// Produces dead letters with this login instead of the consumer's.
    #[must_use]
    pub fn with_dead_letter_security(mut self, security: Security) -> Self {
        self.dead_letter_security = Some(security);
        self
    }

    /// Sets the compression of dead letters, and the `retention.ms` to assume for topics that report none.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Self {
        self.options = options;
        self
    }

    /// The consumer's live status.
    pub fn status(&self) -> Arc<ConsumerStatus> {
        Arc::clone(&self.status)
    }

    /// Consumes until `stop` ends, and takes part in replays. What is under way ends first; its offsets are committed,
    /// and the partitions go to others at once. Dropped instead, the same happens without anybody waiting for it.
    ///
    /// # Errors
    /// [`ConsumerError`]; the group goes on without this member.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<(), ConsumerError> {
        tokio::select! {
            end = self.consume(stop) => end,
            never = self.serve_replays() => match never {},
        }
    }

    pub(crate) async fn consume_session(
        &self,
        session: &Arc<Session>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConsumerError> {
        let client_error =
            |error: KafkaError| ConsumerError::Client(creation_failure(&error).reason);
        let dead_letters = match &self.configuration.dead_letter_topic {
            Some(topic) => {
                let topic = DeadLetterTopic::new(self, session, topic);
                Some(Arc::new(topic.map_err(client_error)?) as Arc<dyn DeadLetters>)
            }
            None => None,
        };
        let subscription = Arc::clone(&self.subscription);
        let consume = Consume {
            inbox: Arc::clone(&self.inbox),
            reader: Arc::new(move |record| subscription.read(record)),
            dead_letters,
            tries: self.configuration.tries,
            timer: Arc::new(Sleep),
            observer: match &self.observer {
                Some(observer) => Arc::new((self.status(), Arc::clone(observer))),
                None => self.status(),
            },
        };
        let (failed, mut failures) = mpsc::unbounded_channel();
        let consume = Arc::new(consume);
        let by_key = self.by_key.as_ref();
        let membership = Membership {
            mode: match (by_key, &self.replay) {
                (None, _) => Mode::Batched,
                (Some(_), Some(_)) => Mode::BesideScheduler,
                (Some(by_key), None) => Mode::ByKey(by_key.start(&consume)),
            },
            grace: by_key.map_or(GRACE, |by_key| by_key.policy.drain_timeout),
            topic: self.configuration.topic.as_str().into(),
            window_records: self.configuration.window_records,
            consume,
            status: self.status(),
            ownership: Arc::default(),
            runtime: Handle::current(),
            failed,
            client: OnceLock::new(),
            workers: std::sync::Mutex::default(),
            replay: self.replay.clone(),
            session: Arc::clone(session),
        };
        let client = self
            .configuration
            .consumer(&self.consumer.id)
            // Statistics show refused commits and quota delays.
            .set("statistics.interval.ms", "5000")
            .create_with_context(membership);
        let client: Arc<Client> = Arc::new(client.map_err(client_error)?);
        let known = client.context().client.set(Arc::downgrade(&client));
        debug_assert!(known.is_ok(), "it is set once");
        let security = self.configuration.connection.security.clone();
        security
            .supply_tokens(&client, |client| client.client())
            .map_err(client_error)?;

        let stopping = Stopping::default();
        let flag = stopping.flag();
        let (ending, ended) = oneshot::channel();
        let (forgetting, status) = (self.forget(Arc::downgrade(&client)), self.status());
        std::thread::Builder::new()
            .name("kafka-consumer".to_owned())
            .spawn(move || {
                let _span = tracing::info_span!("consumer", subscription = status.log.subscription)
                    .entered();
                // The client is this thread's: closing it takes a while, and here nobody else's work stands still.
                let end = keep_membership(client, &security, &status, &flag);
                // Whoever waited may be gone.
                let _ = ending.send(end);
            })
            .map_err(|error| ConsumerError::Client(error.to_string()))?;

        let mut ended = pin!(ended);
        let failure = tokio::select! {
            () = stop => None,
            failure = failures.recv() => failure,
            end = &mut ended => {
                return end.unwrap_or(Err("the group membership thread panicked".to_owned())).map_err(ConsumerError::Client);
            }
            never = forgetting => match never {},
        };
        drop(stopping);
        let end = ended
            .await
            .unwrap_or(Err("the group membership thread panicked".to_owned()));
        match failure {
            Some(failure) => Err(failure),
            None => end.map_err(ConsumerError::Client),
        }
    }

    /// Forgets old events again and again, for as long as somebody waits for it; while a part of a topic is taken once
    /// more, that is the usual consumer's to do.
    async fn forget(&self, client: Weak<Client>) -> Infallible {
        let mut turn = interval(FORGET.0);
        turn.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turn.tick().await;
            if self.replay.is_none()
                && let Some(client) = client.upgrade()
            {
                self.forget_old(client).await;
            }
        }
    }

    /// Forgets events that can come no more: their record has left the topics, and no producer may send it again.
    async fn forget_old(&self, client: Arc<Client>) {
        let topics = [
            Some(self.configuration.topic.clone()),
            self.configuration.dead_letter_topic.clone(),
        ];
        let timeout = self.configuration.connection.timeout;
        let options = self.options.clone();
        let look = move || {
            let topics: Vec<_> = topics.iter().flatten().map(String::as_str).collect();
            retention(&client, &topics, &options, timeout)
        };
        let kept = match tokio::task::spawn_blocking(look).await {
            Ok(Ok(Some(kept))) => kept,
            // What lies in a topic for ever is known for ever.
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(reason)) => {
                report!(
                    self.status,
                    warn,
                    "INBOX_KEEPS_ALL",
                    reason,
                    "inbox cleanup skipped; the inbox table grows until this is fixed"
                );
                return;
            }
        };
        let age = kept.saturating_add(LONGEST_HORIZON);
        loop {
            match self.inbox.forget(age, FORGET.1).await {
                Ok(forgotten) if forgotten == u64::from(FORGET.1) => {}
                Ok(_) => return,
                Err(error) => {
                    let reason = chain(&error);
                    report!(
                        self.status,
                        warn,
                        "INBOX_KEEPS_ALL",
                        reason,
                        "inbox cleanup skipped; the inbox table grows until this is fixed"
                    );
                    return;
                }
            }
        }
    }
}

/// How long the topics keep their records; `None` when one keeps them for ever.
fn retention(
    client: &Client,
    topics: &[&str],
    options: &Options,
    within: Duration,
) -> Result<Option<Duration>, String> {
    let found = inspect(client.client(), topics, within).map_err(|failure| failure.to_string())?;
    let mut longest = Duration::ZERO;
    for (name, topic) in found {
        let mut topic = topic.map_err(|failure| failure.to_string())?;
        options.fill_unreported(&name, &mut topic);
        // Without `delete`, a compacted topic keeps each key's last record regardless of `retention.ms`.
        if topic
            .settings
            .get("cleanup.policy")
            .is_some_and(|policy| !policy.contains("delete"))
        {
            return Ok(None);
        }
        let millis = topic.settings.get("retention.ms");
        let millis: i64 = millis
            .and_then(|millis| millis.parse().ok())
            .ok_or_else(|| format!("topic {name} does not report retention.ms; declare its value in the configuration"))?;
        let Ok(millis) = u64::try_from(millis) else {
            return Ok(None);
        };
        longest = longest.max(Duration::from_millis(millis));
    }
    Ok(Some(longest))
}

/// Sets the flag when it goes, however that happens.
#[derive(Default)]
pub(crate) struct Stopping(Arc<AtomicBool>);

impl Stopping {
    pub(crate) fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0)
    }
}

impl Drop for Stopping {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Polls, and so stays a member, until it is told to stop.
fn keep_membership(
    client: Arc<Client>,
    security: &Security,
    status: &ConsumerStatus,
    stop: &AtomicBool,
) -> Result<(), String> {
    let membership = client.context();
    let subscribed = client.subscribe(&[&membership.topic]);
    let mut end = subscribed.map_err(|error| error.to_string());
    let mut probed_at = Instant::now();
    while end.is_ok() && !stop.load(Ordering::Acquire) {
        match client.poll(POLL) {
            None => {}
            // Most errors pass by themselves, and the client's context hears of them all.
            Some(Err(_)) => {
                if let Some((code, reason)) = client.client().fatal_error() {
                    end = Err(format!("{code}: {reason}"));
                }
            }
            // Its partition's queue was taken apart before it was fetched; going on would lose it.
            Some(Ok(_)) => end = Err(
                "a record bypassed its partition's queue; restart the consumer to fetch it again"
                    .to_owned(),
            ),
        }
        membership.commit(&client, CommitMode::Async);
        if status.needs_probe() && probed_at.elapsed() > PROBE_INTERVAL {
            let found = probe(&client, &membership.topic);
            status.probed(found.map_err(|reason| {
                security
                    .token_failure()
                    .map_or(reason, |failure| failure.to_string())
            }));
            probed_at = Instant::now();
        }
    }
    membership.end(&client, None, false);
    debug_assert!(lock(&membership.workers).is_empty());
    // Whoever looks at topics has the client for a moment.
    let until = Instant::now() + LETTING_GO;
    while Arc::strong_count(&client) > 1 && Instant::now() < until {
        std::thread::park_timeout(Duration::from_millis(10));
    }
    // The last one: closing leaves the group, from this thread.
    drop(client);
    end
}

/// Whether the brokers answer and have the topic.
fn probe(client: &Client, topic: &str) -> Result<(), String> {
    let found = client.fetch_metadata(Some(topic), PROBE_INTERVAL);
    let found = found.map_err(|error| {
        let reason = format!("no Kafka broker answered: {error}");
        let failure = Failure::new(
            Certainty::NotAccepted,
            FailureClass::BrokerUnavailable,
            reason,
        );
        client
            .context()
            .status
            .throttle
            .explain(failure, Instant::now())
            .reason
    })?;
    match found.topics().iter().find_map(|found| found.error()) {
        Some(error) => Err(format!("topic {topic}: {}", Code::from(error))),
        None => Ok(()),
    }
}

/// A monotonic clock that starts at zero.
pub(crate) struct Uptime(Instant);

impl Uptime {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for Uptime {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }
}

pub(crate) struct Sleep;

#[async_trait::async_trait]
impl Timer for Sleep {
    #[expect(clippy::disallowed_methods, reason = "this is the timer port")]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
