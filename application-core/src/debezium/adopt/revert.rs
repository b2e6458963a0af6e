//! The steps that return an outbox table to its Debezium connector, and remove the trigger that fed
//! it to the relay. A table with that trigger is *adopted*, and a row that cannot become an event
//! is *quarantined*. A plan's `source` is its connector's slot and publication.
//!
//! A step is called again until its outcome is `Done`. `NeedsPlatform` asks the operator for a
//! change, and `locked` makes a step wait while another transaction keeps the table locked. The
//! steps from a `blocking` one to the point of no return share its time limit, and are undone
//! after a failure. `cx.set` stores a value for later steps.
//!
//! Invariant: the connector starts at the WAL position where the trigger was removed, and only
//! after the relay has delivered every earlier row.

use super::connector::{offset_at, step_error};
use super::settings::has_reference;
use super::takeover::SlotUse;
use super::takeover::{OPERATOR_WAIT, locked};
use super::{Handover, Ports, Settings, Slot, Source, Table, Undelivered, translate};
use crate::debezium::adopt::Replication;
use crate::debezium::cutover::{Context, Outcome, Procedure, Step, StepError};
use crate::debezium::ports::connect::{
    ConnectorAction, ConnectorConfig, KafkaConnect, SourceOffset,
};
use serde_json::{Map, Value, json};

const FAILED_EVENTS: &str = "the table's destinations have failed events; list them with `countersign events list`, and requeue or skip them";

/// The setting name for `has_reference` where it does not matter. That function needs the name only
/// to tell a topic replacement's `${group}` from a placeholder.
const ANY_SETTING: &str = "";

/// Returns a table to its connector, or only removes the trigger if it had none.
pub struct Revert {
    /// Access to the trigger, the replication slot, the queued rows and Kafka Connect.
    pub ports: Ports,
    /// The table's plan, and the deadline for its lock.
    pub handover: Handover,
}

impl Revert {
    /// The procedure's kind.
    pub const KIND: &str = "revert-adoption";

    /// Checks that the connector can take over the table as it is now, and adds the problems that
    /// the caller found.
    async fn check_connector(&self, mut problems: Vec<String>) -> Result<(), StepError> {
        let name = &self.handover.plan.table;
        if self.handover.plan.source.is_some() {
            let replication: &dyn Replication = &*self.ports.slots;
            if self.ports.status(name).await?.is_some_and(|status| !status.trigger_enabled) {
                problems.push(format!(
                    "the trigger on {name} is missing or disabled, and the connector would not publish the rows that it \
                     missed; run `countersign adopt apply` first"
                ));
            }

            let config = self.ports.config(&self.handover).await?;
            let has_settings = !config.0.is_empty();
            match (replication.describe(name).await?, self.ports.connector(&self.handover)) {
                (None, _) => problems.push(format!(
                    "no table is named {name} now; rename it back, or pass --without-connector"
                )),
                (Some(table), Some((connect, connector))) if has_settings => {
                    // Fails now if the offset could not be set later.
                    self.source_partition(connect, connector).await?;
                    problems.extend(missing_columns(&table, name, config));
                }
                _ => {}
            }
        }
        self.ports.check(&self.handover, SlotUse::NotRead, problems).await
    }

    /// The key of the connector's offset.
    /// If a config provider supplies the topic prefix, only the old offset shows it.
    async fn source_partition(
        &self,
        connect: &dyn KafkaConnect,
        name: &str,
    ) -> Result<Map<String, Value>, StepError> {
        let config = self.ports.config(&self.handover).await?;
        let server = config.get("topic.prefix").or(config.get("database.server.name"));
        let is_placeholder = server.is_some_and(|server| has_reference("topic.prefix", server));
        if !is_placeholder {
            return Ok(Map::from_iter([("server".to_owned(), json!(server))]));
        }

        match &connect.offsets(name).await.map_err(step_error)?[..] {
            [only] => Ok(only.partition.clone()),
            _ => Err(StepError::Failed(format!(
                "the offset of connector {name} cannot be set while a config provider supplies topic.prefix; set its value on the connector"
            ))),
        }
    }

    /// Checks the connector again, because this step cannot be undone, and removes the trigger.
    async fn remove_trigger(&self, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let plan = &self.handover.plan;
        if let Some(Source { slot, .. }) = &plan.source {
            let missing = self.ports.slots.slot(slot).await? == Slot::Missing;
            let problem =
                missing.then(|| format!("replication slot {slot} was dropped; revert again"));
            self.check_connector(problem.into_iter().collect()).await?;
        }
        Ok(locked(self.ports.capture.retire(&plan.table, cx.ticket()).await?, &plan.table))
    }

    async fn position_connector(
        &self,
        source: &Source,
        cx: &Context<'_>,
    ) -> Result<Outcome, StepError> {
        let trigger_removal_lsn =
            self.ports.slots.advance_slot(&source.slot, &self.handover.plan.table).await?;
        let offset = offset_at(trigger_removal_lsn);
        cx.set("offset", &offset).await?;
        if let Some((connect, name)) = self.ports.connector(&self.handover) {
            let partition = self.source_partition(connect, name).await?;
            let offset = SourceOffset { partition, offset };
            connect.set_offset(name, &offset).await.map_err(step_error)?;
        }
        Ok(Outcome::Done)
    }

    /// Resumes the connector through Kafka Connect. If the plan has no address for it, asks the
    /// operator to, and waits until the slot is in use.
    async fn start_connector(
        &self,
        source: &Source,
        cx: &Context<'_>,
    ) -> Result<Outcome, StepError> {
        let is_streaming = self.ports.slots.slot(&source.slot).await? == Slot::InUse;
        let Some((connect, name)) = self.ports.connector(&self.handover) else {
            let offset = cx.get::<Value>("offset")?.unwrap_or_default();
            let instruction =
                format!("set the connector's source offset to {offset}, then start it");
            return Ok(if is_streaming {
                Outcome::Done
            } else {
                Outcome::NeedsPlatform(instruction)
            });
        };

        let status = connect.status(name).await.map_err(step_error)?;
        if let Some(failure) = status.as_ref().and_then(|status| status.failure()) {
            return Err(StepError::Failed(format!(
                "connector {name} failed with {failure}; its slot keeps the new rows, so fix and restart it"
            )));
        }
        if is_streaming && status.as_ref().is_some_and(|status| status.is_running()) {
            return Ok(Outcome::Done);
        }

        if status.is_none_or(|status| status.is_stopped()) {
            connect.apply(name, ConnectorAction::Resume).await.map_err(step_error)?;
        }
        Ok(Outcome::Waiting(format!("connector {name} is starting")))
    }
}

/// One problem for each column that the connector's settings name and the table lacks.
fn missing_columns(table: &Table, name: &str, config: ConnectorConfig) -> Vec<String> {
    let mut mapping = translate(table, Settings::new(config)).mapping;
    let mut problems = Vec::new();
    for field in mapping.fields_mut() {
        let column = &field.column;
        // Only the Connect worker can resolve a name such as `${env:COLUMN}`.
        let is_placeholder = has_reference(ANY_SETTING, column);
        if !is_placeholder && table.columns.iter().all(|candidate| candidate.name != *column) {
            problems.push(format!(
                "the connector reads column {column}, which {name} does not have; update its settings"
            ));
        }
    }
    problems
}

#[async_trait::async_trait]
impl Procedure for Revert {
    fn kind(&self) -> &'static str {
        Self::KIND
    }

    fn parameters(&self) -> Value {
        json!(self.handover)
    }

    fn steps(&self) -> Vec<Step> {
        let Handover { plan, deadline, .. } = &self.handover;
        let remove =
            Step::new("remove-trigger", format!("lock {} and remove the trigger", plan.table));
        let remove = remove.point_of_no_return();
        let drain = Step::new("drain", "wait until the relay has delivered the earlier rows")
            .timeout(OPERATOR_WAIT);
        let forget = Step::new("finish", "delete the adoption");
        let Some(Source { slot, .. }) = &plan.source else {
            return vec![remove.blocking(*deadline), drain, forget];
        };

        vec![
            Step::new("create-slot", format!("create slot {slot}")).blocking(*deadline),
            remove,
            drain,
            Step::new(
                "position-connector",
                "move the slot and the connector's offset to the trigger's removal",
            ),
            Step::new("start-connector", "start the connector").timeout(OPERATOR_WAIT),
            forget,
        ]
    }

    async fn check(&self) -> Result<(), StepError> {
        let table = &self.handover.plan.table;
        let problem = match self.ports.status(table).await? {
            None => Some(format!("table {table} is not adopted")),
            Some(status) if status.quarantined > 0 => Some(format!(
                "table {table} has quarantined rows, which the connector would never publish; resolve them first"
            )),
            // The table may have been dropped, which the other checks would reject.
            Some(status) if !status.trigger_enabled && self.handover.plan.source.is_none() => {
                return Ok(());
            }
            // Failed events or a missing relay would block the drain step, and no new row is
            // published until it ends.
            Some(_) if self.ports.capture.undelivered(table).await?.failed => {
                Some(FAILED_EVENTS.to_owned())
            }
            Some(_) if !self.ports.capture.relay_is_running().await? => Some(
                "no relay is running to deliver the earlier rows; start `countersign serve`"
                    .to_owned(),
            ),
            Some(_) => None,
        };
        self.check_connector(problem.into_iter().collect()).await
    }

    async fn run(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let Ports { capture, slots, .. } = &self.ports;
        let plan = &self.handover.plan;

        match (step, &plan.source) {
            ("create-slot", Some(source)) => {
                let stopped = self.ports.stop_connector(&self.handover, source).await?;
                if stopped == Outcome::Done && slots.slot(&source.slot).await? == Slot::Missing {
                    let needs_failover =
                        self.ports.lacks_failover(&self.handover, &source.slot).await?;
                    if needs_failover {
                        slots.create_failover_slot(&source.slot).await?;
                    } else {
                        slots.create_slot(&source.slot).await?;
                    }
                }
                Ok(stopped)
            }
            ("remove-trigger", _) => self.remove_trigger(cx).await,
            ("drain", _) => Ok(match capture.undelivered(&plan.table).await? {
                Undelivered { failed: true, .. } => Outcome::Waiting(FAILED_EVENTS.to_owned()),
                Undelivered { pending: true, .. } => Outcome::Waiting(
                    "earlier rows are not delivered yet; if this lasts, \
                     run `countersign outbox status` and `countersign adopt status`"
                        .to_owned(),
                ),
                _ => Outcome::Done,
            }),
            ("position-connector", Some(source)) => self.position_connector(source, cx).await,
            ("start-connector", Some(source)) => self.start_connector(source, cx).await,
            ("finish", _) => Ok(capture.forget(&plan.table).await.map(|()| Outcome::Done)?),
            _ => Err(StepError::Failed(format!("unknown step {step}"))),
        }
    }

    async fn undo(&self, step: &str, _: &Context<'_>) -> Result<Outcome, StepError> {
        if let ("create-slot", Some(source)) = (step, &self.handover.plan.source) {
            self.ports.slots.drop_slot(&source.slot).await?;
        }
        Ok(Outcome::Done)
    }
}
