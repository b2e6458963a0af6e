//! Runs one session: creates the client, and polls it on a thread of its own until the consumer
//! stops or must rejoin. The consumer fails if that thread hangs.

use crate::configuration::ClientSettings;
use crate::expiry;
use crate::membership::{Client, Membership};
use crate::message::Origin;
use crate::prefetch::Prefetcher;
use crate::threads::StopOnDrop;
use application_core::inbox::replay::Stop;
use application_core::watchdog::{Limits, Watchdog};
use library_consumer::member::Member;
use library_consumer::memory::Share;
use library_consumer::partition::FailOnPanic;
use library_consumer::shared::Shared;
use library_consumer::sync::lock;
use library_consumer::time::Sleep;
use library_consumer::{ConsumerError, ConsumerStatus};
use library_kafka::{ClientWatch, Security, creation_failure, unanswered};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The timeout of one poll, and therefore the interval of offset commits.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// How long the polling thread may go without finishing a call. The waits for handlers and for a
/// synchronous commit do not count, and every other call has a timeout of at most 15 seconds.
const HANG_LIMIT: Duration = Duration::from_secs(60);
/// How long to wait for other holders of the client before closing it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often unavailable brokers are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the topic until `stop` completes, or until the client fails or has to be replaced.
pub(crate) async fn run(
    member: &Member,
    settings: &ClientSettings,
    shared: Arc<Shared>,
    stop: Stop<'_>,
) -> Result<(), ConsumerError> {
    let session = &shared.session;
    let client_error = |error: KafkaError| ConsumerError::Client(creation_failure(&error).reason);
    let mut config = client_config(member, settings, &shared.share);
    let connection = &settings.connection;
    let watch = ClientWatch::new(connection, &mut config).map_err(client_error)?;
    // The watch reports the client as outdated if it loses this cluster or reaches another one.
    watch.pin(session.stamp.identity.cluster_id.as_deref());

    // Create the client. Its context, the membership, handles rebalances and commits.
    let watchdog = Watchdog::default();
    let membership = Membership {
        shared: Arc::clone(&shared),
        origin: Origin {
            topic: Arc::clone(&shared.topic),
            topic_id: session.stamp.identity.topic_id.clone(),
            consumer: member.consumer.id.clone(),
            forwards_headers: member.subscription.forwards_headers(),
        },
        watch: Arc::clone(&watch),
        throttle: Arc::clone(&settings.throttle),
        runtime: Handle::current(),
        client: OnceLock::new(),
        prefetcher: Prefetcher::new(&shared),
        workers: std::sync::Mutex::default(),
        liveness: watchdog.watch("the polling thread"),
        abandoned: AtomicBool::new(false),
    };
    let client = connection.create(&config, membership, Client::client).map_err(client_error)?;
    // The rebalance callback needs a handle to the client that owns its context.
    let linked = client.context().client.set(Arc::downgrade(&client));
    debug_assert!(linked.is_ok(), "it is set once");
    let security = connection.security.clone();

    // The polling thread reports twice: its result when it stops polling, and then that it has
    // closed the client.
    let stop_guard = StopOnDrop::default();
    let stop_flag = stop_guard.flag();
    let (result_sender, result_receiver) = oneshot::channel();
    let mut ended = pin!(thread_end(result_receiver, &watchdog, Arc::clone(client.context())));
    let (closed_sender, closed) = oneshot::channel::<()>();
    let outdated = watch.outdated(Arc::downgrade(&client), Client::client, &member.topic);
    // This warns before retention deletes a paused subscription's records, and never completes.
    let expiry = expiry::watch(member, settings, Arc::downgrade(&client), session);

    // Poll the group on a thread of its own.
    let status = Arc::clone(&member.status);
    let subscription = member.consumer.to_string();
    std::thread::Builder::new()
        .name("kafka-consumer".to_owned())
        .spawn(move || {
            let _span = tracing::info_span!("consumer", subscription).entered();
            // This thread owns the client, because closing it blocks.
            let end = with_prefetcher(&client, || {
                keep_membership(&client, &security, &status, &stop_flag)
            });
            // The receiver is gone if the consumer's future was dropped.
            let _ = result_sender.send(end);
            close(client);
            drop(closed_sender);
        })
        .map_err(|error| ConsumerError::Client(error.to_string()))?;

    // Run until the consumer stops or fails, or its client has to be replaced.
    let mut is_replaced = false;
    tokio::select! {
        () = stop => {}
        () = outdated => {
            is_replaced = true;
            session.end();
        }
        end = &mut ended => return end.map_err(ConsumerError::Client),
        never = expiry => match never {},
    }

    // Stop the thread, which first lets the partitions finish their batches.
    drop(stop_guard);
    let end = ended.await;

    // Wait for the client to leave its group. One that has lost its cluster cannot, so it closes in
    // the background.
    if !is_replaced && !watch.is_lost() {
        let _ = tokio::time::timeout(connection.timeout, closed).await;
    }
    end.map_err(ConsumerError::Client)
}

/// The consumer's settings, with fetch sizes that fit `share`, this member's part of the memory.
fn client_config(member: &Member, settings: &ClientSettings, share: &Share) -> ClientConfig {
    let mut config = settings.consumer(&member.group);
    if let Some(client_id) = &settings.client_id {
        config.set("client.id", client_id);
    }
    if let Some(timeout) = settings.options.session_timeout {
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
    let delivers_singly = member.by_key.is_some();
    config.set("fetch.wait.max.ms", if delivers_singly { "250" } else { "100" });
    config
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

/// Runs `work` while the *prefetcher* fills the partitions' buffers. That needs a second thread,
/// because a rebalance can block this one for many seconds.
fn with_prefetcher(
    client: &Client,
    work: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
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
        // Tell the watchdog that this thread has not hung.
        membership.liveness.stamp();
        match client.poll(POLL_TIMEOUT) {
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
        // While the brokers seem unavailable, ask them directly to learn why, and when it ends.
        if status.needs_probe() && probed_at.elapsed() > PROBE_INTERVAL {
            let found = probe(client, &membership.shared.topic);
            status.probed(found.map_err(|reason| {
                security.token_failure().map_or(reason, |failure| failure.to_string())
            }));
            probed_at = Instant::now();
        }
    }

    // Stop all partitions. They are still assigned, so their offsets are committed.
    let lost = false;
    membership.end(client, None, lost);
    debug_assert!(lock(&membership.workers).is_empty());
    end
}

fn close(client: Arc<Client>) {
    // The expiry check and the watch borrow the client briefly.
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
        let Membership { watch, throttle, .. } = &**client.context();
        let failure = unanswered(error.rdkafka_error_code());
        let failure = watch.connections.diagnose(&error).unwrap_or(failure);
        throttle.explain(failure, Instant::now()).reason
    })?;
    match found.topics().iter().find_map(|found| found.error()) {
        Some(error) => Err(format!("topic {topic}: {}", Code::from(error))),
        None => Ok(()),
    }
}
