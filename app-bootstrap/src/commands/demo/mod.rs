//! `countersign demo`: sends the sample application's events through the real relay, and reports
//! their outcomes.
//!
//! Invariant: the report is counted from the database, the broker and the read model, never from
//! the demo's own state. An interrupted demo resumes when it is run again with the same directory.

mod account;
mod broker;
mod embedded;
mod failure;
mod server;

use crate::config::Profile;
use crate::runtime::process::ProcessTimer;
use crate::runtime::{RelayOptions, Runtime};
use anyhow::Context as _;
use application_core::clock::Timer as _;
use application_core::inbox::ports::Consumer;
use application_core::operator::ports::OperatorView;
use application_core::relay::ports::{Contracts, RelayBroker, RelayStore};
use application_core::relay::{Observation, Polling, RelayObserver, Settings};
use broker::LosesOneAck;
use clap::Args;
use domain_core::identity::ConsumerId;
use domain_core::lane::Limits;
use portfolio::{Business, Command, Error, SAMPLE_INPUT};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// How often the demo checks whether the relay has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// After a failure, the relay counts as finished once more polls than this have found nothing.
const IDLE_POLLS: u32 = 20;

#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Business commands to run, as JSON Lines [default: 12 built-in samples]
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Keep the SQLite database and the journal in this directory, and resume from them on the next
    /// run
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Let one event fail and block its aggregate, then requeue it in an audited action
    #[arg(long, conflicts_with_all = ["input", "data_dir"])]
    failure: bool,
}

/// Runs the demo on the profile's PostgreSQL and Kafka, or else on SQLite and a journal. It
/// succeeds if every committed event is accounted for, unless every line of the input is rejected.
pub(crate) async fn run(
    demo: Demo,
    profile: Option<Profile>,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let input = match &demo.input {
        Some(file) => library_input::DEMO_INPUT
            .read_to_string(file)
            .with_context(|| format!("cannot read {}", file.display()))?,
        None => SAMPLE_INPUT.to_owned(),
    };
    for (line, number) in input.lines().zip(1..) {
        library_input::DEMO_LINE
            .admit(line.len())
            .with_context(|| format!("--input: line {number}"))?;
    }

    let account = match profile {
        Some(_) if demo.data_dir.is_some() => {
            anyhow::bail!(
                "--data-dir cannot be combined with --profile, which uses the profile's database"
            )
        }
        Some(_) if demo.failure => {
            anyhow::bail!(
                "--failure cannot be combined with --profile, because it needs the embedded broker"
            )
        }
        Some(profile) => server::run(&profile, &input).await?,
        None => embedded::run(demo, &input).await?,
    };

    if json {
        writeln!(io::stdout(), "{}", serde_json::to_string(&account)?)?;
    } else {
        write!(io::stdout(), "{account}")?;
    }

    let lines = input.lines().filter(|line| !line.trim().is_empty()).count();
    anyhow::ensure!(
        lines == 0 || account.refused < lines as u64,
        "every line of --input was rejected; correct the errors that the report lists"
    );
    Ok(if account.accounted { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn consumer() -> anyhow::Result<Consumer> {
    Ok(Consumer { id: ConsumerId::parse("portfolio-activity")?, effect_generation: 0 })
}

/// Commits each line's business rows and event. Returns the errors of the rejected lines.
async fn commit(business: &Business, input: &str) -> anyhow::Result<Vec<String>> {
    let mut refused = Vec::new();
    for (line, number) in input.lines().zip(1..) {
        if line.trim().is_empty() {
            continue;
        }

        let findings = match Command::parse(line) {
            Ok(command) => match business.execute(&command).await {
                Ok(()) => continue,
                Err(Error::Refused(findings)) => findings,
                Err(error) => {
                    return Err(anyhow::Error::new(error).context(format!("line {number}")));
                }
            },
            Err(findings) => findings,
        };
        refused.extend(findings.0.iter().map(|finding| format!("line {number}: {finding}")));
    }
    Ok(refused)
}

/// Relays until every event is either acknowledged or blocked by a failed event.
async fn relay<S: RelayStore + OperatorView + 'static>(
    store: &Arc<S>,
    broker: Arc<dyn RelayBroker>,
    contracts: Arc<dyn Contracts>,
) -> anyhow::Result<()> {
    let observer = Arc::new(IdleObserver::default());
    let options = RelayOptions {
        observer: Some(observer.clone()),
        start: Vec::new(),
        polling: Polling::Fixed,
        settings: Settings {
            limits: Limits {
                records: 500,
                first_wait: POLL_INTERVAL,
                longest_wait: Duration::from_secs(1),
            },
            poll_interval: POLL_INTERVAL,
            // How long the next run waits after this one is killed.
            lease: Duration::from_secs(3),
        },
    };

    let mut runtime = Runtime::new("demo".to_owned(), &crate::runtime::Host::Binary);
    // One lost acknowledgement shows a retry, and the inbox dropping the duplicate.
    let broker = Arc::new(LosesOneAck::new(broker));
    runtime.spawn_relay(store.clone(), broker, contracts, options);

    // It only matters whether any event is unresolved, so the store may stop counting at the first.
    let count_limit = 1;
    while store.outbox(count_limit).await?.backlog.unresolved > 0 && !observer.is_done() {
        tokio::select! {
            () = ProcessTimer.sleep(POLL_INTERVAL) => {}
            failure = runtime.supervisor.failure() => return Err(failure.into()),
        }
    }
    Ok(runtime.supervisor.shutdown().await?)
}

/// Notices when only failed events, and those parked behind them, are left.
#[derive(Default)]
struct IdleObserver {
    failed_events: AtomicU32,
    /// Consecutive polls that found nothing to send.
    idle_polls: AtomicU32,
}

impl IdleObserver {
    fn is_done(&self) -> bool {
        self.failed_events.load(Ordering::Relaxed) > 0
            && self.idle_polls.load(Ordering::Relaxed) > IDLE_POLLS
    }
}

impl RelayObserver for IdleObserver {
    fn observe(&self, observation: Observation) {
        match observation {
            Observation::Polled => {
                self.idle_polls.fetch_add(1, Ordering::Relaxed);
                return;
            }
            Observation::Trouble { event_id, failure, .. } => {
                self.failed_events.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%event_id, %failure, "event failed and needs an operator");
            }
            Observation::LaneWaits { failure, .. } => {
                tracing::warn!(%failure, "delivery was not acknowledged; retrying")
            }
            Observation::StoreAway(reason) => {
                tracing::warn!(%reason, "database unavailable; retrying")
            }
            _ => {}
        }
        self.idle_polls.store(0, Ordering::Relaxed);
    }
}
