//! `countersign serve`: runs the relay, the subscriptions and the background jobs of one profile until it is stopped.
//!
//! Invariant: the status socket answers from before the first connection until exit. Shutdown finishes in-flight batches
//! and releases the lanes; a second signal exits immediately, which loses nothing because leases expire.

use crate::brokers::kafka::subscriptions;
use crate::config::Profile;
use crate::release::cards::Tuple;
use crate::runtime::Supervisor;
use crate::runtime::descriptor::Descriptor;
use crate::runtime::intervals::{self, IntervalTimer};
use crate::runtime::operator_endpoint;
use crate::runtime::process::{ProcessClock, ProcessTimer, draw_token, host};
use crate::runtime::reload;
use crate::runtime::reload::{NewDestinations, Triggers, keep_renewed};
use crate::runtime::services::Parts;
use crate::runtime::signals::{Asked, Signals};
use crate::runtime::status_endpoints::StatusEndpoints;
use anyhow::Context as _;
use application_core::health::HealthMonitor;
use application_core::jobs;
use application_core::jobs::BackgroundJobs;
use application_core::relay::{Relay, Settings};
use domain_core::lane::Limits;
use outbound_telemetry::{Metrics, ProducerUsage, log_health};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How long in-flight work may take at shutdown; orchestrators kill after 30 seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
/// A lane's first and longest backoff after a failure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// Serves until SIGINT or SIGTERM.
///
/// # Errors
/// If startup fails, or after an orderly shutdown if a task has died.
pub(crate) async fn serve(
    profile: &Profile,
    nats: Option<&outbound_telemetry::NatsMetrics>,
) -> anyhow::Result<()> {
    let mut signals = Signals::listen().context("cannot install signal handlers")?;
    if !profile.active {
        tracing::info!(
            "expected-state is DISABLED in the profile, so this process idles without connecting"
        );
        signals.stop().await;
        return Ok(());
    }
    let mut supervisor = Supervisor::for_process();
    let tuple = Tuple::of(profile);
    tuple.admit(profile.environment)?;
    let clock = Arc::new(ProcessClock::start());
    let health =
        Arc::new(HealthMonitor::new(clock.clone()).with_max_debounce(intervals::maximum()));
    let worker = worker_name();
    let metrics = Arc::new(Metrics::new(health.clone()));
    if let Some(nats) = nats {
        metrics.include_nats(nats);
    }
    let descriptor = Descriptor::new(profile, &tuple, &worker);
    let _status = StatusEndpoints::open(profile, &descriptor, &health, &metrics).await?;

    let secrets = reload::look(profile);
    let parts = tokio::select! {
        parts = Parts::open(profile, &health) => Arc::new(parts?),
        () = signals.stop() => return Ok(()),
        failure = supervisor.failure() => return Err(failure.into()),
    };
    let cdc_monitor =
        crate::brokers::kafka::cdc::monitor(profile, &parts, health.clone(), metrics.clone())?;
    let verifications = crate::brokers::kafka::verification::job(profile, &parts, metrics.clone())?;
    health.probe(parts.broker.as_ref());
    let settings = descriptor.settings_digest();
    let _operators =
        operator_endpoint::start(profile, &parts.operators, &health, &worker, settings).await?;
    health.start();
    let destinations = profile.destinations.iter();
    let topics = destinations.map(|one| (one.id.clone(), one.topic.clone()));
    let broker = parts.traces.sending(parts.broker.clone(), topics.collect());
    let relay = Relay {
        store: parts.store.clone(),
        broker,
        contracts: parts.contracts.clone(),
        clock: clock.clone(),
        timer: Arc::new(ProcessTimer),
        observer: Arc::new((health.clone(), metrics.clone())),
        worker: worker.clone(),
        workers: 1,
        token: draw_token(),
        settings: Settings {
            limits: Limits {
                records: profile.relay.window_records,
                first_wait: BACKOFF.0,
                longest_wait: BACKOFF.1,
            },
            look_every: profile.relay.look_every,
            lease: profile.relay.lease,
        },
    };
    tracing::info!(worker, tuple = tuple.tuple_id, "relay started");

    let (polling, stopped) = (profile.polling(), supervisor.stopped());
    supervisor.spawn_worker("relay", async move {
        relay.run_with(polling, stopped).await;
        Ok(())
    });
    let jobs = BackgroundJobs {
        store: parts.store.clone(),
        view: parts.store.clone(),
        operator_store: parts.operators.clone(),
        queue: Some(parts.store.clone()),
        topics: Some(crate::brokers::kafka::topics::watch(profile, &parts)),
        timer: Arc::new(IntervalTimer),
        health: health.clone(),
        observer: metrics.clone(),
        settings: jobs::Settings {
            retention: profile.keep,
            truncate: profile.truncate(),
            backlog: profile.backlog,
        },
    };
    supervisor.spawn_background("background jobs", jobs.run());
    supervisor.spawn_background("CDC monitor", cdc_monitor);
    supervisor.spawn_background("topic verification", verifications);
    let refresh = descriptor
        .clone()
        .refresh(parts.store.clone(), metrics.clone());
    supervisor.spawn_background("catalog refresh", refresh);
    subscriptions::start(&mut supervisor, profile, &parts, &health, &metrics);
    let renew = Arc::new(Triggers::default());
    let reload = keep_renewed(
        profile.clone(),
        secrets,
        parts.clone(),
        worker,
        renew.clone(),
    );
    supervisor.spawn_background("profile reload", reload);
    let new_destinations = NewDestinations::new(profile, renew.clone());
    let probe = probe_health(
        parts.clone(),
        health.clone(),
        metrics,
        descriptor,
        new_destinations,
    );
    supervisor.spawn_background("health probe", probe);

    let result = loop {
        tokio::select! {
            asked = signals.next() => match asked {
                Asked::Stop => break Ok(()),
                Asked::Renew => renew.force.notify_one(),
            },
            failure = supervisor.failure() => break Err(failure),
        }
    };
    tracing::info!("stopping; waiting for in-flight batches");
    let mut drained = Ok(());
    tokio::select! {
        ended = timeout(SHUTDOWN_TIMEOUT, supervisor.shutdown()) => match ended {
            Ok(ended) => {
                drained = ended;
                tracing::info!("stopped");
            }
            Err(_) => tracing::warn!("shutdown timed out; in-flight batches will be redelivered"),
        },
        () = signals.stop_again() => tracing::warn!("second signal received; exiting now, in-flight batches will be redelivered"),
    }
    // Blocks, while the runtime sends.
    let _ = tokio::task::spawn_blocking(move || parts.traces.end()).await;
    log_health(health.take_final_log_lines());
    Ok(result.and(drained)?)
}

/// Copies the producer's state to the health monitor, the metrics and the descriptor, and logs health changes.
async fn probe_health(
    parts: Arc<Parts>,
    health: Arc<HealthMonitor>,
    metrics: Arc<Metrics>,
    descriptor: Descriptor,
    mut new_destinations: NewDestinations,
) {
    let mut second = interval(Duration::from_secs(1));
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        second.tick().await;
        health.probe(parts.broker.as_ref());
        health.set_throttling(parts.broker.throttling());
        if !new_destinations.are_loading(&health, &parts) {
            log_health(health.take_log_lines());
        }
        let usage = parts.broker.usage();
        metrics.set_producer(ProducerUsage {
            generation: usage.generation,
            in_flight: usage.in_flight,
            buffer_available: usage.told.map(|statistics| statistics.room),
            throttle: usage.told.map(|statistics| statistics.throttled),
        });
        descriptor.observe(&parts.broker);
    }
}

/// The machine and the process, as leases and audits show them.
fn worker_name() -> String {
    format!("{}:{}", host(), std::process::id())
}
