//! The part of an event's page that shows its state at the broker and at each subscription.

use crate::console::action::Action;
use crate::console::banner;
use crate::console::page::timestamp;
use crate::console::table::table;
use crate::history::console::search::{consumer, outcome};
use crate::inbox::console::record_actions::{RecordState, remedies};
use crate::inbox::console::retries::next_attempt;
use application_core::operator::Principal;
use domain_core::consumption::Consumption;
use domain_core::delivery::State;
use library_operator_api::history::SubscriptionDelivery;
use library_operator_api::view::EventDetails;
use maud::{Markup, html};

/// The singular and plural wording of each state. The states that need an operator come first.
const PREDICATES: [(Consumption, &str, &str); 7] = [
    (Consumption::Held, "holds it", "hold it"),
    (Consumption::DeadLettered, "dead-lettered it", "dead-lettered it"),
    (Consumption::Retrying, "is retrying it", "are retrying it"),
    (Consumption::Blocked, "has it behind an earlier record", "have it behind an earlier record"),
    (Consumption::Skipped, "skipped it", "skipped it"),
    (Consumption::NotRecorded, "has recorded no outcome", "have recorded no outcome"),
    (Consumption::Applied, "applied it", "applied it"),
];

/// Where a published event is, in a sentence for the broker and for each outcome.
/// Nothing for an event in another state.
pub(crate) fn summary(event: &EventDetails) -> Markup {
    html! { @if event.state == State::DeliveryRecorded.as_str() {
        @let broker = if event.in_log { "The log in PostgreSQL" } else { banner::broker() };
        " " (broker) " has this event."
        @for (state, singular, plural) in PREDICATES {
            @let own = event.subscriptions.iter().filter(|one| one.state == state.as_str() && !one.is_unsubscribed());
            @let names = Vec::from_iter(own.map(SubscriptionDelivery::name));
            @if !names.is_empty() {
                " " span.consumption data-outcome=(state.as_str()) {
                    strong { (names.join(", ")) } " " @if names.len() == 1 { (singular) } @else { (plural) } "."
                }
            }
        }
    } }
}

/// The event's state at each consumer; nothing if there are none. The timeline has their attempts.
pub(crate) fn section(event: &EventDetails) -> Markup {
    let head = html! { th { "Subscription" } th { "State" } th { "Details" } };
    let deliveries = &event.subscriptions;
    let rows = html! { @for one in deliveries { (row(one)) } };
    html! { @if !deliveries.is_empty() { (table("Subscriptions", &head, &rows)) } }
}

fn row(one: &SubscriptionDelivery) -> Markup {
    html! { tr {
        td.name { (consumer(one)) }
        td { (outcome(one)) }
        td.line.wrap {
            @match one.state.as_str() {
                "BLOCKED" => "Waiting behind an earlier record of its aggregate. ",
                _ if one.is_unsubscribed() => "The subscription does not accept this contract, so it ignores the event. ",
                                    _ if one.is_unpublished() => "An operator skipped or replaced the event, so it is not going to arrive. ",
                    "NOT_RECORDED" => "Not consumed yet, filtered out, or no longer remembered by the inbox. ",
                _ => {}
            }
            @if let Some(reason) = one.reason.as_ref().filter(|_| one.state != Consumption::NotRecorded.as_str()) { p { (reason) } }
            @if let Some(at) = &one.retry_at {
                // Only the timeline counts the attempts.
                // `attempts` omits those during an outage, so it can be lower.
                "Next attempt due " (next_attempt(at, timestamp))
            } @else if let Some(at) = &one.at { (timestamp(at)) }
        }
    } }
}

/// The actions on the event's record at a subscription that holds or retries it, each with the URL
/// of its form.
pub(crate) fn actions(who: &Principal, one: &SubscriptionDelivery) -> Vec<(String, Action)> {
    let (record, state) = match (&one.record, Consumption::from_name(&one.state)) {
        (Some(record), Some(Consumption::Held)) => (record, RecordState::Held),
        (Some(record), Some(Consumption::Retrying)) => (record, RecordState::Retrying),
        _ => return Vec::new(),
    };
    remedies(who, record, state, one.details.as_ref())
}
