//! `countersign serve`: publishes the outbox's events to Kafka, JetStream or a log in PostgreSQL,
//! delivers them to workers and webhooks, and runs the background jobs, until it is stopped.
//!
//! Invariant: the status endpoints answer from before the first connection attempt until the
//! process exits.

use crate::brokers::jetstream::{self, JetStreamBroker};
use crate::brokers::kafka::{self, KafkaBroker, KafkaConsumers};
use crate::brokers::log::{LogBroker, LogConsumers};
use crate::brokers::{copies, registry_rules, verification};
use crate::config::{self, Nats, Profile};
use crate::release::cards::Tuple;
use crate::runtime::database::Stores;
use crate::runtime::descriptor::Descriptor;
use crate::runtime::process::{raise_file_limit, worker_name};
use crate::runtime::reload::{NewDestinations, Reloader};
use crate::runtime::status_endpoints::StatusEndpoints;
use crate::runtime::subscriptions::Consumers;
use crate::runtime::{
    Host, ManagedBroker, RelayOptions, Runtime, audit, exposure, nats, operator_endpoint,
    unused_partitions,
};
use anyhow::Context as _;
use application_core::BrokerKind;
use application_core::health::HealthMonitor;
use contracts::Published as PublishedContracts;
use outbound_telemetry::NatsMetrics;
use outbound_telemetry::Traces;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long in-flight work may take at shutdown. Orchestrators kill a process after 30 seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// Runs a profile inside another program, until the sender of `stop` is dropped.
///
/// # Errors
/// If startup fails, or if a task has died.
pub async fn serve_in_service(file: &Path, stop: watch::Receiver<()>) -> anyhow::Result<()> {
    super::environment::check_files()?;
    run(file, &Host::Service(stop)).await
}

/// Runs a profile's outbox and its NATS executor until the host requests a stop.
pub(super) async fn run(file: &Path, host: &Host) -> anyhow::Result<()> {
    match Nats::load(file)? {
        Some(table) => {
            nats::serve(&table, host, async |metrics| {
                serve(&config::load(file)?, Some(metrics), host).await
            })
            .await
        }
        None => serve(&config::load(file)?, None, host).await,
    }
}

/// Runs the outbox. `nats` adds the metrics of a NATS executor that runs in the same process.
///
/// # Errors
/// If startup fails, or after an orderly shutdown if a task has died.
async fn serve(profile: &Profile, nats: Option<&NatsMetrics>, host: &Host) -> anyhow::Result<()> {
    let mut signals = host.signals()?;
    // A profile with `expected-state` DISABLED starts nothing.
    if !profile.active {
        signals.idle().await;
        return Ok(());
    }

    if host.is_binary() {
        raise_file_limit();
    }

    let mut runtime = Runtime::new(worker_name(), host);
    runtime.health.set_broker_kind(profile.broker());

    // Production accepts only a combination of database, broker and login that this build was
    // tested with.
    let capabilities = Tuple::of(profile);
    capabilities.admit(profile.environment)?;

    // Serve /livez, /readyz, /metrics and `countersign describe` first, so that they can explain a
    // slow start.
    if let Some(nats) = nats {
        runtime.metrics.include_nats(nats);
    }

    let descriptor = Descriptor::new(profile, &capabilities, &runtime.worker);
    let _status =
        StatusEndpoints::open(profile, &descriptor, &runtime.health, &runtime.metrics).await?;

    // Connect. This waits for an unavailable database, so it has to be interruptible.
    let reloader = Reloader::new(profile);
    let traces = Traces::from_environment().map_err(anyhow::Error::from_boxed).context("traces")?;
    let (stores, broker) = tokio::select! {
        connected = connect(profile, &runtime.health) => connected?,
        () = signals.stop() => return Ok(()),
        failure = runtime.supervisor.failure() => return Err(failure.into()),
    };

    let _operator_api =
        operator_endpoint::start(profile, &stores.operators, &runtime, profile.installation())
            .await?;
    audit::settings(stores.auditing(profile), &runtime.worker, &descriptor).await;

    // Start the tasks. If any of them dies, the process shuts down.
    let live = reloader.profile();
    runtime.spawn_watchdog(&stores);
    let mut relay = RelayOptions::of(profile);

    let consumers: Arc<dyn Consumers> = if profile.broker() == BrokerKind::PostgreSql {
        Arc::new(LogConsumers::start(&mut runtime, profile, &stores, &traces, &mut relay))
    } else {
        verification::spawn(&mut runtime, live, &stores)?;
        kafka::cdc::spawn(&mut runtime, live, &stores)?;
        Arc::new(KafkaConsumers(crate::runtime::member::Members {
            stores: stores.clone(),
            traces: traces.clone(),
        }))
    };
    runtime.spawn_subscriptions(live, &stores, &consumers);

    // The relay waits until the consumer groups show that this database is not a copy of one that
    // is in service.
    relay.start.push(copies::spawn(&mut runtime, live, &stores));
    exposure::spawn(&mut runtime, profile, &stores);

    // The health probe triggers a reload when it finds a destination that was added to the profile
    // after startup.
    let new_destinations = Some(NewDestinations::new(&reloader));
    runtime.spawn_health_probe(broker.clone(), descriptor.clone(), new_destinations);

    let topics = profile
        .destinations
        .iter()
        .map(|destination| (destination.id.clone(), destination.topic.clone()));
    let producer = traces.sending(broker.clone().producer(), topics.collect());
    let store = stores.relay.clone();
    let producer = registry_rules::guard(&mut runtime, live, store, producer, &mut relay);
    let contracts = Arc::new(PublishedContracts::from_catalog(stores.relay.clone()));
    tracing::info!(worker = runtime.worker, "relay started");
    runtime.spawn_relay(stores.relay.clone(), producer, contracts, relay);
    runtime.spawn_jobs(live, &stores, broker.topic_watch(live, &stores));
    let unused = unused_partitions::report(stores.relay.clone(), broker.clone());
    runtime.supervisor.spawn_background("unused partitions", unused);

    let refresh = descriptor.clone().refresh(
        stores.relay.clone(),
        runtime.health.clone(),
        runtime.metrics.clone(),
    );
    runtime.supervisor.spawn_background("catalog refresh", refresh);

    // SIGHUP forces a reload of the secrets, addresses and destinations.
    let reload = reloader.triggers();
    reloader.spawn(&mut runtime, stores, broker, descriptor);

    let result = runtime.run(signals, SHUTDOWN_TIMEOUT, || reload.force.notify_one()).await;
    // Flushing the last spans blocks, and their exporter needs the async runtime meanwhile.
    let _ = tokio::task::spawn_blocking(move || traces.end()).await;
    result
}

/// Waits for the database and starts the producer.
/// Unavailable brokers do not delay this, because the relay retries.
pub(super) async fn connect(
    profile: &Profile,
    health: &HealthMonitor,
) -> anyhow::Result<(Stores, Arc<dyn ManagedBroker>)> {
    if profile.broker() == BrokerKind::PostgreSql {
        let stores = Stores::new(profile)?;
        stores.connect(profile, health).await?;
        return Ok((stores, Arc::new(LogBroker::new(profile))));
    }

    if profile.broker() == BrokerKind::JetStream {
        let (stores, connection) = both(Stores::new(profile), jetstream::connect(profile).await)?;
        stores.connect(profile, health).await?;
        let broker = JetStreamBroker::start(profile, connection, &stores).await;
        return Ok((stores, Arc::new(broker)));
    }

    let (stores, configuration) = both(Stores::new(profile), kafka::configuration(profile))?;
    stores.connect(profile, health).await?;
    if profile.destinations.is_empty() {
        return Ok((stores, Arc::new(kafka::ReadOnly::default())));
    }

    let broker = KafkaBroker::start(profile, configuration, stores.relay.clone()).await?;
    Ok((stores, Arc::new(broker)))
}

/// Reports the unusable secrets of the database and the broker together.
fn both<T>(
    stores: anyhow::Result<Stores>,
    broker: anyhow::Result<T>,
) -> anyhow::Result<(Stores, T)> {
    match (stores, broker) {
        (Ok(stores), Ok(broker)) => Ok((stores, broker)),
        (Err(database), Err(broker)) => anyhow::bail!("{database:#}\n{broker:#}"),
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}
