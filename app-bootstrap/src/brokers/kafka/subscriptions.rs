//! Runs each webhook subscription as its own Kafka consumer.
//!
//! Invariant: a consumer that returns an error is restarted, and reports the error meanwhile. A
//! stalled subscription delays neither the relay nor another subscription.

use crate::brokers::kafka::login::connection;
use crate::config::{Part, Profile};
use crate::runtime::database::Stores;
use crate::runtime::intervals::capped;
use crate::runtime::process::ProcessTimer;
use crate::runtime::webhook::{callback, unknown};
use crate::runtime::{LiveProfile, Runtime};
use application_core::clock::Timer as _;
use application_core::health::{About, Finding, HealthMonitor, Role, SubscriptionHealth};
use application_core::inbox::ports::Consumer;
use application_core::operator::ports::status::StatusStore as _;
use futures_util::FutureExt as _;
use inbound_messaging_kafka::{Configuration, ConsumerStatus, KafkaConsumer};
use outbound_persistence_postgres::PostgresInbox;
use outbound_telemetry::{ConsumerMetrics, Metrics};
use outbound_traces::Traces;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a failed consumer is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// How long a restarted consumer must run before its earlier error is cleared.
const STABLE_AFTER: Duration = Duration::from_secs(20);
/// How often the failures of all subscriptions are read, including those of Rust consumers.
const HEALTH_INTERVAL: Duration = Duration::from_secs(15);

/// The running consumer's status, or the error that stopped it.
type State = Arc<Mutex<Result<Arc<ConsumerStatus>, String>>>;

/// The dependencies that all consumers share.
struct Shared {
    profile: LiveProfile,
    stores: Stores,
    traces: Traces,
}

/// Starts a worker for each subscription, and a task that reports their health and metrics.
pub(super) fn spawn(
    runtime: &mut Runtime,
    profile: &LiveProfile,
    stores: &Stores,
    traces: &Traces,
) {
    let shared = Arc::new(Shared {
        profile: profile.clone(),
        stores: stores.clone(),
        traces: traces.clone(),
    });
    let supervisor = &mut runtime.supervisor;
    let metrics = &runtime.metrics;

    let mut states = BTreeMap::new();
    for subscription in &profile.get().subscriptions {
        let name = subscription.consumer.to_string();
        let state: State = Arc::new(Mutex::new(Ok(Arc::default())));
        let counts =
            Arc::new(ConsumerMetrics { metrics: Arc::clone(metrics), consumer: name.clone() });
        let consume = run_with_restarts(
            Arc::clone(&shared),
            name.clone(),
            counts,
            Arc::clone(&state),
            supervisor.stopping(),
        );
        supervisor.spawn_worker(&format!("subscription {name}"), consume.map(Ok));
        states.insert(name, state);
    }

    let monitor = monitor(states, stores.clone(), runtime.health.clone(), metrics.clone());
    supervisor.spawn_background("subscription monitor", monitor);
}

async fn monitor(
    states: BTreeMap<String, State>,
    stores: Stores,
    health: Arc<HealthMonitor>,
    metrics: Arc<Metrics>,
) {
    let mut held = BTreeMap::new();
    let mut is_known = false;
    let mut ticks = 0_u64;
    let job = health.job("subscription check", None);

    loop {
        if ticks.is_multiple_of(capped(HEALTH_INTERVAL).as_secs().max(1)) {
            let all = job.check(stores.relay.subscription_health().await);
            is_known = all.is_some();
            if let Some(all) = all {
                let findings = all.iter().flat_map(SubscriptionHealth::findings);
                health.set_findings("subscription failures", findings.collect());
                let holding = all.into_iter().filter(|subscription| subscription.held > 0);
                held = holding.map(|subscription| (subscription.name, subscription.held)).collect();
            }
        }

        ticks = ticks.wrapping_add(1);
        for (name, state) in &states {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let lag = state.as_ref().map_or(0, |status| status.lag());
            let held = held.get(name).copied().unwrap_or(0);
            metrics.set_consumer(name, lag, is_known.then_some(held));
        }

        let found = states.iter().flat_map(|(name, state)| {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let reasons = match &*state {
                Ok(status) => status.stall_reasons(),
                Err(reason) => vec![reason.clone()],
            };
            let stalled = (!reasons.is_empty())
                .then(|| Finding::subscription_stalled(name, &reasons))
                .or_else(|| {
                    let reason = state.as_ref().ok()?.without_progress(health.delivery_limit())?;
                    Some(Finding::subscription_without_progress(name, reason))
                });

            let held = held.get(name).map(|records| Finding::records_held(name, *records));
            let delay = state.as_ref().ok().and_then(|status| status.throttling());
            let throttled =
                delay.map(|delay| Finding::throttled(About::Subscription(name.clone()), delay));
            let incidents = state.as_ref().map(|status| incidents(name, status));
            stalled.into_iter().chain(incidents.unwrap_or_default()).chain(held).chain(throttled)
        });
        health.set_findings("subscriptions", found.collect());
        ProcessTimer.sleep(Duration::from_secs(1)).await;
    }
}

/// A subscription's topic incidents, as health findings.
fn incidents(name: &str, status: &ConsumerStatus) -> Vec<Finding> {
    let incidents = status.topic_incidents().into_iter().map(|incident| Finding {
        code: incident.code,
        about: About::Subscription(name.to_owned()),
        stops: if incident.blocking { &[Role::Consumer] } else { &[] },
        text: incident.text,
    });
    incidents.collect()
}

/// Runs a subscription's consumer until shutdown, and replaces it after an error or a reload.
async fn run_with_restarts(
    shared: Arc<Shared>,
    name: String,
    counts: Arc<ConsumerMetrics>,
    state: State,
    mut stopped: watch::Receiver<bool>,
) {
    let set = |new| *state.lock().unwrap_or_else(PoisonError::into_inner) = new;
    let mut has_failed = false;
    while !*stopped.borrow() {
        let (profile, outdated) = shared.profile.watch(Part::Webhook(name.clone()));
        let mut ending = stopped.clone();
        let stop = async {
            tokio::select! {
                () = outdated => {}
                _ = ending.wait_for(|stopped| *stopped) => {}
            }
        };

        let ended = match consumer(&shared, &profile, &name).await {
            Ok(consumer) => {
                let status = consumer.status();
                let consumer = consumer.observed_by(Arc::clone(&counts) as _);
                let mut run = std::pin::pin!(consumer.run(stop));

                // The previous error may recur, so it is reported until this consumer has run for a
                // while.
                let delay = if has_failed { STABLE_AFTER } else { Duration::ZERO };
                let ended = tokio::select! {
                    ended = &mut run => ended,
                    () = ProcessTimer.sleep(delay) => {
                        set(Ok(status));
                        run.await
                    }
                };
                ended.map_err(anyhow::Error::from)
            }
            Err(error) => Err(error),
        };
        has_failed = ended.is_err();

        if let Err(error) = ended {
            set(Err(format!("{error:#}")));
            tokio::select! {
                () = ProcessTimer.sleep(capped(RESTART_DELAY)) => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        }
    }
}

async fn consumer(shared: &Shared, profile: &Profile, name: &str) -> anyhow::Result<KafkaConsumer> {
    let Shared { stores, traces, .. } = shared;
    let subscription = profile.subscription(name).expect("a reload removes no subscription");
    let consumer = Consumer { id: subscription.consumer.clone(), effect_generation: 0 };
    let callback = Arc::new(callback(profile, subscription)?);
    let inbox = Arc::new(stores.inboxes.forwarding_inbox(
        consumer.clone(),
        callback,
        PostgresInbox::MOST_STORED,
    ));

    let reader = connection(profile, &profile.subscription_login(subscription))?;
    let dead_letters = connection(profile, &profile.dead_letter_login(subscription))?;
    let mut configuration = Configuration::new(reader, &subscription.topic);
    let published = stores.relay.contracts().await?;
    if let Some(unknown) = unknown(profile, subscription, &published) {
        anyhow::bail!(unknown);
    }

    configuration.group =
        Some(super::topics::group_to_join(profile, &stores.relay, subscription).await?);
    configuration.dead_letter_topic = subscription.dead_letter_topic.clone();
    configuration.record_bytes = subscription.record_bytes;

    // Replays post one event at a time.
    configuration.window_records = 1;
    let mut contracts = contracts::Subscription::new(if profile.is_external(subscription) {
        subscription.record_bytes as usize
    } else {
        usize::MAX
    });
    for contract in &subscription.contracts {
        contracts.add_unchecked(contract);
    }

    if let Some(registry) = profile.registry()? {
        contracts.set_decoder(registry.decoder());
    }

    contracts.set_mapping(
        published.iter().fold(profile.mapping(subscription), |mapping, contract| {
            mapping.aggregate_type(&contract.name, &contract.aggregate)
        }),
    )?;

    let mut consumer =
        KafkaConsumer::new(configuration, consumer, traces.applying(inbox.clone()), contracts)?;
    if profile.group_prefix(subscription).is_none() {
        let default = super::topics::default_group(&stores.relay, subscription).await?;
        consumer = consumer.in_default_group(default);
    }

    Ok(consumer
        .starting_at(profile.start(subscription))
        .by_key(profile.webhook(subscription).policy, inbox)
        .on_own_destination(!profile.is_external(subscription))
        .with_dead_letter_security(dead_letters.security)
        .with_options(profile.kafka_options()))
}
