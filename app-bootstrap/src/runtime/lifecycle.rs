//! Starts the relay and the background jobs under one supervisor, and shuts them down.
//!
//! Invariant: shutdown finishes in-flight batches and releases the relay's leases. Exiting earlier
//! loses nothing, because the leases expire and another process sends those batches again.

use super::database::Stores;
use super::host::Host;
use super::intervals::{self, IntervalTimer};
use super::live_profile::LiveProfile;
use super::process::{ProcessClock, ProcessTimer, draw_token};
use super::signals::{Request, Signals};
use super::supervisor::Supervisor;
use crate::config::{Part, Profile};
use application_core::health::HealthMonitor;
use application_core::jobs::{self, BackgroundJobs, TopicWatch};
use application_core::relay::ports::{Contracts, RelayBroker, RelayStore};
use application_core::relay::{Polling, Relay, RelayObserver, Settings};
use application_core::signal::Signal;
use application_core::status::ports::Process;
use application_core::status::report_findings;
use domain_core::identity::ClaimToken;
use domain_core::lane::Limits;
use outbound_telemetry::{Metrics, log_entries};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The first delay before the relay retries a failed batch.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const LONGEST_BACKOFF: Duration = Duration::from_secs(5);

/// The tasks of one process, and the state that they share. Dropping it aborts the tasks.
pub(crate) struct Runtime {
    /// The process's name in leases and in the audit log.
    pub(crate) worker: String,
    pub(crate) health: Arc<HealthMonitor>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) supervisor: Supervisor,
    clock: Arc<ProcessClock>,
    /// The random token of the relay's *lease*: its expiring claim on a share of the outbox. It
    /// also identifies the process's status report.
    token: ClaimToken,
    /// Lets a background job wake the relay after it has appended events.
    appended: Arc<Signal>,
}

/// How a relay batches, polls and reports.
pub(crate) struct RelayOptions {
    pub(crate) settings: Settings,
    pub(crate) polling: Polling,
    /// Replaces the health monitor and the metrics as the relay's observer.
    pub(crate) observer: Option<Arc<dyn RelayObserver>>,
    /// The relay starts only when each of these has received its value.
    pub(crate) start: Vec<oneshot::Receiver<()>>,
}

impl RelayOptions {
    /// The profile's `[relay]` table.
    pub(crate) fn of(profile: &Profile) -> Self {
        Self {
            settings: Settings {
                limits: Limits {
                    records: profile.relay.batch_size,
                    first_wait: FIRST_BACKOFF,
                    longest_wait: LONGEST_BACKOFF,
                },
                poll_interval: profile.relay.poll_interval,
                lease: profile.relay.lease,
            },
            polling: profile.relay.polling,
            observer: None,
            start: Vec::new(),
        }
    }
}

impl Runtime {
    /// A runtime without tasks. In our binary, a panic anywhere in the process counts as a task
    /// failure from now on.
    pub(crate) fn new(worker: String, host: &Host) -> Self {
        let clock = Arc::new(ProcessClock::start());
        // These two settings have an effect only in tests, which shorten the monitor's delays.
        let health = HealthMonitor::new(clock.clone()).with_max_debounce(intervals::maximum());
        let health = Arc::new(health.with_stall_limit(intervals::stall_limit()));
        Self {
            worker,
            metrics: Arc::new(Metrics::new(health.clone())),
            health,
            supervisor: host.supervisor(),
            clock,
            token: draw_token(),
            appended: Arc::default(),
        }
    }

    /// The relay's usual observer: a pair, which passes each observation to both.
    pub(crate) fn telemetry(&self) -> Arc<(Arc<HealthMonitor>, Arc<Metrics>)> {
        Arc::new((self.health.clone(), self.metrics.clone()))
    }

    /// Starts the relay, which publishes the store's pending events to the broker.
    pub(crate) fn spawn_relay(
        &mut self,
        store: Arc<dyn RelayStore>,
        broker: Arc<dyn RelayBroker>,
        contracts: Arc<dyn Contracts>,
        options: RelayOptions,
    ) {
        let relay = Relay {
            store,
            broker,
            contracts,
            clock: self.clock.clone(),
            timer: Arc::new(ProcessTimer),
            observer: options.observer.unwrap_or_else(|| self.telemetry()),
            worker: self.worker.clone(),
            workers: 1,
            token: self.token,
            settings: options.settings,
        };

        let polling = options.polling;
        let stopped = self.supervisor.stopped();
        let start = options.start;
        let appended = self.appended.clone();
        let health = self.health.clone();

        self.supervisor.spawn_worker("relay", async move {
            let mut stopped = std::pin::pin!(stopped);
            for start in start {
                tokio::select! {
                    Ok(()) = start => {}
                    () = &mut stopped => return Ok(()),
                }
            }

            let liveness = health.watchdog().watch("relay");
            relay.run_watched(polling, &liveness, &appended, stopped).await;
            Ok(())
        });
    }

    /// Starts the jobs that every outbox needs, such as retention, backlog monitoring and bulk
    /// actions. `topics` is `None` for a broker without partitions.
    pub(crate) fn spawn_jobs(
        &mut self,
        live: &LiveProfile,
        stores: &Stores,
        topics: Option<TopicWatch>,
    ) {
        let profile = live.get();
        let live = live.clone();
        let destinations =
            move || live.get().destinations.iter().map(|one| one.id.to_string()).collect();

        self.health.set_only_consumes(profile.destinations.is_empty());
        let jobs = BackgroundJobs {
            store: stores.relay.clone(),
            view: stores.relay.clone(),
            operator_store: stores.operators.clone(),
            queue: Some(stores.relay.clone()),
            adoptions: Some(stores.relay.clone()),
            schedule: Some(stores.relay.clone()),
            erasures: Some(stores.operators.clone()),
            reconciliation: Some(stores.relay.clone()),
            topics,
            destinations: Arc::new(destinations),
            timer: Arc::new(IntervalTimer),
            health: self.health.clone(),
            observer: self.metrics.clone(),
            settings: jobs::Settings {
                retention: profile.keep,
                truncate: profile.postgres.truncate,
                backlog: profile.backlog,
            },
        };
        let appended = self.appended.clone();
        self.supervisor.spawn_background("background jobs", async move {
            jobs.run(&appended).await;
        });

        let watch = super::schema_watch::run(stores.relay.clone(), self.health.clone());
        self.supervisor.spawn_background("schema watch", watch);

        let process = Process {
            token: self.token,
            name: self.worker.clone(),
            version: env!("CARGO_PKG_VERSION"),
        };
        let store = stores.relay.clone();
        let health = self.health.clone();
        let metrics = self.metrics.clone();
        self.supervisor.spawn_background("status report", async move {
            report_findings(&*store, &process, &health, &IntervalTimer, &*metrics).await;
        });
    }

    /// Starts a background job that uses the database, the brokers and the group of settings `own`.
    /// When any of those is reloaded, `start` is called again and its job replaces the running one.
    ///
    /// # Errors
    /// If the first call fails. A later failure is logged, and the running job continues.
    pub(crate) fn spawn_reloadable<Job: Future<Output = ()> + Send + 'static>(
        &mut self,
        name: &'static str,
        live: &LiveProfile,
        own: Part,
        start: impl Fn(&Profile) -> anyhow::Result<Job> + Send + 'static,
    ) -> anyhow::Result<()> {
        let live = live.clone();
        let (profile, mut outdated) = live.watch(own.clone());

        let mut job = Box::pin(start(&profile)?);
        self.supervisor.spawn_background(name, async move {
            loop {
                tokio::select! {
                    () = &mut job => return,
                    () = outdated => {}
                }
                let (profile, next) = live.watch(own.clone());
                outdated = next;
                match start(&profile) {
                    Ok(replacement) => job = Box::pin(replacement),
                    Err(error) => tracing::warn!("{name} keeps its previous secrets: {error:#}"),
                }
            }
        });
        Ok(())
    }

    /// Runs the tasks until SIGINT or SIGTERM, or until one dies, and then shuts them down. A
    /// second signal or `shutdown_timeout` ends the wait for in-flight work. SIGHUP calls `reload`.
    ///
    /// # Errors
    /// If a task has died.
    pub(crate) async fn run(
        self,
        signals: Signals,
        shutdown_timeout: Duration,
        reload: impl Fn(),
    ) -> anyhow::Result<()> {
        self.run_until(signals, shutdown_timeout, reload, std::future::pending()).await
    }

    /// Like [`Self::run`], and also shuts down with the error that `interruption` returns.
    pub(crate) async fn run_until(
        mut self,
        mut signals: Signals,
        shutdown_timeout: Duration,
        reload: impl Fn(),
        interruption: impl Future<Output = anyhow::Error>,
    ) -> anyhow::Result<()> {
        let requested = async {
            while let Request::Reload = signals.next().await {
                reload();
            }
        };
        let result = tokio::select! {
            () = requested => Ok(()),
            failure = self.supervisor.failure() => Err(failure.into()),
            error = interruption => Err(error),
        };

        tracing::info!("stopping; waiting for in-flight batches");
        let mut drained = Ok(());
        tokio::select! {
            ended = timeout(shutdown_timeout, self.supervisor.shutdown()) => match ended {
                Ok(ended) => {
                    drained = ended;
                    tracing::info!("stopped");
                }
                Err(_) => tracing::warn!("shutdown timed out; in-flight batches will be redelivered"),
            },
            () = signals.stop_again() => tracing::warn!("second signal received; exiting now, in-flight batches will be redelivered"),
        }

        // Log the last health problems. An `Info` entry would say that one has cleared, although it
        // only disappears with the process.
        let mut last = self.health.take_log_entries();
        last.retain(|entry| entry.level != application_core::health::Level::Info);
        log_entries(last);
        result.and(drained.map_err(Into::into))
    }
}
