//! Runs each webhook subscription as its own Kafka consumer.
//!
//! Invariant: a consumer that returns an error is restarted, and reports the error meanwhile. A stalled subscription
//! delays neither the relay nor another subscription.

use crate::brokers::kafka::login::connection;
use crate::config::{Profile, Subscription};
use crate::runtime::Supervisor;
use crate::runtime::intervals::capped;
use crate::runtime::process::ProcessTimer;
use crate::runtime::services::Parts;
use crate::runtime::webhook::{callback, unknown};
use application_core::clock::Timer as _;
use application_core::health::{About, Finding, HealthMonitor, Role};
use application_core::inbox::ports::Consumer;
use application_core::operator::ports::{Hold, OperatorView as _};
use futures_util::FutureExt as _;
use inbound_messaging_kafka::{Configuration, ConsumerStatus, KafkaConsumer};
use outbound_persistence_postgres::PostgresInbox;
use outbound_telemetry::{ConsumerMetrics, Metrics};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How long one that ended by itself stays away.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// One that was begun again and runs for so long has nothing of what ended it before.
const SETTLED: Duration = Duration::from_secs(20);
/// How often it is looked what is held, and how much is counted.
const LOOK: (Duration, u32) = (Duration::from_secs(15), 10_000);

/// What is known of the one that runs, or why none does.
type State = Arc<Mutex<Result<Arc<ConsumerStatus>, String>>>;

/// Starts a worker for each subscription, and a task that reports their health and metrics.
pub(crate) fn start(
    supervisor: &mut Supervisor,
    profile: &Profile,
    parts: &Arc<Parts>,
    health: &Arc<HealthMonitor>,
    metrics: &Arc<Metrics>,
) {
    let mut states = BTreeMap::new();
    for subscription in &profile.subscriptions {
        let name = subscription.consumer.to_string();
        let state: State = Arc::new(Mutex::new(Ok(Arc::default())));
        let counts = Arc::new(ConsumerMetrics {
            metrics: Arc::clone(metrics),
            consumer: name.clone(),
        });
        let consume = keep_going(
            profile.clone(),
            subscription.clone(),
            Arc::clone(parts),
            counts,
            Arc::clone(&state),
            supervisor.stopping(),
        );
        supervisor.spawn_worker(&format!("subscription {name}"), consume.map(Ok));
        states.insert(name, state);
    }
    if !states.is_empty() {
        let monitor = monitor(states, parts.clone(), health.clone(), metrics.clone());
        supervisor.spawn_background("subscription monitor", monitor);
    }
}

async fn monitor(
    states: BTreeMap<String, State>,
    parts: Arc<Parts>,
    health: Arc<HealthMonitor>,
    metrics: Arc<Metrics>,
) {
    let (mut held, mut is_known, mut looks) = (BTreeMap::new(), false, 0_u64);
    loop {
        if looks.is_multiple_of(capped(LOOK.0).as_secs().max(1)) {
            let holds = parts.store.holds(None, LOOK.1).await;
            is_known = holds.is_ok();
            held = holds.map_or(held, count);
        }
        looks = looks.wrapping_add(1);
        for (name, state) in &states {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let lag = state.as_ref().map_or(0, |status| status.lag());
            let held = held.get(name).copied().unwrap_or(0);
            metrics.set_consumer(name, lag, is_known.then_some(held));
        }
        let found = states.iter().flat_map(|(name, state)| {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let reasons = match &*state {
                Ok(status) => status.reasons(),
                Err(reason) => vec![reason.clone()],
            };
            let waits =
                (!reasons.is_empty()).then(|| Finding::subscription_stalled(name, &reasons));
            let held = held
                .get(name)
                .map(|records| Finding::records_held(name, *records));
            let delay = state.as_ref().ok().and_then(|status| status.throttling());
            let throttled =
                delay.map(|delay| Finding::throttled(About::Subscription(name.clone()), delay));
            let incidents = state.as_ref().map(|status| incidents(name, status));
            waits
                .into_iter()
                .chain(incidents.unwrap_or_default())
                .chain(held)
                .chain(throttled)
        });
        health.set_findings("subscriptions", found.collect());
        ProcessTimer.sleep(Duration::from_secs(1)).await;
    }
}

/// Records that are held, by the consumer's name.
fn count(holds: Vec<Hold>) -> BTreeMap<String, u64> {
    let mut held = BTreeMap::new();
    for hold in holds {
        *held.entry(hold.record.consumer.id.to_string()).or_default() += 1;
    }
    held
}

/// A subscription's topic incidents, as health findings.
fn incidents(name: &str, status: &ConsumerStatus) -> Vec<Finding> {
    let incidents = status
        .topic_incidents()
        .into_iter()
        .map(|incident| Finding {
            code: incident.code,
            about: About::Subscription(name.to_owned()),
            stops: if incident.blocking {
                &[Role::Consumer]
            } else {
                &[]
            },
            text: incident.text,
        });
    incidents.collect()
}

async fn keep_going(
    profile: Profile,
    subscription: Subscription,
    parts: Arc<Parts>,
    counts: Arc<ConsumerMetrics>,
    state: State,
    mut stopped: watch::Receiver<bool>,
) {
    let set = |new| *state.lock().unwrap_or_else(PoisonError::into_inner) = new;
    let mut again = false;
    while !*stopped.borrow() {
        let mut renewed = parts.renewed.subscribe();
        let mut ending = stopped.clone();
        let stop = async {
            tokio::select! {
                _ = renewed.changed() => {}
                _ = ending.wait_for(|stopped| *stopped) => {}
            }
        };
        let ended = match consumer(&profile, &subscription, &parts).await {
            Ok(consumer) => {
                let status = consumer.status();
                let consumer = consumer.observed_by(Arc::clone(&counts) as _);
                let mut run = std::pin::pin!(consumer.run(stop));
                // Why the one before ended may end this one too.
                let waits = if again { SETTLED } else { Duration::ZERO };
                let ended = tokio::select! {
                    ended = &mut run => ended,
                    () = ProcessTimer.sleep(waits) => {
                        set(Ok(status));
                        run.await
                    }
                };
                ended.map_err(anyhow::Error::from)
            }
            Err(error) => Err(error),
        };
        again = ended.is_err();
        if let Err(error) = ended {
            set(Err(format!("{error:#}")));
            tokio::select! {
                () = ProcessTimer.sleep(capped(AGAIN_AFTER)) => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        }
    }
}

async fn consumer(
    profile: &Profile,
    subscription: &Subscription,
    parts: &Parts,
) -> anyhow::Result<KafkaConsumer> {
    let consumer = Consumer {
        id: subscription.consumer.clone(),
        effect_generation: 0,
    };
    let callback = Arc::new(callback(profile, subscription)?);
    let inbox = Arc::new(parts.inboxes.forwarding_inbox(
        consumer.clone(),
        callback,
        PostgresInbox::MOST_STORED,
    ));
    let reader = connection(profile, &profile.subscription_login(subscription))?;
    let dead_letters = connection(profile, &profile.dead_letter_login(subscription))?;
    let mut configuration = Configuration::new(reader, &subscription.topic);
    let published = parts.store.contracts().await?;
    if let Some(unknown) = unknown(profile, subscription, &published) {
        anyhow::bail!(unknown);
    }
    configuration.group =
        Some(crate::brokers::kafka::topics::group(&parts.store, subscription).await?);
    configuration.dead_letter_topic = subscription.dead_letter_topic.clone();
    configuration.record_bytes = subscription.record_bytes;
    // Replays post one event at a time.
    configuration.window_records = 1;
    let mut contracts = contracts::Subscription::new(usize::MAX);
    for contract in &subscription.contracts {
        contracts.add_unchecked(contract);
    }
    contracts.set_mapping(
        published
            .iter()
            .fold(profile.mapping(subscription), |mapping, one| {
                mapping.aggregate_type(&one.name, &one.aggregate)
            }),
    )?;
    let consumer = KafkaConsumer::new(
        configuration,
        consumer,
        parts.traces.applying(inbox.clone()),
        contracts,
    )?;
    Ok(consumer
        .by_key(profile.webhook(subscription).policy, inbox)
        .with_dead_letter_security(dead_letters.security)
        .with_options(profile.kafka_options()))
}
