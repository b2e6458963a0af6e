//! `countersign dev`: the relay, the subscriptions and the console on PostgreSQL alone,
//! without Kafka.
//!
//! Invariant: it relays only from a database that is marked for development, and never writes to
//! the contract folder.

mod blocked;
mod producer;
mod real_relay;
mod reload;
mod webhooks;

use crate::brokers::log::{self, LogConsumers};
use crate::config::{Environment, Operators, Profile};
use crate::release::cards::Tuple;
use crate::runtime::database::{self, DATABASE, Stores};
use crate::runtime::descriptor::Descriptor;
use crate::runtime::process::worker_name;
use crate::runtime::signals::Signals;
use crate::runtime::subscriptions::Consumers;
use crate::runtime::{LiveProfile, RelayOptions, Runtime, audit, operator_endpoint};
use anyhow::{Context as _, ensure};
use application_core::BrokerKind;
use application_core::relay::LogProducer;
use inbound_cli::{print_line, print_stderr};
use outbound_persistence_postgres::MigrationProgress;
use outbound_persistence_postgres::{PostgresStore, SCHEMA_VERSION};
use outbound_telemetry::Traces;
use producer::DevProducer;
use reload::Reloader;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use webhooks::DevConsumers;

const DEFAULT_PORT: u16 = 7480;
/// How long in-flight batches and webhook requests may take at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
/// Shorter than in `serve`, so that a developer sees the effect of a fix at once.
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct Dev {
    /// Port of the console on 127.0.0.1; 0 picks a free one [default: that of operators.listen, or
    /// 7480]
    #[arg(long)]
    port: Option<u16>,
}

/// Runs until SIGINT or SIGTERM, until a task dies, or until a `serve` appears.
pub(crate) async fn run(options: Dev, mut profile: Profile, json: bool) -> anyhow::Result<()> {
    ensure!(
        profile.environment == Environment::Development,
        "{} is a production profile; `countersign dev` needs one with environment = \"development\"",
        profile.file.display()
    );

    let mut runtime = Runtime::new(worker_name(), &crate::runtime::Host::Binary);
    runtime.health.set_development();
    runtime.health.set_broker_kind(BrokerKind::PostgreSql);

    // The console always runs, on loopback, with a generated token instead of a token issuer.
    let configured = profile.operators.as_ref().map(|operators| operators.listen.port());
    let port = options.port.or(configured).unwrap_or(DEFAULT_PORT);
    profile.operators =
        Some(Operators { listen: SocketAddr::from((Ipv4Addr::LOCALHOST, port)), issuer: None });

    // Prepare the database, and publish the contracts (the event types) from their files.
    let store = Arc::new(database::open(&profile, DATABASE, &profile.database)?);
    migrate(&store).await?;
    real_relay::require_none(&store).await?;

    let mut reloader = Reloader::new(profile.file.clone(), store.clone());
    reloader.poll().await;

    // Start the console. The descriptor summarizes this process's build and settings.
    webhooks::check(&profile)?;
    let signals = Signals::listen().context("cannot install signal handlers")?;
    let descriptor = Descriptor::new(&profile, &Tuple::of(&profile), &runtime.worker);
    let installation = profile.installation().for_development(store.clone(), &profile.file);
    let console = operator_endpoint::start(&profile, &store, &runtime, installation).await;
    let console = console.context("cannot start the console; choose another port with --port")?;
    audit::settings(&store, &runtime.worker, &descriptor).await;

    // Events go to logs in PostgreSQL, which stand in for topics, and are printed. If the profile
    // names another broker, they are exempt from reconciliation, which would not find them there.
    let address = console.as_ref().context("no console")?.address();
    let uses_logs = profile.broker() == BrokerKind::PostgreSql;
    let producer = Arc::new(DevProducer {
        log: LogProducer::default(),
        listener: Box::new(move |envelope| print_event(envelope, address, json)),
        unreconciled: (!uses_logs).then(|| store.clone()),
    });
    runtime.spawn_health_probe(producer.clone(), descriptor, None);

    // Start the subscriptions, the relay and the background jobs.
    let mut relay = RelayOptions::of(&profile);
    relay.settings.limits.longest_wait = LONGEST_BACKOFF;
    let stores = Stores::shared(&store);
    let live = LiveProfile::new(profile.clone());

    let logs = LogConsumers::start(&mut runtime, &profile, &stores, &Traces::default(), &mut relay);
    let consumers: Arc<dyn Consumers> = Arc::new(DevConsumers::new(logs, store.clone()));
    runtime.spawn_subscriptions(&live, &stores, &consumers);

    runtime.spawn_relay(store.clone(), producer, reloader.contracts(), relay);
    runtime.spawn_jobs(&live, &stores, uses_logs.then(|| log::watch(&live, &stores)));
    runtime.supervisor.spawn_background("contract reload", reloader.run());

    let blocked = blocked::report(store.clone());
    runtime.supervisor.spawn_background("blocked aggregates", blocked);
    print_stderr("waiting for events; press Ctrl-C to stop");
    let ignore_sighup = || ();
    runtime.run_until(signals, SHUTDOWN_TIMEOUT, ignore_sighup, real_relay::appears(&store)).await
}

/// Prints a summary with the payload and a console link, or the envelope as one line of JSON.
fn print_event(envelope: &[u8], console: SocketAddr, json: bool) {
    let line = match contracts::decode(envelope) {
        Ok(event) if !json => format!(
            "{} v{} {} {}\n  http://{console}/console/events/{}",
            event.contract_id,
            event.payload_version.value(),
            printable(event.aggregate.id().as_str()),
            printable(event.payload),
            event.event_id
        ),
        _ => printable(&String::from_utf8_lossy(envelope)),
    };

    // A closed terminal must not stop delivery.
    drop(print_line(line));
}

/// Equivalent JSON text on one line, without characters that control a terminal or reorder its
/// text.
fn printable(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        // Unicode's line and paragraph separators, and its bidirectional controls.
        let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character {
            // JSON allows these only between tokens.
            '\n' | '\r' | '\t' => text.push(' '),
            _ if is_layout || character.is_control() => {
                let _ = write!(text, "\\u{:04x}", u32::from(character));
            }
            _ => text.push(character),
        }
    }
    text
}

/// Migrates, with one line for all the routine steps.
/// Waits and repairs are still printed as they happen.
async fn migrate(store: &PostgresStore) -> anyhow::Result<()> {
    let mut migrated = false;
    let report = |progress| match progress {
        MigrationProgress::Notice(text) => print_stderr(text),
        _ => migrated = true,
    };
    store.migrate_for_development(report).await?;

    if migrated {
        print_stderr(format_args!("migrated the database to schema version {SCHEMA_VERSION}"));
    }
    Ok(())
}
