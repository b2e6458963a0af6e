//! The cutovers between the relay and the managed CDC connector, and the steps that both directions
//! share.
//!
//! A step is called again until its outcome is `Done`, and `cx.ticket()` is the running process's
//! fencing token.
//!
//! Invariant: the epoch changes only while appends are frozen and the old publisher has drained or
//! stopped, so each event has one publisher. A sentinel then proves that the new one works.
//! Sentinels have their own topic, which no consumer reads.

mod acl;
mod ports;
mod to_cdc;
mod to_polling;

pub use ports::{OutboxFacts, Sentinel, SwitchStore, WriteAccess};
pub use to_cdc::ToCdc;
pub use to_polling::ToPolling;

use super::{Context, Outcome, Step, StepError};
use crate::debezium::cdc::{Cdc, CdcError, CdcStatus};
use crate::debezium::ports::connect::ConnectorAction;
use crate::history::ports::topic_reader::ReadFrom;
use domain_core::authority::Authority;
use domain_core::cdc::{ConnectorRole, Lsn};
use domain_core::delivery::State;
use domain_core::hashing::envelope_sha256;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The kind of [`ToCdc`].
pub const TO_CDC: &str = "to-cdc";
/// The kind of [`ToPolling`].
pub const TO_POLLING: &str = "to-polling";
/// The destination of sentinels, which the profile must define.
pub const SENTINEL_DESTINATION: &str = "countersign-cutover";
/// The contract of sentinels, which the first cutover publishes.
pub const SENTINEL_CONTRACT: &str = "countersign.cutover.sentinel";

/// A cutover concerns the connector that can publish the outbox, and never a trial (shadow) one.
const PRODUCTION: ConnectorRole = ConnectorRole::Production;
/// The time limit of steps that wait for Kafka Connect or a backlog while appends continue.
const CATCH_UP: Duration = Duration::from_secs(300);
/// How long one attempt to freeze waits for open transactions.
const FREEZE_ATTEMPT: Duration = Duration::from_secs(2);

type StepResult = Result<Outcome, StepError>;

/// The parameters of either direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Options {
    /// Whether to leave a connector that cannot drain, and resend the events that it missed.
    pub recover: bool,
    /// The connector's Kafka principal.
    /// If set, the cutover prints and verifies the changes to the Write ACLs.
    pub connector_principal: Option<String>,
    /// How long appends may stay frozen before the switch.
    pub freeze_limit_seconds: u64,
}

/// The ports and parameters of either direction.
pub struct Switch {
    /// The outbox.
    pub store: Arc<dyn SwitchStore>,
    /// The managed connector.
    pub cdc: Cdc,
    /// Reads the Write ACLs.
    pub access: Arc<dyn WriteAccess>,
    /// The parameters.
    pub options: Options,
}

impl Switch {
    fn freeze_step(&self) -> Step {
        let limit = Duration::from_secs(self.options.freeze_limit_seconds);
        Step::new("freeze", "wait for open transactions, then reject appends").blocking(limit)
    }

    /// The preconditions of both directions.
    async fn check(&self, from: Authority) -> Result<OutboxFacts, StepError> {
        let facts = self.store.outbox_facts().await?;
        let authority = facts.epoch.authority;
        require(
            authority == from,
            format!("the publisher is {authority}, but this cutover starts from {from}"),
        )?;

        let readable = self.cdc.topics.end_offsets(sentinel_topic(&facts)?).await;
        readable.map_err(CdcError::from)?;
        require(facts.relay_running, "no relay is running; start `countersign serve`")?;
        require(
            !facts.paused,
            "delivery is paused; see `countersign outbox status`, and unpause it",
        )?;
        require(!facts.blocked, BLOCKED)?;
        Ok(facts)
    }

    async fn freeze(&self, cx: &Context<'_>) -> StepResult {
        let freeze = self.store.freeze(cx.ticket(), cx.action(), FREEZE_ATTEMPT);
        freeze.await?;
        Ok(Outcome::Done)
    }

    async fn unfreeze(&self, cx: &Context<'_>) -> StepResult {
        self.store.unfreeze(cx.ticket(), cx.action()).await?;
        Ok(Outcome::Done)
    }

    /// Starts the epoch of `to`, with its first sentinel. The store declines while the relay still
    /// has events to send.
    async fn switch(&self, cx: &Context<'_>, to: Authority) -> StepResult {
        let sentinel = first_sentinel(cx);
        let switch = self.store.switch(cx.ticket(), cx.action(), to, &sentinel);
        Ok(wait_for(switch.await?, "the relay to drain"))
    }

    /// Appends a sentinel for the old publisher, once per step and run, and returns its id.
    async fn append_sentinel(&self, cx: &Context<'_>, step: &str) -> Result<String, StepError> {
        let ticket = cx.ticket();
        // `run` differs in each run, so a resumed cutover appends a new sentinel.
        let id = format!("cutover-{}-{step}-{}", ticket.id, ticket.run);
        self.store.append_sentinel(ticket, &id).await?;
        Ok(id)
    }

    async fn sentinel(&self, id: &str) -> Result<Sentinel, StepError> {
        let missing = || StepError::Failed(format!("the sentinel {id} is not in the outbox"));
        self.store.sentinel(id).await?.ok_or_else(missing)
    }

    /// Waits until the relay has recorded a sentinel's delivery, and the sentinel is in its topic.
    async fn await_relay(&self, id: &str) -> StepResult {
        let sentinel = self.sentinel(id).await?;
        match State::from_name(&sentinel.state) {
            Some(State::DeliveryRecorded) => self.await_record(id, &sentinel).await,
            Some(State::Ready | State::Claimed) => Ok(Outcome::Waiting(format!(
                "waiting for the relay to deliver the sentinel {id} to destination {SENTINEL_DESTINATION}"
            ))),
            _ => Err(StepError::Failed(format!(
                "the sentinel is {}; see `countersign events show {id}`",
                sentinel.state
            ))),
        }
    }

    /// Waits until the sentinel topic has a record with the sentinel's id and exact bytes.
    async fn await_record(&self, id: &str, sentinel: &Sentinel) -> StepResult {
        let facts = self.store.outbox_facts().await?;
        let topic = sentinel_topic(&facts)?;
        let mut cursor =
            self.cdc.topics.read(topic, ReadFrom::Beginning).await.map_err(CdcError::from)?;
        while let Some(records) = cursor.next_batch().await.map_err(CdcError::from)? {
            let same_id = records.iter().filter(|record| record.header("id") == Some(id));
            let mut values = same_id.filter_map(|record| record.value.as_deref());
            if values.any(|value| envelope_sha256(value).to_hex() == sentinel.envelope_sha256) {
                return Ok(Outcome::Done);
            }
        }

        let text = format!("waiting for the sentinel {id} in topic {topic}");
        Ok(Outcome::Waiting(text))
    }

    /// The connector's status. Fails if events may be missing from its stream, since it can then
    /// never catch up.
    async fn intact_connector(&self) -> Result<CdcStatus, StepError> {
        let status = self.cdc.verify(PRODUCTION).await?;
        let missing = || StepError::Failed("there is no managed connector".to_owned());
        let status = status.ok_or_else(missing)?;
        require(
            status.gap().is_none(),
            "the connector is in DATA_GAP_SUSPECTED and cannot catch up. Abort this cutover if that is still possible; \
             if CDC is the publisher, run `countersign cutover plan --to polling --recover`",
        )?;
        Ok(status)
    }

    /// Starts the connector unless it streams, and waits until it does.
    async fn start_connector(&self) -> StepResult {
        let status = self.intact_connector().await?;
        if status.is_streaming() {
            return Ok(Outcome::Done);
        }

        self.cdc.start(PRODUCTION).await?;
        if status.failure().is_some() {
            let name = &status.connector.name;
            let restart = ConnectorAction::RestartFailed;
            let restarted = self.cdc.connect.apply(name, restart).await;
            restarted.map_err(CdcError::from)?;
        }
        Ok(waiting("the connector to stream", &status))
    }

    async fn stop_connector(&self) -> StepResult {
        self.cdc.stop(PRODUCTION).await?;
        let status = self.cdc.verify(PRODUCTION).await?;
        let stopped = status.is_none_or(|status| status.is_stopped());
        Ok(wait_for(stopped, "the connector to stop"))
    }

    /// The WAL position after a sentinel's commit, which is read once and stored.
    async fn boundary(&self, cx: &Context<'_>, sentinel: &str) -> Result<Lsn, StepError> {
        let stored = cx.get::<Boundary>("boundary")?;
        if let Some(stored) = stored.filter(|stored| stored.sentinel == sentinel)
            && let Ok(lsn) = stored.lsn.parse()
        {
            return Ok(lsn);
        }
        let lsn = self.cdc.current_lsn().await?;
        let boundary = Boundary { sentinel: sentinel.to_owned(), lsn: lsn.to_string() };
        cx.set("boundary", &boundary).await?;
        Ok(lsn)
    }

    /// Waits until Connect's committed offset and the slot are both past a sentinel, and it is
    /// confirmed in its topic.
    async fn await_connector(&self, cx: &Context<'_>, sentinel: &str) -> StepResult {
        let boundary = self.boundary(cx, sentinel).await?;
        let status = self.intact_connector().await?;
        if !status.covers(boundary) {
            let what = format!(
                "Connect's offset and the slot to pass {boundary}, which takes at least the Connect worker's offset.flush.interval.ms"
            );
            return Ok(waiting(&what, &status));
        }

        self.cdc.confirm(PRODUCTION).await?;
        let state = self.sentinel(sentinel).await?.state;
        let confirmed = state == State::DeliveryRecorded.as_str();
        Ok(wait_for(confirmed, "the sentinel in its topic"))
    }
}

/// A sentinel, and a WAL position at or after its commit.
#[derive(Serialize, Deserialize)]
struct Boundary {
    sentinel: String,
    lsn: String,
}

const BLOCKED: &str = "the relay cannot drain, because events have failed or aggregates are paused; see `countersign \
                       events list` and `countersign aggregates list`";

/// The id of the new epoch's first event.
fn first_sentinel(cx: &Context<'_>) -> String {
    format!("cutover-{}-switch", cx.id())
}

fn sentinel_topic(facts: &OutboxFacts) -> Result<&str, StepError> {
    facts.sentinel_topic.as_deref().ok_or_else(|| {
        StepError::Failed(format!(
            "the destination {SENTINEL_DESTINATION} is not published. \
             Create a topic for sentinels, name it under \
             [destinations.{SENTINEL_DESTINATION}] in the profile, \
             run `countersign contracts publish` and restart the relays"
        ))
    })
}

fn require(holds: bool, otherwise: impl Into<String>) -> Result<(), StepError> {
    if holds { Ok(()) } else { Err(StepError::Failed(otherwise.into())) }
}

fn wait_for(done: bool, what: &str) -> Outcome {
    if done { Outcome::Done } else { waiting_for(what) }
}

fn waiting_for(what: &str) -> Outcome {
    Outcome::Waiting(format!("waiting for {what}"))
}

/// Reports that a step is waiting, with the codes of the connector's findings, which may explain
/// why.
fn waiting(what: &str, status: &CdcStatus) -> Outcome {
    let codes = status.findings.iter().map(|finding| finding.code);
    Outcome::Waiting(match codes.collect::<Vec<_>>().join(", ").as_str() {
        "" => format!("waiting for {what}"),
        codes => format!("waiting for {what} (`countersign cdc verify` reports {codes})"),
    })
}

fn unknown(step: &str) -> StepError {
    StepError::Failed(format!("this release has no step {step}"))
}

impl From<CdcError> for StepError {
    fn from(error: CdcError) -> Self {
        let reason = crate::error_chain(&error);
        if error.is_transient() { Self::Unavailable(reason) } else { Self::Failed(reason) }
    }
}
