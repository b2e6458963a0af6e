//! Runs each webhook subscription as its own consumer, whatever its source is.
//!
//! Invariant: a consumer that returns an error is restarted, and reports the error meanwhile. A
//! stalled subscription delays neither the relay nor another subscription.

use super::database::Stores;
use super::intervals::capped;
use super::process::ProcessTimer;
use super::{LiveProfile, Runtime, new_subscription};
use crate::config::{Part, Profile, Subscription};
use application_core::clock::Timer as _;
use application_core::health::{About, Finding, HealthMonitor, LagWatch, Role, SubscriptionHealth};
use application_core::inbox::consume::Observer;
use application_core::inbox::replay::Stop;
use application_core::status::ports::StatusStore as _;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use library_consumer::{ConsumerError, ConsumerStatus};
use outbound_telemetry::{ConsumerMetrics, Metrics};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a failed consumer is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// How often a subscription checks whether the contracts that it waits for exist.
const CONTRACT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a restarted consumer must run before its earlier error is cleared.
const STABLE_AFTER: Duration = Duration::from_secs(20);
/// How often the failures of all subscriptions are read, including those of Rust consumers.
const HEALTH_INTERVAL: Duration = Duration::from_secs(15);

/// The running consumer's status, or the error that stopped it.
type State = Arc<Mutex<Result<Arc<ConsumerStatus>, String>>>;

/// Creates the consumers of one kind of broker.
#[async_trait::async_trait]
pub(crate) trait Consumers: Send + Sync {
    /// Whether it runs this subscription.
    fn serves(&self, _: &Subscription) -> bool {
        true
    }

    /// A consumer with the current values of the subscription's secrets, which runs until `stop`.
    async fn open(
        &self,
        profile: &Profile,
        subscription: &Subscription,
        observer: Arc<dyn Observer>,
        stop: Stop<'static>,
    ) -> anyhow::Result<Opened>;
}

/// A consumer that has not started yet.
pub(crate) struct Opened {
    pub(crate) status: Arc<ConsumerStatus>,
    pub(crate) run: BoxFuture<'static, Result<(), ConsumerError>>,
}

/// The error of [`Consumers::open`] for a subscription whose contracts (event types) do not exist
/// yet. A developer may be writing them now, so it is retried sooner and counts as no failure.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AwaitsContracts(pub(crate) String);

impl Runtime {
    /// Starts a worker for each subscription, and a task that reports their health and metrics.
    pub(crate) fn spawn_subscriptions(
        &mut self,
        live: &LiveProfile,
        stores: &Stores,
        consumers: &Arc<dyn Consumers>,
    ) {
        let profile = live.get();
        let all = profile.subscriptions.iter();

        let mut states = BTreeMap::new();
        for subscription in all.filter(|subscription| consumers.serves(subscription)) {
            let name = subscription.consumer.to_string();
            let state: State = Arc::new(Mutex::new(Ok(Arc::default())));
            let observer =
                ConsumerMetrics { metrics: self.metrics.clone(), consumer: name.clone() };
            let consume = run_with_restarts(
                live.clone(),
                Arc::clone(consumers),
                name.clone(),
                Arc::new(observer),
                Arc::clone(&state),
                self.supervisor.stopping(),
            );
            self.supervisor.spawn_worker(&format!("subscription {name}"), consume.map(Ok));
            states.insert(name, state);
        }

        let monitor = monitor(
            states,
            live.clone(),
            stores.clone(),
            self.health.clone(),
            self.metrics.clone(),
        );
        self.supervisor.spawn_background("subscription monitor", monitor);
    }
}

/// Updates the subscriptions' metrics and health findings once a second. The part that comes from
/// the database is read only every [`HEALTH_INTERVAL`].
async fn monitor(
    states: BTreeMap<String, State>,
    live: LiveProfile,
    stores: Stores,
    health: Arc<HealthMonitor>,
    metrics: Arc<Metrics>,
) {
    // The number of records that each subscription holds because it could not apply them.
    let mut held = BTreeMap::new();
    let limits = live.get().backlog;
    let mut lag = LagWatch::default();
    let started = std::time::Instant::now();
    let mut are_held_counts_known = false;
    let mut ticks = 0_u64;
    let job = health.job("subscription check", None);

    loop {
        let ticks_per_database_read = capped(HEALTH_INTERVAL).as_secs().max(1);
        if ticks.is_multiple_of(ticks_per_database_read) {
            let all = job.check(stores.relay.subscription_health().await);
            are_held_counts_known = all.is_some();
            if let Some(all) = all {
                let findings = all.iter().flat_map(SubscriptionHealth::findings);
                health.set_findings("subscription failures", findings.collect());
                health
                    .set_findings("subscription lag", lag.check(&all, &limits, started.elapsed()));
                let holding = all.into_iter().filter(|subscription| subscription.held > 0);
                held = holding.map(|subscription| (subscription.name, subscription.held)).collect();
            }
        }

        ticks = ticks.wrapping_add(1);
        for (name, state) in &states {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let lag = state.as_ref().map_or(0, |status| status.lag());
            let held = held.get(name).copied().unwrap_or(0);
            metrics.set_consumer(name, lag, are_held_counts_known.then_some(held));
        }

        let found = states.iter().flat_map(|(name, state)| {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            subscription_findings(name, &state, held.get(name).copied(), &health)
        });
        health.set_findings("subscriptions", found.collect());
        health.set_findings("shared topics", new_subscription::shard_findings(&live.get()));
        ProcessTimer.sleep(Duration::from_secs(1)).await;
    }
}

/// All health findings of one subscription. `held` is the number of its held records, if it has
/// any.
fn subscription_findings(
    name: &str,
    state: &Result<Arc<ConsumerStatus>, String>,
    held: Option<u64>,
    health: &HealthMonitor,
) -> Vec<Finding> {
    let stalled = stall_finding(name, state, health);
    let incidents = state.as_ref().map(|status| incidents(name, status));
    let held = held.map(|records| Finding::records_held(name, records));

    let delay = state.as_ref().ok().and_then(|status| status.throttling());
    let throttled =
        delay.map(|delay| Finding::throttled(About::Subscription(name.to_owned()), delay));
    stalled.into_iter().chain(incidents.unwrap_or_default()).chain(held).chain(throttled).collect()
}

/// The finding for a subscription that has failed, is stalled, or has made no progress in time.
fn stall_finding(
    name: &str,
    state: &Result<Arc<ConsumerStatus>, String>,
    health: &HealthMonitor,
) -> Option<Finding> {
    let reasons = match state {
        Ok(status) => status.stall_reasons(),
        Err(reason) => vec![reason.clone()],
    };
    if !reasons.is_empty() {
        return Some(Finding::subscription_stalled(name, &reasons));
    }

    let stall = state.as_ref().ok()?.without_progress(health.delivery_limit())?;
    Some(Finding::subscription_without_progress(name, stall))
}

/// The problems that a consumer has found with its topic, as health findings. A blocking one makes
/// the process unready as a consumer.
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
    live: LiveProfile,
    consumers: Arc<dyn Consumers>,
    name: String,
    observer: Arc<dyn Observer>,
    state: State,
    mut stopped: watch::Receiver<bool>,
) {
    let set_state = |new| *state.lock().unwrap_or_else(PoisonError::into_inner) = new;
    let mut has_failed = false;
    while !*stopped.borrow() {
        let (profile, outdated) = live.watch(Part::Webhook(name.clone()));
        let subscription = profile.subscription(&name).expect("a reload removes no subscription");

        // The consumer stops at shutdown, or when a reload has changed its settings.
        let mut ending = stopped.clone();
        let stop = async move {
            tokio::select! {
                () = outdated => {}
                _ = ending.wait_for(|stopped| *stopped) => {}
            }
        };

        let opened = consumers.open(&profile, subscription, observer.clone(), stop.boxed()).await;
        let ended = match opened {
            Ok(Opened { status, mut run }) => {
                // The previous error may recur, so it is reported until this consumer has run for a
                // while.
                let delay = if has_failed { STABLE_AFTER } else { Duration::ZERO };
                let ended = tokio::select! {
                    ended = &mut run => ended,
                    () = ProcessTimer.sleep(delay) => {
                        set_state(Ok(status));
                        run.await
                    }
                };
                ended.map_err(anyhow::Error::from)
            }
            Err(error) => Err(error),
        };
        has_failed = ended.as_ref().is_err_and(|error| !error.is::<AwaitsContracts>());

        if let Err(error) = ended {
            set_state(Err(format!("{error:#}")));
            let delay = if has_failed { capped(RESTART_DELAY) } else { CONTRACT_INTERVAL };
            tokio::select! {
                () = ProcessTimer.sleep(delay) => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        }
    }
}
