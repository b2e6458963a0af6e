//! The steps that move publishing from the relay to the CDC connector. With a
//! `connector_principal`, the steps also wait for the Write ACLs to move to the connector.
//!
//! Invariant: the connector's publication matches only events of the epoch that this cutover
//! starts. The slot and the connector can therefore be ready before the freeze without publishing
//! anything.

use super::{
    BLOCKED, CATCH_UP, PRODUCTION, StepResult, Switch, TO_CDC, acl, first_sentinel, require,
    unknown, waiting_for,
};
use crate::debezium::cutover::{Context, Outcome, Procedure, Step, StepError};
use domain_core::authority::Authority;
use serde_json::{Value, json};

/// The relay's Kafka principal.
const RELAY: acl::Principal<'static> = None;

/// Makes the managed connector the publisher.
pub struct ToCdc(pub Switch);

#[async_trait::async_trait]
impl Procedure for ToCdc {
    fn kind(&self) -> &'static str {
        TO_CDC
    }

    fn parameters(&self) -> Value {
        json!(self.0.options)
    }

    fn steps(&self) -> Vec<Step> {
        let slow = |name, description: &str| Step::new(name, description).timeout(CATCH_UP);
        let connector = self.0.options.connector_principal.as_deref();
        let mut steps = vec![
            Step::new("check", "check the preconditions and publish the sentinel contract"),
            slow("prepare", "create the publication and the replication slot"),
            slow("start-connector", "start the connector, which has nothing to publish yet"),
        ];
        if connector.is_some() {
            steps.push(Step::new("hold-connector", "stop the connector until it may write"));
        }

        steps.extend([
            slow("catch-up", "send a sentinel through the relay, and wait for its backlog"),
            self.0.freeze_step(),
            Step::new("drain", "wait until the relay has delivered every event"),
            Step::new("switch", "start the CDC epoch with a sentinel").point_of_no_return(),
        ]);

        let confirm = Step::new("confirm", "find the connector's sentinel in its topic");
        let unfreeze = Step::new("unfreeze", "accept appends again");
        // An ACL change can be slow, so appends resume before it.
        if connector.is_some() {
            steps.push(unfreeze);
            steps.extend(acl::steps(RELAY, connector));
            steps.push(slow("resume-connector", "start the connector again"));
            steps.push(confirm.timeout(CATCH_UP));
        } else {
            steps.extend([confirm, unfreeze]);
        }

        steps.push(slow(
            "reconcile",
            "check that Connect's offset and the slot are past the sentinel",
        ));
        steps
    }

    async fn check(&self) -> Result<(), StepError> {
        let switch = &self.0;
        require(!switch.options.recover, "recovery applies only to a cutover to polling")?;
        switch.check(Authority::PollingV2).await?;
        let blockers = switch.cdc.blockers(PRODUCTION).await?;
        require(blockers.is_empty(), format!("CDC cannot be activated: {}", blockers.join("; ")))?;
        match switch.options.connector_principal.as_deref() {
            None => Ok(()),
            connector => switch.check_exclusive(connector).await,
        }
    }

    async fn run(&self, step: &str, cx: &Context<'_>) -> StepResult {
        let switch = &self.0;
        let connector = switch.options.connector_principal.as_deref();

        match step {
            "check" => {
                self.check().await?;
                switch.store.publish_sentinel_contract().await?;
                Ok(Outcome::Done)
            }
            "prepare" => {
                let prepared = switch.cdc.prepare(PRODUCTION).await?;
                let start = prepared.start_lsn.map(|lsn| lsn.to_string());
                let record = json!({ "name": prepared.name, "startLsn": start });
                cx.set("connector", &record).await?;
                Ok(Outcome::Done)
            }
            "start-connector" | "resume-connector" => switch.start_connector().await,
            "hold-connector" => switch.stop_connector().await,
            "catch-up" => self.catch_up(cx).await,
            "freeze" => switch.freeze(cx).await,
            "drain" => self.drain().await,
            "switch" => switch.switch(cx, Authority::Cdc).await,
            "revoke-write" => switch.await_revoked(RELAY).await,
            "grant-write" => switch.await_granted(RELAY, connector).await,
            "confirm" => self.confirm(cx).await,
            "unfreeze" => switch.unfreeze(cx).await,
            "reconcile" => switch.await_connector(cx, &first_sentinel(cx)).await,
            _ => Err(unknown(step)),
        }
    }

    async fn undo(&self, step: &str, cx: &Context<'_>) -> StepResult {
        match step {
            "prepare" => self.0.cdc.retire(PRODUCTION).await?,
            "freeze" => return self.0.unfreeze(cx).await,
            _ => {}
        }
        Ok(Outcome::Done)
    }
}

impl ToCdc {
    async fn catch_up(&self, cx: &Context<'_>) -> StepResult {
        let id = self.0.append_sentinel(cx, "catch-up").await?;
        if self.0.sentinel(&id).await?.earlier_pending {
            return Ok(waiting_for("the relay to deliver its backlog"));
        }
        self.0.await_relay(&id).await
    }

    async fn drain(&self) -> StepResult {
        let facts = self.0.store.outbox_facts().await?;
        require(!facts.blocked, BLOCKED)?;
        if facts.pending {
            return Ok(waiting_for("the relay to drain"));
        }

        // Check the connector again while an abort is still possible: a resumed run may come long
        // after its start.
        let status = self.0.intact_connector().await?;
        let is_stopped_for_acls = self.0.options.connector_principal.is_some();
        Ok(if is_stopped_for_acls || status.is_streaming() {
            Outcome::Done
        } else {
            super::waiting("the connector to stream", &status)
        })
    }

    async fn confirm(&self, cx: &Context<'_>) -> StepResult {
        let id = first_sentinel(cx);
        let found = self.0.await_record(&id, &self.0.sentinel(&id).await?).await?;
        if found != Outcome::Done {
            // Fails if the connector may have skipped events, since waiting would then not help.
            self.0.intact_connector().await?;
        }
        Ok(found)
    }
}
