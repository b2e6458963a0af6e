//! Wires a profile's `[nats]` table to the NATS executor, for `countersign operation` and `serve`.
//! The *executor* runs operations: it sends their NATS requests, and collects the peers' results.
//!
//! A change of its *policy* (peer groups, revoked peers, and signed evidence of NATS permissions)
//! applies to the running executor. Any other change starts a new one.

use crate::config::{Environment, Nats, Secret, keys};
use crate::runtime::Host;
use crate::runtime::changes::{self, Change, Changes, POLL_INTERVAL};
use crate::runtime::intervals::IntervalTimer;
use crate::runtime::process::ProcessTimer;
use crate::runtime::signals::Signals;
use anyhow::Context as _;
use application_core::clock::Timer as _;
use countersign_operations::{Attestation, Config, Operations, Policy, PostgresStore, Store};
use domain_core::hashing::Sha256Digest;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use inbound_cli::{Exit, OperationCommand, print_stderr};
use inbound_operator_http::{Answer, Body, OperatorServer, Page, pages};
use outbound_telemetry::NatsMetrics;
use secrecy::ExposeSecret as _;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How often the profile and the evidence are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How often an executor's readiness is probed while it is ready.
const READY_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How often an executor's readiness is probed while it is not ready.
const UNREADY_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long an interrupted command waits to print an outcome that its last step has decided.
const LAST_OUTCOME_TIMEOUT: Duration = Duration::from_secs(1);
const ABANDONED: &str = "stopped without waiting; a step in flight may become INDETERMINATE";
const DATABASE_CONNECTIONS: u32 = 8;

/// Runs `countersign operation`.
pub(crate) async fn command(
    command: OperationCommand,
    file: &Path,
    json: bool,
) -> anyhow::Result<Exit> {
    let Some(nats) = Nats::load(file)? else {
        let unreadable =
            library_input::PROFILE.read_to_string(file).err().map(|error| format!(" ({error})"));
        anyhow::bail!(
            "{}{}: no [nats] table; add one with `bundle` and `servers`, as docs/components/nats-operations.md shows",
            file.display(),
            unreadable.unwrap_or_default()
        );
    };

    let connecting = if command.starts() { Connecting::Required } else { Connecting::InBackground };
    let (operations, policy) = open(&nats, connecting, &NatsMetrics::default()).await?;
    if !command.starts() {
        return command.run(&operations, json).await;
    }

    run_with_executor(command, &operations, file, policy, json).await
}

/// Runs a command that starts an operation, with the executor beside it. After a first signal, it
/// waits for the steps in flight; a second signal abandons them.
async fn run_with_executor(
    command: OperationCommand,
    operations: &Operations,
    file: &Path,
    policy: Policy,
    json: bool,
) -> anyhow::Result<Exit> {
    operations.set_short_lived();
    let (stop, stopped) = oneshot::channel();
    let mut executor = pin!(run(operations, file, policy, stopped));
    let mut work = pin!(command.run(operations, json));

    // Polled last, so that a signal still ends a command that is blocked on standard input.
    let interrupted = async {
        let mut signals = Signals::listen().context("cannot install signal handlers")?;
        signals.stop().await;
        anyhow::Ok(signals)
    };

    let mut signals = tokio::select! {
        biased;
        exit = &mut work => {
            drop(stop);
            executor.await;
            return exit;
        }
        () = &mut executor => unreachable!("the executor runs until it is stopped"),
        signals = interrupted => signals?,
    };
    drop(stop);
    print_stderr("interrupted; waiting for steps in flight, or for a second signal");

    let exit = tokio::select! {
        biased;
        () = &mut executor => timeout(LAST_OUTCOME_TIMEOUT, work).await.ok(),
        exit = &mut work => {
            executor.await;
            Some(exit)
        }
        () = signals.stop_again() => {
            print_stderr(ABANDONED);
            None
        }
    };

    exit.unwrap_or_else(|| {
        print_stderr(
            "the operation is not cancelled; \
                  repeat the command with the same key to get its outcome",
        );
        Ok(Exit::OutcomeUnknown)
    })
}

/// Runs `countersign serve` for a profile with a `[nats]` table. `outbox` serves the rest of the
/// profile, if there is any.
pub(crate) async fn serve(
    nats: &Nats,
    host: &Host,
    outbox: impl AsyncFnOnce(&NatsMetrics) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut signals = host.signals()?;
    if !nats.is_active {
        signals.idle().await;
        return Ok(());
    }

    let mut supervisor = host.supervisor();
    let metrics = NatsMetrics::default();
    let changes = Changes::new(digest(nats));
    let executor = open(nats, Connecting::InBackground, &metrics).await?;
    tracing::info!("NATS executor started");
    let latest = nats.clone();
    let probed = metrics.clone();
    let stopped = supervisor.stopped();

    // The executor drains from the signal on, while the outbox is still shutting down.
    let mut executor_signals = host.signals()?;
    supervisor.spawn_worker("NATS executor", async move {
        let stopped = stopped.shared();
        let stop = async {
            tokio::select! {
                () = executor_signals.stop() => {}
                () = stopped.clone() => {}
            }
        };
        run_and_replace(executor, latest, changes, &probed, stop).await;
        stopped.await;
        Ok(())
    });

    // Keeps the status pages served until the executor has drained.
    let mut _status = None;
    let work = async {
        if nats.has_outbox {
            // The executor can only die by panicking, which the outbox's supervisor observes
            // through the binary's hook.
            return tokio::select! {
                result = outbox(&metrics) => result,
                failure = supervisor.failure(), if !host.is_binary() => Err(failure.into()),
            };
        }

        if let Some(address) = nats.metrics {
            let server = OperatorServer::start(address, pages(status_pages(&metrics))).await;
            _status =
                Some(server.with_context(|| format!("metrics.listen: cannot bind {address}"))?);
        }

        tokio::select! {
            () = signals.stop() => Ok(()),
            failure = supervisor.failure() => Err(failure.into()),
        }
    };
    let result = work.await;

    let drained = tokio::select! {
        biased;
        drained = supervisor.shutdown() => drained.map_err(anyhow::Error::from),
        () = signals.stop_again() => Err(anyhow::anyhow!(ABANDONED)),
    };
    result?;
    drained?;
    if !nats.has_outbox {
        tracing::info!("stopped");
    }
    Ok(())
}

/// Runs an executor until `stop`, and replaces it when its settings change. A replaced executor
/// finishes its steps in flight beside the new one.
async fn run_and_replace(
    first: (Operations, Policy),
    mut nats: Nats,
    mut changes: Changes,
    metrics: &NatsMetrics,
    stop: impl Future<Output = ()>,
) {
    let mut stop = pin!(stop);
    let mut next = Some(first);

    let mut executors = FuturesUnordered::new();
    while let Some((operations, policy)) = next {
        let operations = Arc::new(operations);
        let file = nats.file.clone();
        let probed = operations.clone();
        // Dropping `_retire` at the end of this iteration stops the executor.
        let (_retire, retired) = oneshot::channel();
        executors.push(async move { run(&operations, &file, policy, retired).await });

        let probe = async {
            loop {
                let ready = probed.is_ready().await;
                metrics.set_ready(ready);
                ProcessTimer
                    .sleep(if ready { READY_PROBE_INTERVAL } else { UNREADY_PROBE_INTERVAL })
                    .await;
            }
        };

        next = tokio::select! {
            () = &mut stop => None,
            next = replacement(&mut nats, &mut changes, metrics) => {
                tracing::info!(parts = "nats", "secrets reloaded");
                Some(next)
            }
            never = probe => never,
            _ = executors.by_ref().count() => unreachable!("the executor runs until it is stopped"),
        };
    }

    metrics.set_ready(false);
    tracing::info!("the NATS executor is stopping; waiting for steps in flight");
    executors.count().await;
}

/// Waits until the executor's settings or secrets have changed and work, and returns an executor
/// that uses them. It does not need the running executor's connections. `nats` is the latest valid
/// profile.
async fn replacement(
    nats: &mut Nats,
    changes: &mut Changes,
    metrics: &NatsMetrics,
) -> (Operations, Policy) {
    loop {
        IntervalTimer.sleep(POLL_INTERVAL).await;
        // `follow_policy` reports an invalid file.
        if let Ok(Some(latest)) = Nats::load(&nats.file)
            && latest.environment == nats.environment
        {
            *nats = latest;
        }

        if changes.poll(digest(nats)) != Change::Stable {
            continue;
        }

        match open_and_test(nats, metrics).await {
            Ok(executor) => {
                changes.accept();
                return executor;
            }
            Err(error) => {
                let log_again = false;
                changes.reject("nats", &error, log_again);
                metrics.secrets_refused();
            }
        }
    }
}

/// Opens an executor, and fails unless its store and its JetStream resources are available.
pub(crate) async fn open_and_test(
    nats: &Nats,
    metrics: &NatsMetrics,
) -> anyhow::Result<(Operations, Policy)> {
    if let Some(url) = nats.database.as_ref() {
        let key = keys::NATS_DATABASE.name;
        let login =
            PostgresStore::try_out(url.read().context(key)?.expose_secret(), nats.tls_policy).await;
        login.map_err(anyhow::Error::from_boxed).context(key)?;
    }

    let (operations, policy) = open(nats, Connecting::Required, metrics).await?;
    operations.check_readiness().await?;
    Ok((operations, policy))
}

/// A digest of the settings and secrets whose change needs a new executor. The client itself reads
/// well-formed TLS files for each connection.
fn digest(nats: &Nats) -> Sha256Digest {
    let policy = ["nats.groups.", keys::NATS_REVOKED.name, keys::NATS_EVIDENCE.name];
    let settings = nats.settings.iter().filter(|setting| {
        setting.name.starts_with("nats.") && !policy.iter().any(|key| setting.name.starts_with(key))
    });
    let files = nats.connection.credential_files().cloned();
    let tls = nats.connection.read().ok().and_then(|settings| settings.preloaded_tls_files());
    let files: String = files
        .map(|file| changes::content(&Secret::File(file)))
        .chain(tls.into_iter().flatten().flatten())
        .collect();
    changes::digest(settings, files.as_bytes())
}

/// The store at `nats.database`, or at a URL given in its place.
pub(crate) fn postgres(
    nats: &Nats,
    key: &'static str,
    url: &Secret,
) -> anyhow::Result<PostgresStore> {
    let mut store = PostgresStore::at(
        url.read().context(key)?.expose_secret(),
        nats.tls_policy,
        DATABASE_CONNECTIONS,
    )
    .context(key)?;
    if nats.has_changing_address {
        store = store.with_changing_address();
    }

    for warning in store.url_warnings() {
        tracing::warn!("{key} URL: {warning}");
    }
    Ok(store.with_required_role("countersign_executor"))
}

/// Runs the executor, and follows changes of the profile, until the sender of `stop` is dropped and
/// the executor has finished its steps in flight.
async fn run(operations: &Operations, file: &Path, policy: Policy, stop: oneshot::Receiver<()>) {
    let stop = stop.map(drop).shared();
    let overdue = async {
        stop.clone().await;
        ProcessTimer.sleep(operations.shutdown_timeout()).await;
    };

    tokio::select! {
        () = operations.run_until(stop.clone()) => {}
        () = overdue => tracing::warn!(
            "the NATS executor did not stop in time; durable operations resume with the next executor"
        ),
        never = follow_policy(operations, file, policy) => match never {},
    }
}

/// Applies changes to the groups, the revocations and the evidence.
async fn follow_policy(operations: &Operations, file: &Path, mut current: Policy) -> ! {
    let read = || library_input::PROFILE.read(file).ok();
    let mut text = None;
    let mut nats = None;
    loop {
        ProcessTimer.sleep(RELOAD_INTERVAL).await;
        let latest = read();
        if latest != text {
            text = latest;
            match Nats::load(file) {
                Ok(Some(loaded)) => nats = Some(loaded),
                Ok(None) => tracing::warn!(
                    "the profile is unreadable or has no [nats] table; keeping the previous groups and revocations"
                ),
                Err(error) => {
                    tracing::warn!(%error, "the profile is invalid; keeping the previous groups and revocations")
                }
            }
        }

        if let Some(latest) = nats.as_ref().map(policy).filter(|latest| *latest != current) {
            operations.reload(&latest);
            current = latest;
            tracing::info!("reloaded the NATS groups, revocations and evidence");
        }
    }
}

/// Whether an executor opens without a connection to NATS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Connecting {
    Required,
    InBackground,
}

async fn open(
    nats: &Nats,
    connecting: Connecting,
    metrics: &NatsMetrics,
) -> anyhow::Result<(Operations, Policy)> {
    let store = match nats.database.as_ref() {
        Some(url) => Store::Postgres(postgres(nats, keys::NATS_DATABASE.name, url)?),
        None => Store::Sqlite(nats.state_file.clone()),
    };
    let mut config = Config::new(nats.bundle.clone().context("nats.bundle is missing")?, store);
    config.application = nats.application.clone();

    config.require_connection = connecting == Connecting::Required;
    config.nats = nats.connection.read()?;
    config.principal = nats.principal.clone().unwrap_or(config.principal);
    config.peer = nats.peer.clone().unwrap_or(config.peer);
    config.retention = nats.retention.unwrap_or(config.retention);
    config.policy = policy(nats);

    let policy = config.policy.clone();
    let operations = Operations::open_with(config, |setup| {
        setup.observer = Arc::new((setup.observer.clone(), Arc::new(metrics.clone())));
    });
    Ok((operations.await?, policy))
}

fn policy(nats: &Nats) -> Policy {
    let mut policy = Policy::default();
    policy.groups = nats.groups.clone();
    policy.revoked = nats.revoked.iter().cloned().collect();

    policy.attestation = match (nats.evidence.clone(), nats.environment) {
        (None, Environment::Development) => Attestation::TrustSubjects,
        (None, Environment::Production) => Attestation::Missing,
        (Some(evidence), environment) => match evidence.read() {
            Ok([document, signature]) => Attestation::Signed {
                document,
                signature,
                keys: evidence.keys,
                environment: environment.as_str().to_owned(),
            },
            Err(why) => Attestation::Unreadable(format!("cannot read nats.evidence: {why}")),
        },
    };
    policy
}

fn status_pages(metrics: &NatsMetrics) -> Vec<(&'static str, Page)> {
    let probed = metrics.clone();
    let scraped = metrics.clone();
    let scrape = move || Answer { yes: true, body: Body::Metrics(scraped.encode()) };
    let readiness = move || {
        let yes = probed.is_ready();
        Answer { yes, body: Body::Json(serde_json::json!({ "ready": yes }).to_string()) }
    };

    vec![
        ("/livez", Arc::new(|| Answer { yes: true, body: Body::Json("{}".to_owned()) })),
        ("/readyz", Arc::new(readiness)),
        ("/metrics", Arc::new(scrape)),
    ]
}
