//! `demo --failure`: the broker rejects one event, and an operator requeues it.

use anyhow::Context as _;
use application_core::operator::Principal;
use application_core::operator::ports::OperatorView as _;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{Batch, BatchOutcome, PublishResult, RelayBroker, TopicCheck};
use domain_core::delivery::{Disposition, State};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::EventId;
use domain_core::lane::Lane;
use futures_util::future::{BoxFuture, ready};
use inbound_operator_http::{Caller, api::BASE};
use outbound_persistence_sqlite::SqliteStore;
use portfolio::Business;
use serde_json::json;
use std::sync::Arc;

/// The first of the built-in samples, so it is also the first of its batch.
const REJECTED: &str = "portfolio-0001";

/// Describes the outbox after a relay through [`Rejecting`], and requeues the failed event.
/// Returns the lines to print.
pub(super) async fn requeue(
    business: &Business,
    store: &Arc<SqliteStore>,
) -> anyhow::Result<Vec<String>> {
    let mut states = Vec::new();
    for id in business.committed().await? {
        states.extend(store.event_details(&id.parse()?).await?.map(|event| event.delivery.state));
    }
    let count = |state| states.iter().filter(|other| **other == state).count();

    let id = EventId::parse(REJECTED)?;
    let failed = store.event_details(&id).await?.context("the first sample is missing")?;
    let status = failed.delivery;

    // Requeue the event through the operator API, in this process. The generation and the row
    // version make the request fail if the event has changed since it was read.
    let operators = inbound_operator_http::Api::of_outbox(store);
    let api = Caller::Here(inbound_operator_http::local(
        operators,
        Principal::owner("demo-operator".parse()?),
    ));

    let requeue = json!({
        "disposition": Disposition::Requeue.as_str(), "deliveryGeneration": status.generation, "rowVersion": status.row_version,
        "reasonCode": "BROKER_FIXED", "reason": "The broker accepts the record now", "reference": "INC-1",
    });
    let idempotency_key = "demo-requeue";
    api.act(&format!("{BASE}/outbox/{id}/dispositions"), idempotency_key, &requeue).await?;

    let audited =
        store.history(&id).await?.decisions.pop().context("the requeue was not audited")?;
    let number = audited.number;
    let entry = audited.entry;

    Ok(vec![
        format!("The broker rejects event {id}:"),
        format!("{:>6} failed ({})", count(status.state), status.state),
        format!("{:>6} parked behind it, because they have the same aggregate", failed.blocks),
        format!(
            "{:>6} delivered, because they have other aggregates",
            count(State::DeliveryRecorded)
        ),
        "An operator fixes the broker and requeues the event:".to_owned(),
        format!(
            "       audit entry {number}: {} {} by {}",
            entry.act, entry.subject, entry.operator
        ),
        "Delivery resumes:".to_owned(),
    ])
}

/// A broker that rejects one event.
pub(super) struct Rejecting(pub(super) Arc<dyn RelayBroker>);

#[async_trait::async_trait]
impl RelayBroker for Rejecting {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        if batch.events.first().is_none_or(|event| event.event_id != REJECTED) {
            return self.0.publish(batch);
        }
        let reason = "the demo rejected this record to show a failure";
        let failure = Failure::new(Certainty::NotAccepted, FailureClass::RecordRefused, reason);
        Box::pin(ready(PublishResult::nothing(BatchOutcome::Refused(failure))))
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.0.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.0.ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.0.check_topic(lane).await
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}
