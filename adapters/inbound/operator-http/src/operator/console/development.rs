//! The part of an event's page that only `countersign dev` shows: the payload, and the receivers'
//! responses or errors, also after a later attempt has succeeded.
//!
//! Invariant: both are shown as text, and reading them writes no audit entry.

use crate::api::problem::ApiError;
use crate::console::page::ErrorPage;
use crate::console::words;
use crate::console::words::indented;
use crate::console::{banner, reads};
use application_core::inbox::ports::Consumer;
use application_core::operator::ports::development::DevelopmentView;
use application_core::store::StoreError;
use domain_core::envelope::Envelope;
use domain_core::identity::EventId;
use library_operator_api::attempts::FailedAttempts;
use library_operator_api::history::SubscriptionDelivery;
use library_operator_api::view::EventDetails;
use maud::{Html, html};

/// The sections, or nothing in any other console.
pub(super) async fn sections(event: &EventDetails) -> Result<Html, ErrorPage> {
    let Some(view) = banner::development() else {
        return Ok(html! {});
    };

    let sections = async {
        let payload = payload(view.as_ref(), &event.event_id).await?;
        let responses = responses(view.as_ref(), event).await?;
        Ok(html! { div data-live { (payload) (responses) } })
    };
    sections.await.map_err(|error: StoreError| ErrorPage(ApiError::from(error).problem))
}

async fn payload(view: &dyn DevelopmentView, id: &str) -> Result<Html, StoreError> {
    let stored = match EventId::parse(id) {
        Ok(id) => view.envelope(&id).await?,
        Err(_) => None,
    };
    let Some(stored) = stored else {
        return Ok(html! {});
    };

    // A corrupt envelope is shown whole, because its payload cannot be located.
    let text = String::from_utf8_lossy(&stored);
    let payload = Envelope::read(&text).map_or(&*text, |envelope| envelope.payload);
    Ok(html! { h2 { "Payload" } pre { (indented(payload)) } })
}

async fn responses(view: &dyn DevelopmentView, event: &EventDetails) -> Result<Html, StoreError> {
    let mut failing = Vec::new();
    for delivery in &event.subscriptions {
        let failed = failed_attempts(view, &event.event_id, delivery).await?;
        if failed.attempts.iter().any(|attempt| attempt.excerpt.is_some()) {
            failing.push((words::consumer(&delivery.name()), failed));
        }
    }

    Ok(html! { @for (name, failed) in &failing {
        h2 { (reads::heading(failed)) " of " (name) }
        (reads::attempts(failed))
    } })
}

/// An event's past attempts at a subscription, followed by those of its stored record.
async fn failed_attempts(
    view: &dyn DevelopmentView,
    event_id: &str,
    delivery: &SubscriptionDelivery,
) -> Result<FailedAttempts, StoreError> {
    let mut attempts = Vec::new();
    if let (Ok(event), Ok(id)) = (EventId::parse(event_id), delivery.consumer.parse()) {
        let consumer = Consumer { id, effect_generation: delivery.effect_generation };
        attempts.extend(view.past_attempts(&event, &consumer).await?);
    }

    if let Some(record) = delivery.record.as_ref().and_then(|record| record.parse().ok()) {
        attempts.extend(view.failed_attempts(&record).await?);
    }
    Ok(FailedAttempts::from_stored(&attempts))
}
