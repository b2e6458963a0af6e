//! The steps by which an adopted table goes back to its connector.
//!
//! Invariant: the connector starts at the WAL position where the trigger was removed, and only after the relay has
//! delivered every earlier row.

use super::connector::{offset_at, step_error};
use super::takeover::{OPERATOR_WAIT, locked};
use super::{Handover, Ports, Slot, Source, Undelivered};
use crate::debezium::cutover::{Context, Outcome, Procedure, Step, StepError};
use crate::debezium::ports::connect::{ConnectorAction, SourceOffset};
use serde_json::{Map, Value, json};

const FAILED_EVENTS: &str = "the table's destinations have failed events; list them with `countersign events list`, and requeue or skip them";

/// Returns a table to its connector, or only removes the trigger if it had none.
pub struct Revert {
    /// The ports.
    pub ports: Ports,
    /// The parameters.
    pub handover: Handover,
}

impl Revert {
    /// The procedure's kind.
    pub const KIND: &str = "revert-adoption";

    async fn position_connector(
        &self,
        source: &Source,
        cx: &Context<'_>,
    ) -> Result<Outcome, StepError> {
        let barrier = self
            .ports
            .slots
            .advance_slot(&source.slot, &self.handover.plan.table)
            .await?;
        let offset = offset_at(barrier);
        cx.set("offset", &offset).await?;
        if let Some((connect, name)) = self.ports.connector(&self.handover) {
            let config = connect
                .config(name)
                .await
                .map_err(step_error)?
                .unwrap_or_default();
            let server = config
                .get("topic.prefix")
                .or(config.get("database.server.name"));
            let partition = Map::from_iter([("server".to_owned(), json!(server))]);
            let offset = SourceOffset { partition, offset };
            connect
                .set_offset(name, &offset)
                .await
                .map_err(step_error)?;
        }
        Ok(Outcome::Done)
    }

    async fn start_connector(
        &self,
        source: &Source,
        cx: &Context<'_>,
    ) -> Result<Outcome, StepError> {
        let streams = self.ports.slots.slot(&source.slot).await? == Slot::InUse;
        let Some((connect, name)) = self.ports.connector(&self.handover) else {
            let offset = cx.get::<Value>("offset")?.unwrap_or_default();
            let instruction =
                format!("set the connector's source offset to {offset}, then start it");
            return Ok(if streams {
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
        if streams && status.as_ref().is_some_and(|status| status.is_running()) {
            return Ok(Outcome::Done);
        }
        if status.is_none_or(|status| status.is_stopped()) {
            connect
                .apply(name, ConnectorAction::Resume)
                .await
                .map_err(step_error)?;
        }
        Ok(Outcome::Waiting(format!("connector {name} is starting")))
    }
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
        let remove = Step::new(
            "remove-trigger",
            format!("lock {} and remove the trigger", plan.table),
        );
        let remove = remove.point_of_no_return();
        let drain = Step::new(
            "drain",
            "wait until the relay has delivered the earlier rows",
        )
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
            // Either would stop the publishing of the whole table once its trigger is gone.
            Some(_) if self.ports.capture.undelivered(table).await?.failed => {
                Some(FAILED_EVENTS.to_owned())
            }
            Some(_) if !self.ports.capture.relay_is_running().await? => Some(
                "no relay is running to deliver the earlier rows; start `countersign serve`"
                    .to_owned(),
            ),
            Some(_) => None,
        };
        self.ports
            .check(&self.handover, false, problem.into_iter().collect())
            .await
    }

    async fn run(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError> {
        let (Ports { capture, slots, .. }, plan) = (&self.ports, &self.handover.plan);
        match (step, &plan.source) {
            ("create-slot", Some(source)) => {
                let stopped = self.ports.stop_connector(&self.handover, source).await?;
                if stopped == Outcome::Done && slots.slot(&source.slot).await? == Slot::Missing {
                    slots.create_slot(&source.slot).await?;
                }
                Ok(stopped)
            }
            ("remove-trigger", _) => Ok(locked(capture.retire(&plan.table, cx.ticket()).await?, &plan.table)),
            ("drain", _) => Ok(match capture.undelivered(&plan.table).await? {
                Undelivered { failed: true, .. } => Outcome::Waiting(FAILED_EVENTS.to_owned()),
                Undelivered { pending: true, .. } => Outcome::Waiting(
                    "earlier rows are not delivered yet; if this lasts, run `countersign outbox status` and \
                     `countersign adopt status`"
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
