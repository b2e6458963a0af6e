//! Wires `countersign cutover`. A cutover's *procedure* lists the steps, and the runner records
//! each in the database, so that it can be resumed or aborted.

use super::operator;
use crate::config::{Profile, Secret};
use crate::runtime::process::{ProcessClock, ProcessTimer};
use crate::runtime::signals::Signals;
use application_core::debezium::adopt::{PollerTakeover, Revert, Takeover};
use application_core::debezium::cutover::publisher::{
    Switch, TO_CDC, TO_POLLING, ToCdc, ToPolling,
};
use application_core::debezium::cutover::{CutoverObserver, Event, Procedure, Runner};
use domain_core::topic::StreamSubject;
use inbound_cli::{CutoverCommand, CutoverPrinter, CutoverSession, Database, Exit, print_stderr};
use outbound_messaging_kafka::KafkaWriteAccess;
use outbound_persistence_postgres::PostgresStore;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) async fn run(
    command: CutoverCommand<Secret>,
    profile: &Profile,
    json: bool,
) -> anyhow::Result<Exit> {
    profile.require_kafka("a cutover")?;
    let store = store(profile, &command.user)?;
    let open =
        async |kind: &str, parameters: &Value| procedure(kind, parameters, profile, &store).await;
    command.run(&session(store.clone(), json)?, open).await
}

/// The store of `cutover`, `cdc` and `adopt`, which all run with the operator role.
pub(super) fn store(
    profile: &Profile,
    user: &Database<Secret>,
) -> anyhow::Result<Arc<PostgresStore>> {
    const ADVICE: &str = "this command needs the role countersign_operator: GRANT it to the database user, or select \
                          another user with --database. If the user has the role, run `countersign migrate` to restore \
                          its privileges";
    let store = operator::store(profile, user)?;
    Ok(Arc::new(store.with_privilege_advice(ADVICE)))
}

/// Builds a procedure from its stored kind and parameters.
async fn procedure(
    kind: &str,
    parameters: &Value,
    profile: &Profile,
    store: &Arc<PostgresStore>,
) -> anyhow::Result<Box<dyn Procedure>> {
    Ok(match kind {
        Takeover::KIND | PollerTakeover::KIND | Revert::KIND => {
            super::adopt::procedure(kind, parameters, store)?
        }
        TO_CDC => {
            reject_streams(store).await?;
            Box::new(ToCdc(switch(parameters, profile, store)?))
        }
        TO_POLLING => Box::new(ToPolling(switch(parameters, profile, store)?)),
        _ => anyhow::bail!(
            "this release cannot run a cutover of kind {kind}; use the release that planned it"
        ),
    })
}

/// A connector publishes the whole outbox, including the destinations of another profile.
async fn reject_streams(store: &PostgresStore) -> anyhow::Result<()> {
    for destination in store.destinations().await? {
        anyhow::ensure!(
            StreamSubject::parse(&destination.topic).is_none(),
            "CDC needs Kafka topics, but destination {} of this database is a JetStream stream; move it to Kafka first",
            destination.name
        );
    }
    Ok(())
}

fn switch(
    parameters: &Value,
    profile: &Profile,
    store: &Arc<PostgresStore>,
) -> anyhow::Result<Switch> {
    let connection = crate::brokers::kafka::login::connection(profile, &profile.relay_login())?;
    Ok(Switch {
        store: store.clone(),
        cdc: crate::brokers::kafka::cdc::open(profile, store.clone())?,
        access: Arc::new(KafkaWriteAccess(connection)),
        options: serde_json::from_value(parameters.clone())?,
    })
}

/// Opens a session. From here on, a signal makes the runner release blocked writers and stop; a
/// second one exits at once.
pub(super) fn session(store: Arc<PostgresStore>, json: bool) -> anyhow::Result<CutoverSession> {
    let terminal = Arc::new(Terminal {
        printer: CutoverPrinter { json },
        interrupted: AtomicBool::new(false),
    });

    let mut signals = Signals::listen()?;
    let signalled = Arc::clone(&terminal);
    tokio::spawn(async move {
        signals.stop().await;
        signalled.interrupted.store(true, Ordering::Relaxed);
        print_stderr(
            "stopping the cutover; a second signal exits at once and may leave appends frozen",
        );
        signals.stop_again().await;
        std::process::exit(Exit::Failed as i32);
    });

    Ok(CutoverSession {
        runner: Runner {
            store,
            clock: Arc::new(ProcessClock::start()),
            timer: Arc::new(ProcessTimer),
            observer: terminal,
        },
        operator: operator::local_user()?,
        json,
    })
}

struct Terminal {
    printer: CutoverPrinter,
    interrupted: AtomicBool,
}

impl CutoverObserver for Terminal {
    fn observe(&self, event: Event<'_>) {
        self.printer.observe(event);
        #[cfg(all(debug_assertions, feature = "demo"))]
        crash_for_test(event);
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }
}

/// Sends this process SIGKILL at the point that a crash test names.
/// No release or deployable build contains it.
#[cfg(all(debug_assertions, feature = "demo"))]
fn crash_for_test(event: Event<'_>) {
    let point = match event {
        Event::Applied(step) => step.to_owned(),
        Event::Recorded(step) => format!("{step}:recorded"),
        Event::Undone(step) => format!("{step}:undone"),
        _ => return,
    };
    if std::env::var("COUNTERSIGN_TEST_KILL_AFTER") == Ok(point) {
        let kill = format!("kill -KILL {}", std::process::id());
        let _ = std::process::Command::new("sh").args(["-c", &kill]).status();
        std::process::abort();
    }
}
