//! The steps by which the relay takes an outbox table over from Debezium: stop the connector,
//! install a trigger for new rows, and read the rows in between from the connector's replication
//! slot.
//!
//! Either direction of this change is a *handover*, and a table that has the trigger is *adopted*.
//! A plan's `source` is its connector's slot and publication. The runner calls each step until it
//! returns `Done`; `NeedsPlatform` asks the operator to act.
//!
//! Invariant: until the point of no return a copy of the slot holds every row, so undoing the steps
//! and resuming the connector loses and repeats nothing.

use super::connector::step_error;
use super::coverage::Reader;
use super::settings::has_reference;
use super::{
    AdoptionQueue, Capture, Connector, Lock, Plan, Published, RELEASE_BATCH, Slot, Slots, Source,
    State, Status,
};
use crate::debezium::cutover::{Context, Outcome, Procedure, Step, StepError};
use crate::debezium::ports::connect::{ConnectorAction, ConnectorConfig, KafkaConnect, RunState};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::Duration;

/// How long a step waits for the operator to stop or start a connector.
pub(super) const OPERATOR_WAIT: Duration = Duration::from_secs(15 * 60);
/// Debezium drops its slot through a new connection, shortly after it has stopped reading it.
const SLOT_DROP_WAIT: Duration = Duration::from_secs(3);
/// Batches of released rows between two lines of progress.
const REPORT_EVERY: u64 = 100;

/// The ports of a handover in either direction.
#[derive(Clone)]
pub struct Ports {
    /// Installs and removes the trigger that captures the table's inserts.
    pub capture: Arc<dyn Capture>,
    /// Inspects, copies and drops the connector's replication slot.
    pub slots: Arc<dyn Slots>,
    /// Holds the rows captured during the handover, and *releases* them by appending them as
    /// events.
    pub queue: Arc<dyn AdoptionQueue>,
    /// The cluster of the plan's connector, if it has an address.
    pub connect: Option<Arc<dyn KafkaConnect>>,
}

/// The stored parameters of a handover in either direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// The table, its connector, and how its rows map to records.
    pub plan: Plan,
    /// The source offset of a connector that the operator stopped.
    pub offset: Option<Map<String, Value>>,
    /// How long the handover may wait for the connector and the table lock.
    /// A resumed run may use another deadline.
    #[serde(skip, default = "Handover::default_deadline")]
    pub deadline: Duration,
}

/// Takes a table over.
pub struct Takeover {
    /// The ports.
    pub ports: Ports,
    /// The parameters.
    pub handover: Handover,
}

/// Whether the remaining steps read the connector's replication slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotUse {
    Read,
    NotRead,
}

impl Handover {
    fn default_deadline() -> Duration {
        Duration::from_secs(60)
    }

    /// The connector's address, if the plan has one.
    pub fn connector(&self) -> Option<&Connector> {
        self.plan.source.as_ref()?.connector.as_ref()
    }
}

impl Ports {
    pub(super) fn connector<'a>(
        &'a self,
        handover: &'a Handover,
    ) -> Option<(&'a dyn KafkaConnect, &'a str)> {
        Some((self.connect.as_deref()?, &handover.connector()?.name))
    }

    pub(super) async fn status(&self, table: &str) -> Result<Option<Status>, StepError> {
        let statuses = self.queue.statuses().await?;
        Ok(statuses.into_iter().find(|status| status.table == table))
    }

    /// The connector's current settings; empty without its address.
    pub(super) async fn config(&self, handover: &Handover) -> Result<ConnectorConfig, StepError> {
        let Some((connect, name)) = self.connector(handover) else {
            return Ok(ConnectorConfig::default());
        };
        Ok(connect.config(name).await.map_err(step_error)?.unwrap_or_default())
    }

    /// Whether the slot should be synchronized to standbys, and is missing or is not.
    pub(super) async fn lacks_failover(
        &self,
        handover: &Handover,
        slot: &str,
    ) -> Result<bool, StepError> {
        let config = self.config(handover).await?;
        let configured = config
            .get("slot.failover")
            .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        Ok(self.slots.lacks_failover(&handover.plan.table, slot, configured).await?)
    }

    /// Checks what both directions need, and adds the problems that the caller found.
    pub(super) async fn check(
        &self,
        handover: &Handover,
        slot: SlotUse,
        mut problems: Vec<String>,
    ) -> Result<(), StepError> {
        let reads_slot = slot == SlotUse::Read;
        problems.extend(self.capture.obstacles(&handover.plan, reads_slot).await?);
        if handover.plan.source.is_some() && !self.slots.check_privilege().await? {
            let text = "the database user needs the REPLICATION attribute, to read and change the connector's slot";
            problems.push(text.to_owned());
        }
        if let Some((connect, name)) = self.connector(handover)
            && connect.status(name).await.map_err(step_error)?.is_none()
        {
            problems.push(format!("Kafka Connect has no connector named {name}"));
        }

        if let Some(source) = &handover.plan.source {
            let table = handover.plan.table.as_str();
            let config = &self.config(handover).await?;
            let reader = Reader { replication: &*self.slots, table, source, config };
            problems.extend(reader.gaps().await?.into_iter().map(|gap| gap.text));

            for (key, planned) in
                [("slot.name", &source.slot), ("publication.name", &source.publication)]
            {
                if config
                    .get(key)
                    .is_some_and(|value| value.trim() != planned && !has_reference(key, value))
                {
                    problems.push(format!(
                        "the connector's {key} is not {planned}, as the plan says; make them agree"
                    ));
                }
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(StepError::Failed(problems.join("\n"))) }
    }

    /// Stops the connector. Its task commits its final offset before it closes the slot.
    pub(super) async fn stop_connector(
        &self,
        handover: &Handover,
        source: &Source,
    ) -> Result<Outcome, StepError> {
        let connector = self.connector(handover);
        if let Some((connect, name)) = connector {
            let status = connect.status(name).await.map_err(step_error)?;
            if status.as_ref().is_none_or(|status| status.connector != RunState::Stopped) {
                connect.apply(name, ConnectorAction::Stop).await.map_err(step_error)?;
            }
            if !status.is_some_and(|status| status.is_stopped()) {
                return Ok(Outcome::Waiting(format!("connector {name} is stopping")));
            }
        }

        let slot = &source.slot;
        Ok(match (self.slots.slot(slot).await?, connector) {
            (Slot::InUse, Some(_)) => {
                Outcome::Waiting(format!("replication slot {slot} is still in use"))
            }
            (Slot::InUse, None) => Outcome::NeedsPlatform(format!(
                "stop the connector that reads replication slot {slot}, and keep it stopped"
            )),
            _ => Outcome::Done,
        })
    }
}

/// The outcome of a step that needs the table's lock: it is repeated while the table is busy.
pub(super) fn locked(lock: Lock, table: &str) -> Outcome {
    match lock {
        Lock::Acquired => Outcome::Done,
        Lock::Busy => Outcome::Waiting(format!(
            "an open transaction holds a lock on {table}; find it in pg_locks. Inserts continue between attempts"
        )),
    }
}

impl Takeover {
    /// The procedure's kind.
    pub const KIND: &str = "adopt-table";

    async fn await_relay(&self) -> Result<Outcome, StepError> {
        Ok(if self.ports.capture.relay_is_running().await? {
            Outcome::Done
        } else {
            Outcome::Waiting("no relay is running; start `countersign serve`".to_owned())
        })
    }

    /// Resumes the connector on its slot, which is restored from the copy if the connector has
    /// dropped it.
    async fn resume_connector(
        &self,
        source: &Source,
        cx: &Context<'_>,
    ) -> Result<Outcome, StepError> {
        let slots = &self.ports.slots;
        let connector = self.ports.connector(&self.handover);

        let copy = slots.copy_name(&source.slot).await?;
        if slots.slot(&copy).await? != Slot::Missing {
            let mention_copy = |reason: String| {
                format!(
                    "{reason}. Replication slot {copy} is kept and retains WAL; drop it after a forced abort"
                )
            };

            match self.await_slot_drop(source, cx).await {
                Ok(Outcome::Done) => {}
                Ok(Outcome::Waiting(reason) | Outcome::NeedsPlatform(reason))
                | Err(StepError::Unavailable(reason)) => {
                    return Ok(Outcome::Waiting(mention_copy(reason)));
                }
                Err(StepError::Failed(reason)) => {
                    return Err(StepError::Failed(mention_copy(reason)));
                }
            }

            slots.copy_slot(&copy, &source.slot).await?;
            // PostgreSQL does not copy `failover`, and sets it only over the replication
            // protocol. A failure to report that must not keep the connector stopped.
            if matches!(self.ports.lacks_failover(&self.handover, &source.slot).await, Ok(true)) {
                let warning = format!(
                    "slot {0} lacks the failover option, so a standby does not get it. While no connector reads it, run \
                         `ALTER_REPLICATION_SLOT {0} (FAILOVER true)` in psql with replication=database",
                    source.slot
                );
                drop(cx.progress(warning).await);
            }
            slots.drop_slot(&copy).await?;
        }

        if let Some((connect, name)) = connector {
            connect.apply(name, ConnectorAction::Resume).await.map_err(step_error)?;
        }
        Ok(Outcome::Done)
    }

    /// Lets a stopping connector drop its slot now, while the copy can still replace it.
    async fn await_slot_drop(
        &self,
        source: &Source,
        cx: &Context<'_>,
    ) -> Result<Outcome, StepError> {
        if self.handover.connector().is_some() {
            let config = self.ports.config(&self.handover).await?;
            if config.get("slot.drop.on.stop").is_none_or(|value| value == "false") {
                return Ok(Outcome::Done);
            }
            let stopped = self.ports.stop_connector(&self.handover, source).await?;
            if stopped != Outcome::Done {
                return Ok(stopped);
            }
        }

        if self.ports.slots.slot(&source.slot).await? == Slot::Idle {
            cx.pause(SLOT_DROP_WAIT).await;
        }
        Ok(Outcome::Done)
    }

    /// Drops the slot and its copy, unless the trigger has missed rows that only the slot has.
    async fn drop_slots(&self, source: &Source, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let Ports { capture, slots, .. } = &self.ports;
        let plan = &self.handover.plan;
        let status = self.ports.status(&plan.table).await?;
        if status.is_some_and(|status| !status.trigger_enabled) {
            return match capture.update(plan, cx.action()).await? {
                Lock::Busy => Ok(locked(Lock::Busy, &plan.table)),
                Lock::Acquired => Err(StepError::Failed(format!(
                    "the trigger on {} was missing or disabled and has been restored. Publish the rows that it missed \
                     (runbook ADOPTION_TRIGGER), then apply again to drop the slot, which still has them",
                    plan.table
                ))),
            };
        }

        slots.drop_slot(&slots.copy_name(&source.slot).await?).await?;

        let stopped = self.ports.stop_connector(&self.handover, source).await?;
        if stopped == Outcome::Done {
            slots.drop_slot(&source.slot).await?;
        }
        Ok(stopped)
    }

    /// How far the connector has published, from Kafka Connect or else from the operator's offset.
    async fn published(&self) -> Result<Published, StepError> {
        let offset = match self.ports.connector(&self.handover) {
            Some((connect, name)) => {
                let mut offsets = connect.offsets(name).await.map_err(step_error)?;
                if offsets.len() > 1 {
                    return Err(StepError::Failed(format!(
                        "connector {name} has offsets for several values of topic.prefix; delete the old ones"
                    )));
                }
                offsets.pop().map(|stored| stored.offset)
            }
            None => self.handover.offset.clone(),
        };
        Published::from_offset(&offset.unwrap_or_default()).map_err(StepError::Failed)
    }
}

impl Ports {
    /// Appends the queued rows as events, until a batch is not full.
    pub(super) async fn release(&self, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let mut total = 0_u64;
        for batch in 1_u64.. {
            let released = self.queue.release().await?.unwrap_or(0);
            total += u64::from(released);
            if released < RELEASE_BATCH {
                break;
            }
            if batch % REPORT_EVERY == 0 {
                cx.progress(format!("released {total} queued rows")).await?;
            }
        }
        Ok(Outcome::Done)
    }
}

#[async_trait::async_trait]
impl Procedure for Takeover {
    fn kind(&self) -> &'static str {
        Self::KIND
    }

    fn parameters(&self) -> Value {
        json!(self.handover)
    }

    fn steps(&self) -> Vec<Step> {
        let Handover { plan, deadline, .. } = &self.handover;
        let relay = Step::new("await-relay", "check that a relay is running");
        let install =
            Step::new("install-trigger", format!("lock {} and install the trigger", plan.table));
        let Some(Source { slot, connector, .. }) = &plan.source else {
            return vec![relay, install.blocking(*deadline).point_of_no_return()];
        };

        let stop = Step::new("stop-connector", "stop the connector");
        // A failure undoes everything from the blocking step on, which resumes the connector if
        // that is possible.
        let (stop, install) = match connector {
            Some(_) => (stop.blocking(*deadline), install),
            None => (stop.timeout(OPERATOR_WAIT), install.blocking(*deadline)),
        };

        vec![
            relay,
            stop,
            install,
            Step::new("catch-up", format!("read the unpublished rows from slot {slot}"))
                .point_of_no_return(),
            Step::new("drop-slot", format!("drop slot {slot}, so that it retains no WAL")),
            Step::new("release-rows", "append the rows that were queued during the handover"),
        ]
    }

    async fn check(&self) -> Result<(), StepError> {
        let plan = &self.handover.plan;
        let mut problems = Vec::new();
        let status = self.ports.status(&plan.table).await?;
        if status.is_some_and(|status| status.state == State::Active) {
            problems.push(format!("table {} is already adopted", plan.table));
        }

        if self.handover.offset.is_some() && self.handover.connector().is_some() {
            problems.push(
                "the offset is read from Kafka Connect for this plan; omit --offset".to_owned(),
            );
        } else if self.handover.offset.is_some() {
            let published = self.published().await?;
            let end = self.ports.slots.wal_end().await?;
            if published.lsn.max(published.commit_lsn) > Some(end) {
                problems.push(format!(
                    "--offset is beyond the end of the WAL, {end}, so it belongs to another server or predates a restore; \
                     correct it, or omit it to publish everything in the slot"
                ));
            }
        }
        let slot = if plan.source.is_some() { SlotUse::Read } else { SlotUse::NotRead };
        self.ports.check(&self.handover, slot, problems).await
    }

    async fn run(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let Ports { capture, slots, .. } = &self.ports;
        let plan = &self.handover.plan;

        match (step, &plan.source) {
            ("await-relay", _) => self.await_relay().await,
            ("stop-connector", Some(source)) => {
                let copy = slots.copy_name(&source.slot).await?;
                slots.copy_slot(&source.slot, &copy).await?;
                self.ports.stop_connector(&self.handover, source).await
            }
            ("install-trigger", _) => {
                Ok(locked(capture.install(plan, cx.ticket()).await?, &plan.table))
            }
            ("catch-up", _) => {
                // This step cannot be undone, and much time may have passed since the first check.
                self.ports.check(&self.handover, SlotUse::NotRead, Vec::new()).await?;
                if let waiting @ Outcome::Waiting(_) = self.await_relay().await? {
                    return Ok(waiting);
                }
                let rows =
                    capture.activate(&plan.table, self.published().await?, cx.ticket()).await?;
                cx.set("unpublishedRows", &rows).await?;
                cx.progress(format!("queued {rows} rows that the connector had not published"))
                    .await?;
                Ok(Outcome::Done)
            }
            ("drop-slot", Some(source)) => self.drop_slots(source, cx).await,
            ("release-rows", _) => self.ports.release(cx).await,
            _ => Err(StepError::Failed(format!("unknown step {step}"))),
        }
    }

    async fn undo(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let table = &self.handover.plan.table;
        match (step, &self.handover.plan.source) {
            ("install-trigger", _) => Ok(locked(self.ports.capture.uninstall(table).await?, table)),
            ("stop-connector", Some(source)) => self.resume_connector(source, cx).await,
            _ => Ok(Outcome::Done),
        }
    }
}
