//! The steps that move publishing from the CDC connector back to the relay. Normally the connector
//! drains first. With `recover`, it is stopped at once and the events that it missed are resent.
//!
//! Invariant: the connector is stopped before the relay's epoch starts. Its events are either all
//! confirmed in their topics by then, or the missing ones are queued for the relay before appends
//! resume, so that they are sent first.

use super::{
    CATCH_UP, PRODUCTION, StepResult, Switch, TO_CDC, TO_POLLING, acl, first_sentinel, require,
    unknown, wait_for, waiting_for,
};
use crate::debezium::cdc::{Backfill, CdcError};
use crate::debezium::cutover::{Context, Outcome, Procedure, Step, StepError};
use domain_core::authority::Authority;
use domain_core::identity::ActReference;
use serde_json::{Value, json};

/// Attempts to delete a stopped connector, which together take about a minute.
const DELETE_ATTEMPTS: u32 = 100;

/// The relay's Kafka principal.
const RELAY: acl::Principal<'static> = None;

/// Makes the relay the publisher again.
pub struct ToPolling(pub Switch);

#[async_trait::async_trait]
impl Procedure for ToPolling {
    fn kind(&self) -> &'static str {
        TO_POLLING
    }

    fn parameters(&self) -> Value {
        json!(self.0.options)
    }

    fn supersedes(&self, kind: &str) -> bool {
        kind == TO_CDC
    }

    fn steps(&self) -> Vec<Step> {
        let slow = |name, description: &str| Step::new(name, description).timeout(CATCH_UP);
        let recover = self.0.options.recover;
        let switch =
            Step::new("switch", "start the relay's epoch with a sentinel").point_of_no_return();
        let retire = slow("retire", "remove the connector, its slot and its publication");

        let mut steps = vec![Step::new("check", "check the preconditions")];
        // A recovery removes the connector before its backfill. Otherwise that comes last.
        let mut final_step = None;
        if recover {
            steps.extend([
                Step::new("fence-connector", "stop the connector, or verify that it is gone"),
                slow("compare", "find out which events reached their topics"),
                self.0.freeze_step(),
                switch,
                retire,
                slow("backfill", "queue the events that are missing from their topics"),
            ]);
        } else {
            steps.extend([
                slow("catch-up", "send a sentinel through the connector"),
                self.0.freeze_step(),
                Step::new(
                    "drain",
                    "append a last sentinel, and wait until every event is confirmed",
                ),
                Step::new("stop-connector", "stop the connector"),
                switch,
            ]);
            final_step = Some(retire);
        }

        let confirm = Step::new("confirm", "find the relay's sentinel in its topic");
        let unfreeze = Step::new("unfreeze", "accept appends again");
        // Moving the Write ACLs can be slow, so appends resume before it.
        match self.0.options.connector_principal.as_deref() {
            None => steps.extend([confirm, unfreeze]),
            connector => {
                steps.push(unfreeze);
                steps.extend(acl::steps(connector, RELAY));
                steps.push(confirm.timeout(CATCH_UP));
            }
        }

        steps.extend(final_step);
        steps
    }

    async fn check(&self) -> Result<(), StepError> {
        let switch = &self.0;
        switch.check(Authority::Cdc).await?;

        let status = switch.cdc.verify(PRODUCTION).await?;
        // Only a connector that a cutover has activated has an epoch.
        let status = status.filter(|status| status.connector.epoch.is_some());

        let unmanaged = "the CDC epoch was not started by `countersign cutover`; leave it with `countersign outbox epoch`, \
                         as in runbooks/cut-over.md";
        let status = status.ok_or_else(|| StepError::Failed(unmanaged.to_owned()))?;
        let can_drain = status.gap().is_none() && status.is_streaming();
        if !can_drain && !switch.options.recover {
            let text = "the connector is not streaming or is in DATA_GAP_SUSPECTED, so it cannot drain. Repair it \
                        (`countersign cdc verify`), or add --recover to leave it and resend the events that it missed";
            // A restarting task or an outage of Kafka Connect ends by itself.
            let is_lasting =
                status.gap().is_some() || status.is_stopped() || status.failure().is_some();
            return Err(if is_lasting {
                StepError::Failed(text.to_owned())
            } else {
                StepError::Unavailable(text.to_owned())
            });
        }

        // With the connector's principal, the cutover moves the Write ACLs. Without it, the relay
        // must have them already.
        if switch.options.connector_principal.is_some() {
            return switch.check_exclusive(RELAY).await;
        }

        let unwritable = switch.unwritable(RELAY).await?;
        require(
            unwritable.is_empty(),
            format!(
                "the relay may not write to {}; add --connector-principal, so that the cutover waits for the ACL changes",
                unwritable.join(", ")
            ),
        )
    }

    async fn run(&self, step: &str, cx: &Context<'_>) -> StepResult {
        let switch = &self.0;
        let connector = switch.options.connector_principal.as_deref();

        match step {
            "check" => self.check().await.map(|()| Outcome::Done),
            "catch-up" => {
                let sentinel = switch.append_sentinel(cx, step).await?;
                switch.await_connector(cx, &sentinel).await
            }
            "fence-connector" => self.stop_for_recovery(cx).await,
            "compare" => {
                let missing = switch.cdc.confirm(PRODUCTION).await?.missing;
                cx.set("missing", &missing).await.map(|()| Outcome::Done)
            }
            "freeze" => self.freeze(cx).await,
            "drain" => self.drain(cx).await,
            "stop-connector" => switch.stop_connector().await,
            "switch" => switch.switch(cx, Authority::PollingV2).await,
            "backfill" => self.backfill(cx).await,
            "revoke-write" => switch.await_revoked(connector).await,
            "grant-write" => switch.await_granted(connector, RELAY).await,
            "confirm" => switch.await_relay(&first_sentinel(cx)).await,
            "unfreeze" => switch.unfreeze(cx).await,
            "retire" => self.retire(cx).await,
            _ => Err(unknown(step)),
        }
    }

    async fn undo(&self, step: &str, cx: &Context<'_>) -> StepResult {
        match step {
            "freeze" => self.0.unfreeze(cx).await,
            "stop-connector" => self.restart().await,
            "fence-connector" if cx.get("wasStreaming")? == Some(true) => self.restart().await,
            _ => Ok(Outcome::Done),
        }
    }
}

impl ToPolling {
    /// Freezes appends once the connector is streaming, or for a recovery stopped.
    /// That may have changed between runs.
    async fn freeze(&self, cx: &Context<'_>) -> StepResult {
        let ready = if self.0.options.recover {
            self.stop_for_recovery(cx).await?
        } else {
            self.0.start_connector().await?
        };
        match ready {
            Outcome::Done => self.0.freeze(cx).await,
            waiting => Ok(waiting),
        }
    }

    async fn drain(&self, cx: &Context<'_>) -> StepResult {
        let sentinel = self.0.append_sentinel(cx, "drain").await?;
        match self.0.await_connector(cx, &sentinel).await? {
            // One sentinel says nothing about other partitions.
            Outcome::Done => Ok(match self.0.intact_connector().await?.unconfirmed {
                0 => Outcome::Done,
                count => waiting_for(&format!("{count} events to reach their topics")),
            }),
            waiting => Ok(waiting),
        }
    }

    /// Stops the connector. If Connect is unreachable, an unused slot shows that the connector
    /// reads nothing.
    async fn stop_for_recovery(&self, cx: &Context<'_>) -> StepResult {
        let Some(status) = self.0.cdc.verify(PRODUCTION).await? else {
            return Ok(Outcome::Done);
        };

        // An abort restarts the connector only if it was running.
        if status.is_streaming() {
            cx.set("wasStreaming", &true).await?;
        }

        let in_use = status.connector.slot.is_some_and(|slot| slot.active);
        // `task` is Kafka Connect's answer, which is an error if it is unreachable.
        match status.task {
            _ if status.is_stopped() => Ok(Outcome::Done),
            Ok(_) => self.0.stop_connector().await,
            Err(_) => Ok(wait_for(
                !in_use,
                "the slot to be released: Kafka Connect is unreachable, so stop its workers",
            )),
        }
    }

    /// Starts the connector again, unless it has a data gap: Debezium would silently replace a lost
    /// slot.
    async fn restart(&self) -> StepResult {
        let status = self.0.cdc.verify(PRODUCTION).await?;
        if status.is_some_and(|status| status.gap().is_none()) {
            self.0.cdc.start(PRODUCTION).await?;
        }
        Ok(Outcome::Done)
    }

    /// Removes the connector. Its slot retains WAL, so that is dropped even if Kafka Connect stays
    /// unreachable.
    async fn retire(&self, cx: &Context<'_>) -> StepResult {
        let error = match self.0.cdc.retire(PRODUCTION).await {
            Err(CdcError::Connect(error)) => error,
            result => return Ok(result.map(|()| Outcome::Done)?),
        };

        // `Unavailable` makes the runner call this step again. A recovery does not wait for that.
        let attempts = cx.get("deleteAttempts")?.unwrap_or(0) + 1;
        if !self.0.options.recover && attempts < DELETE_ATTEMPTS {
            cx.set("deleteAttempts", &attempts).await?;
            return Err(StepError::Unavailable(error.to_string()));
        }

        self.0.cdc.abandon(PRODUCTION).await?;
        let cleanup_note =
            format!("the slot is dropped, but you must delete the connector yourself: {error}");
        cx.set("cleanup", &cleanup_note).await?;
        cx.progress(cleanup_note).await.map(|()| Outcome::Done)
    }

    /// Queues the events that the connector missed.
    /// Resending an event past its contract's time limit needs an approval, which the cutover has.
    async fn backfill(&self, cx: &Context<'_>) -> StepResult {
        let mut action = cx.action().clone();
        let approval = || ActReference::parse(format!("cutover-{}", cx.id())).ok();
        action.approval = action.approval.or_else(approval);

        let Backfill { resent, lost, .. } = match self.0.cdc.backfill(&action).await {
            // A retired connector is listed only until its gap is resolved.
            Err(CdcError::NoConnector(_)) => return Ok(Outcome::Done),
            result => result?,
        };
        cx.set("backfill", &json!({ "resent": resent, "lost": lost })).await?;

        let mut text = format!("queued {resent} missing events");
        if lost > 0 {
            text += &format!("; {lost} others had been deleted from the outbox");
        }
        cx.progress(text).await.map(|()| Outcome::Done)
    }
}
