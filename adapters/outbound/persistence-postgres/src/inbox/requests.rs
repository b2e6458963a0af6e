//! Offers events to workers as rows of `inbox_request`, and collects their outcomes.
//! `R__05_inbox_workers.sql` has the functions and their terms.

use super::handle::PostgresInbox;
use super::webhook::{self, Item, Screening, Step};
use crate::columns::from_row;
use crate::errors::Fault;
use crate::literal::{json, text};
use crate::store::Tx;
use application_core::inbox::ports::{
    ApplyError, EndedRequest, Offer, OpenRequest, Received, RequestEnd, RequestStore, WorkerRequest,
};
use application_core::store::StoreError;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The token that `offer_requests` returns for an event that has no worker.
const NO_WORKER: &str = "00000000-0000-0000-0000-000000000000";

type Request = (Arc<Received>, WorkerRequest);

/// A row of the SQL function `collect_requests`.
struct Collected {
    request: String,
    outcome: String,
    detail: Option<String>,
    postponed_seconds: Option<f64>,
    is_final: Option<bool>,
    handler_seconds: Option<f64>,
}
from_row!(Collected: request, outcome, detail, postponed_seconds, is_final, handler_seconds);

#[async_trait::async_trait]
impl RequestStore for PostgresInbox {
    async fn offer(&self, requests: &[Request]) -> Result<Vec<Offer>, StoreError> {
        self.store.run(|tx| screen_and_offer(tx, self, requests)).await
    }

    /// The arguments are literals, so that it takes one round trip.
    async fn collect(
        &self,
        requests: &[(Arc<Received>, OpenRequest)],
    ) -> Result<Vec<Option<EndedRequest>>, StoreError> {
        // The tokens are UUIDs from the database, so they need no escaping.
        let tokens = Vec::from_iter(requests.iter().map(|(_, request)| request.token.as_str()));
        let events = requests.iter().map(|(event, _)| {
            serde_json::json!({ "tenant": event.tenant_scope(), "id": event.event_id.as_str() })
        });
        let collect = format!(
            "SELECT request::text, outcome, detail, postponed_seconds, is_final, handler_seconds \
             FROM countersign.collect_requests({}, {}, '{{{}}}', {})",
            text(self.consumer.id.as_str()),
            self.consumer.effect_generation,
            tokens.join(","),
            json(&events.collect()),
        );

        let rows: Vec<Collected> = self.store.look_up(&collect).await?.all()?;
        let mut ended: HashMap<_, _> =
            rows.into_iter().map(|row| (row.request.clone(), row)).collect();
        let ends = requests.iter().map(|(event, request)| {
            ended.remove(&request.token).map(|row| EndedRequest {
                handler_time: duration(row.handler_seconds),
                end: row.into_end(event, request),
            })
        });
        Ok(ends.collect())
    }

    async fn is_claimed(&self, request: &OpenRequest) -> Result<bool, StoreError> {
        let query = format!("SELECT countersign.is_request_claimed('{}')", request.token);
        Ok(self.store.look_up(&query).await?.scalar()?)
    }
}

impl Collected {
    fn into_end(self, event: &Received, request: &OpenRequest) -> RequestEnd {
        let detail = self.detail.unwrap_or_default();
        match self.outcome.as_str() {
            "REJECTED" if self.is_final == Some(true) => RequestEnd::Rejected(detail),
            "FAILED" if let Some(delay) = duration(self.postponed_seconds) => {
                RequestEnd::Postponed(delay)
            }
            "REJECTED" => RequestEnd::Failed { is_permanent: true, error: detail },
            "FAILED" => RequestEnd::Failed { is_permanent: false, error: detail },
            "TIMED_OUT" if detail == "LAPSED" => RequestEnd::Lapsed,
            "TIMED_OUT" => RequestEnd::TimedOut,
            "NO_WORKER" => RequestEnd::NoWorker,
            // The inbox row is that of this event, and no stored record is left to delete.
            _ if !request.is_stored && detail == hashes(event) => RequestEnd::Applied,
            _ => RequestEnd::Gone,
        }
    }
}

/// `None` also for a negative time, as after the database's clock was set back.
fn duration(seconds: Option<f64>) -> Option<Duration> {
    Duration::try_from_secs_f64(seconds?).ok()
}

/// The hashes of an event's content, and of its key and type, as `collect_requests` returns them.
/// They tell it from another event with the same id.
fn hashes(event: &Received) -> String {
    let key_and_type = event.record.twin_hash().unwrap_or_default();
    hex::encode([&event.envelope_sha256, key_and_type].concat())
}

async fn screen_and_offer(
    mut tx: Tx,
    inbox: &PostgresInbox,
    requests: &[Request],
) -> Result<Vec<Offer>, Fault> {
    let item = |(event, _): &Request| Item {
        event: Arc::clone(event),
        step: Step::Screen,
        epoch: inbox.epoch(),
    };
    let items = Vec::from_iter(requests.iter().map(item));
    let screenings = webhook::screen_and_record(&mut tx, inbox, &Vec::from_iter(&items)).await?;

    let deliverable = requests.iter().zip(&screenings).filter_map(|(request, screening)| {
        matches!(screening, Screening::Deliverable { .. }).then_some(request)
    });
    let deliverable = Vec::from_iter(deliverable);
    let mut tokens = insert(&mut tx, inbox, &deliverable).await?.into_iter();

    // An offer that a crash loses is merely made again, so it need not wait for the disk. An
    // outcome lets the subscription's position advance, so what it has stored must be durable.
    if deliverable.len() == requests.len() {
        tx.commit_after("SET LOCAL synchronous_commit = off").await?;
    } else {
        tx.commit().await?;
    }

    let offers = screenings.into_iter().map(|screening| match screening {
        Screening::Deliverable { is_stored } => match tokens.next().flatten() {
            Some(token) if token == NO_WORKER => Offer::NoWorker,
            Some(token) => Offer::Open(OpenRequest { token, is_stored }),
            None => Offer::Again,
        },
        Screening::Answered(answer) => Offer::Ended(Ok(answer)),
        Screening::Full => Offer::Ended(Err(ApplyError::Full)),
        Screening::Rejected(failure) => Offer::Ended(Err(ApplyError::Failed(failure))),
        Screening::Outdated => Offer::Ended(Err(webhook::outdated().into())),
    });
    Ok(offers.collect())
}

/// Returns each event's token, or `None` if the event must be screened again.
async fn insert(
    tx: &mut Tx,
    inbox: &PostgresInbox,
    requests: &[&Request],
) -> Result<Vec<Option<String>>, Fault> {
    if requests.is_empty() {
        return Ok(Vec::new());
    }

    let events = || requests.iter().map(|(event, _)| event);
    let offer = "SELECT unnest(countersign.offer_requests($1, $2, $3, $4 * interval '1 second', \
                 $5, $6, $7, $8, $9, $10, $11, needs_worker => true))::text";
    let offer = inbox
        .query(offer)
        .bind(inbox.epoch())
        .bind(inbox.handler_timeout.as_secs_f64())
        .bind(Vec::from_iter(events().map(|event| event.tenant_scope())))
        .bind(Vec::from_iter(events().map(|event| event.event_id.as_str())))
        .bind(Vec::from_iter(events().map(|event| event.contract_id.as_str())))
        .bind(Vec::from_iter(events().map(|event| &event.envelope_sha256[..])))
        .bind(Vec::from_iter(events().map(|event| event.record.twin_hash())))
        .bind(Vec::from_iter(requests.iter().map(|(_, request)| request.headers.as_str())))
        .bind(Vec::from_iter(requests.iter().map(|(_, request)| request.body.as_slice())));
    let tokens: Vec<(Option<String>,)> = tx.all(offer).await?;
    Ok(tokens.into_iter().map(|(token,)| token).collect())
}
