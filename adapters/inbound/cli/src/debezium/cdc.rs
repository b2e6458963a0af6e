//! `countersign cdc`: manages the Debezium connector that can publish the outbox instead of the
//! relay.

use crate::command::{Database, SecretRef};
use crate::{Exit, print_line, print_stderr};
use anyhow::Context as _;
use application_core::clock::{Clock, Timer};
use application_core::debezium::cdc::{Cdc, CdcError, CdcStatus};
use application_core::operator::ports::ActionContext;
use clap::{Args, Subcommand};
use domain_core::cdc::ConnectorRole::{self, Production, Shadow};
use domain_core::identity::{ActReference, OperatorId, ReasonCode, ReasonText};
use domain_core::permission::Permission;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const EXIT_CODES: &str = "\
Exit codes:
  0  success
  7  `verify`, `shadow start` or `shadow compare` found a problem; lines marked `!` describe it";

/// The `cdc` command.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct CdcCommand<S: SecretRef> {
    #[arg(long, global = true, value_name = "SECRET", value_parser = S::parse)]
    /// Connect as another database user: secret://env/NAME or secret://file/PATH holding the
    /// connection URL
    database: Option<S>,
    /// Seconds to wait for a connector to start, catch up or stop
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 120)]
    wait: u32,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the publication and the connector's properties, with secrets omitted; creates nothing
    Config(Which),
    /// Check the connectors against PostgreSQL and Kafka Connect; without one, check that CDC could
    /// be activated
    Verify,
    /// Rehearse CDC with a connector that publishes to a separate topic
    #[command(subcommand)]
    Shadow(ShadowAction),
    /// Apply the profile's [cdc] settings to a connector, and revert changes made directly in Kafka
    /// Connect
    Update(Which),
    /// Resend the events that the connector did not publish, and resolve its data gap; requires
    /// polling
    Backfill(Backfill),
    /// Delete an inactive connector with its replication slot and publication
    Remove {
        #[command(flatten)]
        which: Which,
        /// Drop the slot and publication without contacting Kafka Connect
        #[arg(long)]
        without_connect: bool,
    },
}

#[derive(Debug, Subcommand)]
enum ShadowAction {
    /// Create the shadow connector, its slot and its publication
    Start,
    /// Compare the events appended since then with the shadow topic, by id, key and hash
    Compare,
}

#[derive(Debug, Args)]
struct Which {
    /// Use the shadow connector instead of the production connector
    #[arg(long)]
    shadow: bool,
}

#[derive(Debug, Args)]
struct Backfill {
    /// Incident or change ticket, recorded in the audit log
    #[arg(long, value_name = "ID")]
    reference: String,
    /// Reason for the backfill, recorded in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Ticket in which another person approved it; required for events past their requeue horizon
    #[arg(long, value_name = "ID")]
    approval: Option<String>,
}

/// The dependencies of the `cdc` command.
pub struct CdcSession {
    /// The use cases.
    pub cdc: Cdc,
    /// The user, as the audit log names them.
    pub operator: OperatorId,
    /// Measures waits.
    pub clock: Arc<dyn Clock>,
    /// Paces polling.
    pub timer: Arc<dyn Timer>,
    /// Whether to print JSON.
    pub json: bool,
}

impl Which {
    fn role(&self) -> ConnectorRole {
        if self.shadow { Shadow } else { Production }
    }
}

impl<S: SecretRef> CdcCommand<S> {
    /// The database user that the command line names.
    pub fn user(&self) -> Database<S> {
        let database = self.database.clone();
        Database { database }
    }

    /// Runs the command.
    ///
    /// # Errors
    /// Any failure that has no exit code of its own.
    pub async fn run(self, session: &CdcSession) -> anyhow::Result<Exit> {
        let cdc = &session.cdc;
        let wait = Duration::from_secs(self.wait.into());

        match self.action {
            Action::Config(which) => session.print_config(which.role()).await?,
            Action::Verify => return session.verify().await,
            Action::Shadow(ShadowAction::Start) => return session.start_shadow(wait).await,
            Action::Shadow(ShadowAction::Compare) => return session.compare(wait).await,
            Action::Update(which) => {
                session.retry(wait, async || cdc.update(which.role()).await).await?;
                session.print("updated the connector", json!({"updated": true}))?;
            }
            Action::Backfill(request) => session.backfill(request).await?,
            Action::Remove { which, without_connect } => {
                session.remove(which.role(), without_connect, wait).await?;
            }
        }
        Ok(Exit::Done)
    }
}

impl CdcSession {
    fn print(&self, text: &str, json: Value) -> std::io::Result<()> {
        if self.json { print_line(json) } else { print_line(text) }
    }

    /// Repeats a call until its result is `done`, it fails for good, or the time is up.
    /// Returns the last result.
    async fn poll<T>(
        &self,
        wait: Duration,
        call: impl AsyncFn() -> Result<T, CdcError>,
        done: impl Fn(&T) -> bool,
    ) -> Result<T, CdcError> {
        let start = self.clock.now();
        loop {
            let result = call().await;
            let finished = result.as_ref().map_or_else(|error| !error.is_transient(), &done);
            if finished || start.until(self.clock.now()) >= wait {
                return result;
            }
            self.timer.sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats a call until it succeeds, it fails for good, or the time is up.
    async fn retry(
        &self,
        wait: Duration,
        call: impl AsyncFn() -> Result<(), CdcError>,
    ) -> Result<(), CdcError> {
        self.poll(wait, call, |()| true).await
    }

    async fn remove(
        &self,
        role: ConnectorRole,
        without_connect: bool,
        wait: Duration,
    ) -> anyhow::Result<()> {
        let cdc = &self.cdc;
        let name = cdc.store.connector(role).await?.map(|connector| connector.name);
        let remove = async || {
            if without_connect { cdc.abandon(role).await } else { cdc.retire(role).await }
        };
        self.retry(wait, remove).await?;

        let text = match &name {
            None => format!("this outbox has no {role} connector"),
            Some(name) if without_connect => format!(
                "dropped slot and publication {name}; delete that connector in Kafka Connect"
            ),
            Some(name) => format!("removed connector, slot and publication {name}"),
        };
        self.print(&text, json!({"removed": name}))?;
        if cdc.store.connector(role).await?.is_some() {
            print_stderr("a suspected data gap remains; run `countersign cdc backfill`");
        }
        Ok(())
    }

    async fn status(&self, role: ConnectorRole) -> Result<CdcStatus, CdcError> {
        self.cdc.verify(role).await?.ok_or(CdcError::NoConnector(role))
    }

    async fn print_config(&self, role: ConnectorRole) -> anyhow::Result<()> {
        let blueprint = self.cdc.blueprint(role).await?;
        let mut text = format!("{};\n", blueprint.publication);
        for (key, value) in &blueprint.config {
            text += &format!("\n{key}={}", value.as_deref().unwrap_or("(from cdc.properties)"));
        }
        let json = json!({"publication": blueprint.publication, "config": blueprint.config});
        Ok(self.print(&text, json)?)
    }

    async fn verify(&self) -> anyhow::Result<Exit> {
        let mut passed = true;
        for role in [Production, Shadow] {
            if self.cdc.verify(role).await?.is_some() {
                // Confirming comes first, so that the status has current counts.
                let confirm_error = self.cdc.confirm(role).await.err();
                let status = self.status(role).await?;
                self.print_status(&status)?;
                passed &= status.is_ready();
                if let Some(error) = confirm_error {
                    print_stderr(format_args!(
                        "cannot confirm events: {:#}",
                        anyhow::Error::new(error)
                    ));
                    passed = false;
                }
            } else if role == Production {
                let blockers = self.cdc.blockers(role).await?;
                let mut text = "no production connector; CDC can be activated".to_owned();
                if !blockers.is_empty() {
                    text = format!(
                        "no production connector; CDC cannot be activated:\n! {}",
                        blockers.join("\n! ")
                    );
                    passed = false;
                }

                self.print(
                    &text,
                    json!({"role": role.as_str(), "connector": null, "blockers": blockers}),
                )?;
            }
        }
        Ok(exit_code(passed))
    }

    fn print_status(&self, status: &CdcStatus) -> std::io::Result<()> {
        let (text, json) = render_status(status);
        self.print(&text, json)
    }

    async fn start_shadow(&self, wait: Duration) -> anyhow::Result<Exit> {
        let start = async || {
            self.cdc.prepare(Shadow).await?;
            self.cdc.start(Shadow).await
        };
        self.retry(wait, start).await.context("cannot start the shadow connector")?;
        let settled = |status: &CdcStatus| {
            status.is_streaming() || status.failure().is_some() || status.gap().is_some()
        };
        let status = self.poll(wait, async || self.status(Shadow).await, settled).await?;
        self.print_status(&status)?;
        Ok(exit_code(status.is_ready()))
    }

    /// Compares the shadow topic with the outbox, up to the newest event that is unconfirmed at
    /// the start. Events that are appended during the comparison do not delay it.
    async fn compare(&self, wait: Duration) -> anyhow::Result<Exit> {
        // `unconfirmed` holds the outbox positions of the oldest and newest unconfirmed events.
        let last_position =
            self.status(Shadow).await?.connector.unconfirmed.map(|(_, newest)| newest);
        let has_caught_up = |status: &CdcStatus| {
            status.connector.unconfirmed.is_none_or(|(oldest, _)| Some(oldest) > last_position)
        };
        let compare = async || {
            self.cdc.confirm(Shadow).await?;
            self.status(Shadow).await
        };

        let settled = |status: &CdcStatus| {
            has_caught_up(status) || status.gap().is_some() || status.failure().is_some()
        };
        let mut status = self.poll(wait, compare, settled).await?;
        let counts = status.connector.comparison;
        let compared_any = counts.matched > 0;
        let all_match = has_caught_up(&status) && counts.mismatched == 0;

        // Under load the newest events are always in flight, so they are counted apart from the
        // compared ones.
        let appended_later =
            if all_match { std::mem::take(&mut status.connector.comparison.missing) } else { 0 };
        let (mut text, mut json) = render_status(&status);
        json["appendedLater"] = appended_later.into();
        if appended_later > 0 {
            text += &format!(
                "\n  not compared: {appended_later} events appended after the comparison began"
            );
        }

        self.print(&text, json)?;
        if counts.mismatched > 0 {
            print_stderr(
                "the shadow topic has records whose key or value differs from their event",
            );
        } else if !all_match {
            print_stderr(
                "the shadow topic lacks events that were appended before the comparison began",
            );
        } else if !compared_any {
            print_stderr(
                "no event has been appended since the shadow started, so nothing was compared",
            );
        }
        Ok(exit_code(status.is_ready() && compared_any && all_match))
    }

    async fn backfill(&self, request: Backfill) -> anyhow::Result<()> {
        let context = ActionContext {
            operator: self.operator.clone(),
            permission: Permission::Control.as_str(),
            reason_code: ReasonCode::parse("CDC_GAP")?,
            reason: ReasonText::parse(request.reason).context("--reason")?,
            reference: ActReference::parse(request.reference).context("--reference")?,
            approval: request
                .approval
                .map(ActReference::parse)
                .transpose()
                .context("--approval")?,
        };
        let outcome = self.cdc.backfill(&context).await?;
        let matched = outcome.comparison.matched;
        let resent = outcome.resent;
        let lost = outcome.lost;
        let text = format!(
            "{matched} events are in their topics; {resent} missing events were queued for the relay"
        );
        self.print(&text, json!({"matched": matched, "resent": resent, "lost": lost}))?;

        if lost > 0 {
            print_stderr(format_args!(
                "{lost} missing events had been deleted from the outbox and cannot be resent"
            ));
        }
        Ok(())
    }
}

/// A status as text and as JSON.
fn render_status(status: &CdcStatus) -> (String, Value) {
    let connector = &status.connector;
    // A connector gets an epoch, a period in which it is the publisher, when it is activated.
    let phase = match connector.role {
        _ if connector.retiring => "removed",
        Shadow => "shadowing",
        _ if connector.active => "active",
        _ if connector.epoch.is_some() => "inactive",
        _ => "prepared",
    };

    let [slot_lsn, connect_lsn] =
        [status.slot_lsn, status.connect_lsn].map(|lsn| lsn.map(|lsn| lsn.to_string()));
    let retained = connector.slot.map_or(0, |slot| slot.retained_bytes);
    let counts = connector.comparison;

    let mut text = format!(
        "{} connector {}: {phase}, {}\n  events: {} matched, {} unconfirmed, {} mismatched\n  slot at {}, Connect offset at {}, \
             {retained} bytes of WAL retained",
        connector.role,
        connector.name,
        if status.is_ready() { "ready" } else { "not ready" },
        counts.matched,
        counts.missing,
        counts.mismatched,
        slot_lsn.as_deref().unwrap_or("none"),
        connect_lsn.as_deref().unwrap_or("none"),
    );
    for finding in &status.findings {
        text += &format!("\n! {}: {}", finding.code, finding.text);
    }

    let json = json!({
        "role": connector.role.as_str(),
        "connector": connector.name,
        "phase": phase,
        "epoch": connector.epoch,
        "ready": status.is_ready(),
        "gap": status.gap().map(|gap| gap.cause.as_str()),
        "events": counts,
        "lagSeconds": connector.lag.as_secs(),
        "slotLsn": slot_lsn,
        "connectLsn": connect_lsn,
        "retainedWalBytes": retained,
        "findings": status.findings,
    });
    (text, json)
}

fn exit_code(passed: bool) -> Exit {
    if passed { Exit::Done } else { Exit::NotReady }
}
