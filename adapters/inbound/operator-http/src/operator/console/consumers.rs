//! The part of an event's page that shows its state at the broker and at each subscription.

use crate::console::action::LinkedAction;
use crate::console::banner;
use crate::console::page::timestamp;
use crate::console::table::table;
use crate::console::words;
use crate::history::console::search::{consumer, outcome};
use crate::inbox::console::record_actions::{RecordState, record_buttons};
use crate::inbox::console::replay_actions::dead_letter_replay;
use crate::inbox::console::retries::next_attempt;
use application_core::operator::Principal;
use domain_core::consumption::Consumption;
use domain_core::delivery::State;
use library_operator_api::history::SubscriptionDelivery;
use library_operator_api::view::EventDetails;
use maud::{Html, html};

/// How a sentence continues after the names of the subscriptions that have an event in one state.
struct Predicate {
    state: Consumption,
    singular: &'static str,
    plural: &'static str,
}

/// The states that need an operator come first.
const PREDICATES: [Predicate; 7] = [
    Predicate { state: Consumption::Held, singular: "holds it", plural: "hold it" },
    Predicate {
        state: Consumption::DeadLettered,
        singular: "dead-lettered it",
        plural: "dead-lettered it",
    },
    Predicate {
        state: Consumption::Retrying,
        singular: "is retrying it",
        plural: "are retrying it",
    },
    Predicate {
        state: Consumption::Blocked,
        singular: "has it behind an earlier record",
        plural: "have it behind an earlier record",
    },
    Predicate { state: Consumption::Skipped, singular: "skipped it", plural: "skipped it" },
    Predicate {
        state: Consumption::NotRecorded,
        singular: "has recorded no outcome",
        plural: "have recorded no outcome",
    },
    Predicate { state: Consumption::Applied, singular: "applied it", plural: "applied it" },
];

/// Where a published event is, in a sentence for the broker and for each outcome.
/// Nothing for an event in another state.
pub(crate) fn summary(event: &EventDetails) -> Html {
    html! { @if event.state == State::DeliveryRecorded.as_str() {
        @let broker = if event.in_log { "The log in PostgreSQL" } else { banner::broker() };
        " " (broker) " has this event."
        @for Predicate { state, singular, plural } in PREDICATES {
            @let in_state = event.subscriptions.iter().filter(|delivery| delivery.state == state.as_str() && !delivery.is_unsubscribed());
            @let names = Vec::from_iter(in_state.map(|delivery| words::consumer(&delivery.name())));
            @if !names.is_empty() {
                " " span.consumption data-outcome=(state.as_str()) {
                    strong { (names.join(", ")) } " " @if names.len() == 1 { (singular) } @else { (plural) } "."
                }
            }
        }
    } }
}

/// The event's state at each consumer; nothing if there are none. The timeline has their attempts.
pub(crate) fn section(event: &EventDetails) -> Html {
    let head = html! { th { "Subscription" } th { "State" } th { "Details" } };
    let deliveries = &event.subscriptions;
    let rows = html! { @for delivery in deliveries { (row(delivery)) } };
    html! { @if !deliveries.is_empty() { (table("Subscriptions", &head, &rows)) } }
}

fn row(delivery: &SubscriptionDelivery) -> Html {
    html! { tr {
        td.name { (consumer(delivery)) }
        td { (outcome(delivery)) }
        td.line.wrap {
            @match delivery.state.as_str() {
                "BLOCKED" => "Waiting behind an earlier record of its aggregate. ",
                _ if delivery.is_unsubscribed() => "The subscription does not accept this contract, so it ignores the event. ",
                _ if delivery.is_unpublished() => "An operator skipped or replaced the event, so it is not going to arrive. ",
                _ if delivery.awaits_publication() => "The broker has not acknowledged the event so far. ",
                "NOT_RECORDED" => "Not consumed yet, filtered out, or no longer remembered by the inbox. ",
                _ => {}
            }
            @if let Some(letter) = delivery.current_dead_letter() { p { "Dead-lettered " (letter.cause_and_topic()) } }
            @else if let Some(reason) = delivery.reason.as_ref().filter(|_| delivery.state != Consumption::NotRecorded.as_str()) { p { (reason) } }
            @if let Some(at) = &delivery.retry_at {
                // Only the timeline counts the attempts.
                // `attempts` omits those during an outage, so it can be lower.
                "Next attempt due " (next_attempt(at, timestamp))
            } @else if let Some(at) = &delivery.at { (timestamp(at)) }
        }
    } }
}

/// The actions on the event at a subscription that holds, retries or has dead-lettered it, each
/// with the URL of its form.
pub(crate) fn actions(
    principal: &Principal,
    event_id: &str,
    delivery: &SubscriptionDelivery,
) -> Vec<LinkedAction> {
    if let Some(letter) = delivery.current_dead_letter() {
        return vec![dead_letter_replay(principal, &delivery.consumer, letter, Some(event_id))];
    }

    let (record, state) = match (&delivery.record, Consumption::from_name(&delivery.state)) {
        (Some(record), Some(Consumption::Held)) => (record, RecordState::Held),
        (Some(record), Some(Consumption::Retrying)) => (record, RecordState::Retrying),
        _ => return Vec::new(),
    };
    record_buttons(principal, record, state, delivery.details.as_ref())
}
