//! Runs one *session*, the life of one Kafka client in the consumer group: creates the client, and
//! polls it on a thread of its own until the consumer stops or must rejoin. The consumer fails if
//! that thread hangs.

use crate::checkpoints::Checkpoints;
use crate::dead_letters::DeadLetterTopic;
use crate::error::ConsumerError;
use crate::member::Member;
use crate::membership::{Client, Membership};
use crate::memory::{Prefetcher, Share, Wakeup};
use crate::mode::Mode;
use crate::partition::FailOnPanic;
use crate::record::Origin;
use crate::session::Session;
use crate::shared::Shared;
use crate::status::ConsumerStatus;
use crate::sync::{StopOnDrop, lock};
use crate::time::Sleep;
use application_core::inbox::DRAIN_TIMEOUT;
use application_core::inbox::consume::{Consume, DeadLetters, Reading};
use application_core::inbox::ports::CheckpointOwner;
use application_core::watchdog::{Limits, Watchdog};
use domain_core::failure::{Certainty, Failure, FailureClass};
use library_kafka::{ClientWatch, Security, creation_failure};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// The timeout of one poll, and therefore the interval of offset commits.
const POLL: Duration = Duration::from_millis(50);
/// How long the polling thread may go without finishing a call. The waits for handlers and for a
/// synchronous commit do not count, and every other call has a timeout of at most 15 seconds.
const HANG_LIMIT: Duration = Duration::from_secs(60);
/// How long to wait for other holders of the client before closing it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often unavailable brokers are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How many batched partitions retry released records at once.
const CONCURRENT_RELEASES: usize = 4;

impl Member {
    fn use_case(&self, session: &Arc<Session>) -> Consume {
        let dead_letters = self.configuration.dead_letter_topic.as_ref().map(|topic| {
            Arc::new(DeadLetterTopic::new(self, session, topic)) as Arc<dyn DeadLetters>
        });

        let subscription = Arc::clone(&self.subscription);
        let session = Arc::clone(session);
        let is_replay = self.replay.is_some();
        let reader = move |record| {
            let reading = subscription.read(record);
            if matches!(reading, Reading::NotSubscribed(_)) && !is_replay {
                session.filtered.fetch_add(1, Ordering::Relaxed);
            }
            reading
        };

        Consume {
            inbox: Arc::clone(&self.inbox),
            reader: Arc::new(reader),
            dead_letters,
            tries: self.configuration.tries,
            timer: Arc::new(Sleep),
            observer: match &self.observer {
                Some(observer) => Arc::new((Arc::clone(&self.status), Arc::clone(observer))),
                None => self.status.clone(),
            },
        }
    }

    fn client_config(&self, share: &Share) -> ClientConfig {
        let mut config = self.configuration.consumer(&self.consumer.id);
        if let Some(client_id) = &self.client_id {
            config.set("client.id", client_id);
        }
        if let Some(timeout) = self.options.session_timeout {
            config.set("session.timeout.ms", timeout.as_millis().to_string());
        }

        // Statistics show refused commits and quota delays.
        config.set("statistics.interval.ms", "5000");
        // librdkafka requires that a fetch is no smaller than `message.max.bytes`, which limits
        // only producers.
        for limit in ["fetch.message.max.bytes", "message.max.bytes"] {
            config.set(limit, share.fetch_bytes().to_string());
        }
        // One partition's backlog leaves an eighth more for the new records of the others.
        config.set("fetch.max.bytes", (share.fetch_bytes() / 8 * 9).to_string());

        // The client backs off at this limit, so a single response should stay below it.
        config.set("queued.max.messages.kbytes", (2 * share.fetch_bytes() / 1_024).to_string());
        // A resumed partition waits for the fetch in progress, and batches empty a buffer sooner
        // than single deliveries.
        config.set("fetch.wait.max.ms", if self.by_key.is_some() { "250" } else { "100" });
        config
    }

    pub(crate) async fn consume_session(
        &self,
        session: &Arc<Session>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConsumerError> {
        let client_error =
            |error: KafkaError| ConsumerError::Client(creation_failure(&error).reason);
        let share = Share::new(self.options.consumer_memory, &self.sessions);
        let mut config = self.client_config(&share);
        let connection = &self.configuration.connection;
        let watch = ClientWatch::new(connection, &mut config).map_err(client_error)?;
        watch.pin(session.stamp.identity.cluster_id.as_deref());

        let (failed, mut failures) = mpsc::unbounded_channel();
        let consume = Arc::new(self.use_case(session));
        let by_key = self.by_key.as_ref();
        let owner = CheckpointOwner {
            topic: self.configuration.topic.clone(),
            group: self.group().to_owned(),
            revision: session.stamp.revision,
            replay: self.replay.as_ref().map(|plan| plan.id().clone()),
        };

        let shared = Arc::new(Shared {
            checkpoints: Checkpoints::new(&self.inbox, owner),
            mode: match (by_key, &self.replay) {
                (None, _) => Mode::Batched,
                (Some(_), Some(_)) => Mode::BesideScheduler,
                (Some(by_key), None) => Mode::ByKey(by_key.start(&consume)),
            },
            topic: self.configuration.topic.as_str().into(),
            origin: Origin {
                topic: self.configuration.topic.as_str().into(),
                topic_id: session.stamp.identity.topic_id.clone(),
                consumer: self.consumer.id.clone(),
                forwards_headers: self.subscription.forwards_headers(),
            },
            batch_records: self.configuration.window_records,
            consume,
            subscription: Arc::clone(&self.subscription),
            status: Arc::clone(&self.status),
            ownership: std::sync::Mutex::default(),
            failed,
            replay: self.replay.clone(),
            session: Arc::clone(session),
            watch: Arc::clone(&watch),
            share,
            prefetcher: Wakeup::default(),
            fetched: Arc::default(),
            stored: Arc::default(),
            releases: Semaphore::new(CONCURRENT_RELEASES),
        });

        let grace = by_key.map_or(DRAIN_TIMEOUT, |by_key| by_key.policy.drain_timeout);
        let watchdog = Watchdog::default();
        let membership = Membership {
            shared: Arc::clone(&shared),
            grace: self.drain_timeout.unwrap_or(grace),
            runtime: Handle::current(),
            client: OnceLock::new(),
            prefetcher: Prefetcher::new(shared.prefetcher.clone()),
            workers: std::sync::Mutex::default(),
            liveness: watchdog.watch("the polling thread"),
            abandoned: AtomicBool::new(false),
        };
        let client =
            connection.create(&config, membership, Client::client).map_err(client_error)?;
        let known = client.context().client.set(Arc::downgrade(&client));
        debug_assert!(known.is_ok(), "it is set once");
        let security = connection.security.clone();

        let stopping = StopOnDrop::default();
        let flag = stopping.flag();
        let (ending, ended) = oneshot::channel();
        let mut ended = pin!(thread_end(ended, &watchdog, Arc::clone(client.context())));
        let (closing, closed) = oneshot::channel::<()>();
        let outdated =
            watch.outdated(Arc::downgrade(&client), Client::client, &self.configuration.topic);
        let cleanup = self.clean_up(Arc::downgrade(&client));

        // Poll the group on a thread of its own.
        let status = Arc::clone(&self.status);
        std::thread::Builder::new()
            .name("kafka-consumer".to_owned())
            .spawn(move || {
                let _span = tracing::info_span!("consumer", subscription = status.log.subscription)
                    .entered();
                // This thread owns the client, because closing it blocks.
                let end =
                    prefetching(&client, || keep_membership(&client, &security, &status, &flag));
                // The receiver is gone if the consumer's future was dropped.
                let _ = ending.send(end);
                close(client);
                drop(closing);
            })
            .map_err(|error| ConsumerError::Client(error.to_string()))?;

        // Run until the consumer stops or fails, or its client has to be replaced.
        let mut is_replaced = false;
        let failure = tokio::select! {
            () = stop => None,
            () = outdated => {
                is_replaced = true;
                session.end();
                None
            }
            failure = failures.recv() => failure,
            end = &mut ended => return end.map_err(ConsumerError::Client),
            never = cleanup => match never {},
            never = shared.keep_checkpoints() => match never {},
        };

        // Stop the thread, which first lets the partitions finish their batches.
        drop(stopping);
        let end = ended.await;

        // A client that cannot leave its group closes in the background.
        if !is_replaced && !watch.is_lost() {
            let _ = tokio::time::timeout(connection.timeout, closed).await;
        }

        // A refusal can arrive just after the session was ended for it.
        match failure.or_else(|| failures.try_recv().ok()) {
            Some(failure) => Err(failure),
            None => end.map_err(ConsumerError::Client),
        }
    }
}

/// Waits for the polling thread's result, and abandons the thread if it hangs.
async fn thread_end(
    ended: oneshot::Receiver<Result<(), String>>,
    watchdog: &Watchdog,
    membership: Arc<Membership>,
) -> Result<(), String> {
    tokio::select! {
        end = ended => end.unwrap_or(Err("the group membership thread panicked".to_owned())),
        _ = watchdog.run(&Sleep, || Limits::new(HANG_LIMIT, HANG_LIMIT)) => {
            membership.abandon();
            Err(format!(
                "its polling thread has hung for {HANG_LIMIT:?}. Kafka reassigns its partitions \
                 within two minutes. Look for an observer or a log writer that blocks"
            ))
        }
    }
}

/// Runs the prefetcher on a second thread meanwhile, because a rebalance can block this one for
/// many seconds.
fn prefetching(client: &Client, work: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let Membership { shared, runtime, prefetcher, .. } = &**client.context();
    let span = tracing::Span::current();
    std::thread::scope(|scope| {
        let _stop = prefetcher.stop_on_drop();
        let prefetch = || {
            let _context = (runtime.enter(), span.enter(), FailOnPanic(shared.failed.clone()));
            prefetcher.run(client);
        };
        let thread = std::thread::Builder::new().name("kafka-prefetch".to_owned());
        thread.spawn_scoped(scope, prefetch).map_err(|error| error.to_string())?;
        work()
    })
}

/// Polls, which keeps the group membership alive, until `stop` is set.
fn keep_membership(
    client: &Client,
    security: &Security,
    status: &ConsumerStatus,
    stop: &AtomicBool,
) -> Result<(), String> {
    let membership = client.context();
    let subscribed = client.subscribe(&[&membership.shared.topic]);
    let mut end = subscribed.map_err(|error| error.to_string());
    let mut probed_at = Instant::now();

    while end.is_ok() && !stop.load(Ordering::Acquire) {
        membership.liveness.stamp();
        match client.poll(POLL) {
            None => {}
            // Most errors are transient, and the client's context receives all of them.
            Some(Err(_)) => {
                if let Some((code, reason)) = client.client().fatal_error() {
                    end = Err(format!("{code}: {reason}"));
                }
            }
            // Records arrive only on the prefetcher's queue. Continuing would lose this one.
            Some(Ok(_)) => end = Err(
                "a record bypassed the prefetcher's queue; restart the consumer to fetch it again"
                    .to_owned(),
            ),
        }

        membership.commit(client, CommitMode::Async);
        if status.needs_probe() && probed_at.elapsed() > PROBE_INTERVAL {
            let found = probe(client, &membership.shared.topic);
            status.probed(found.map_err(|reason| {
                security.token_failure().map_or(reason, |failure| failure.to_string())
            }));
            probed_at = Instant::now();
        }
    }

    membership.end(client, None, false);
    debug_assert!(lock(&membership.workers).is_empty());
    end
}

fn close(client: Arc<Client>) {
    // The cleanup and the watch borrow the client briefly.
    let until = Instant::now() + CLOSE_TIMEOUT;
    while Arc::strong_count(&client) > 1 && Instant::now() < until {
        std::thread::park_timeout(Duration::from_millis(10));
    }
    // Dropping the last reference closes the client and leaves the group.
    drop(client);
}

/// Whether the brokers answer and have the topic.
fn probe(client: &Client, topic: &str) -> Result<(), String> {
    let found = client.fetch_metadata(Some(topic), PROBE_INTERVAL).map_err(|error| {
        let reason = format!("no Kafka broker answered: {error}");
        let failure = Failure::new(Certainty::NotAccepted, FailureClass::BrokerUnavailable, reason);
        client.context().shared.status.throttle.explain(failure, Instant::now()).reason
    })?;
    match found.topics().iter().find_map(|found| found.error()) {
        Some(error) => Err(format!("topic {topic}: {}", Code::from(error))),
        None => Ok(()),
    }
}
