//! The console page that lists and filters the events that are scheduled to enter the outbox later.

use crate::console::action::missing_or_limited;
use crate::console::context::{Context, Params, segment};
use crate::console::page::{ErrorPage, at_least, badge, command, page};
use crate::console::table::{Filter, label_filter_errors};
use crate::console::table::{aggregate_link, filter, pagination, table, time};
use application_core::operator::actions::ActionKind;
use application_core::operator::ports::scheduled::SchedulePage;
use application_core::shell;
use axum::response::Response;
use library_operator_api::scheduled::{ScheduledLine, ScheduledList};
use maud::{Html, html};

pub(crate) const URL: &str = "/console/scheduled";

/// Each filter's name in the API, and its CLI flag.
const FILTER: [(&str, &str); 4] = [
    ("event", "--event"),
    ("scheduleKey", "--schedule-key"),
    ("aggregate", "--aggregate"),
    ("contract", "--contract"),
];

const FIELDS: &[Filter] = &[
    Filter::Text { name: "event", label: "Event ID" },
    Filter::Text { name: "scheduleKey", label: "Schedule key" },
    Filter::Text { name: "aggregate", label: "Aggregate ID" },
    Filter::Text { name: "contract", label: "Contract" },
];

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let found = context.get::<ScheduledList>(&format!("/scheduled?{}", params.query())).await;
    let found = found.map_err(|error| label_filter_errors(error, FIELDS));
    let flags = FILTER.map(|(name, flag)| {
        params.get(name).map(|text| format!(" {}", shell::option(flag, text))).unwrap_or_default()
    });

    let body = html! {
        (filter(URL, &params, FIELDS))
        @match &found {
            Err(refused) => (refused.markup()),
            Ok(list) => {
                @if list.events.is_empty() {
                    p.empty { "No scheduled event was found." }
                } @else {
                    @if params.get("cursor").is_none() { p { "Total: " (at_least(list.count, SchedulePage::COUNTED)) } }
                    (rows(&context, &list.events))
                }
                (pagination(&params, list.events.len(), "events", list.next_cursor.as_deref()))
            }
        }
        (command(&format!("countersign scheduled list{}", flags.concat())))
    };
    Ok(page(&context, "Scheduled events", &body))
}

/// The table of some scheduled events.
pub(crate) fn rows(context: &Context, events: &[ScheduledLine]) -> Html {
    let head = html! { th { "Aggregate" } th { "State" } th { "Due (UTC)" } th { "Event and schedule key" } th { "Contract" } th { "Action" } };
    let needed = ActionKind::CancelScheduled.descriptor().permissions;
    let may_cancel = missing_or_limited(&context.who, needed).is_none();
    table("Scheduled events", &head, &html! { @for event in events { (row(event, may_cancel)) } })
}

fn row(event: &ScheduledLine, may_cancel: bool) -> Html {
    let details = format!("{URL}/{}", segment(&event.event_id));
    html! {
        tr {
            td.name { (aggregate_link(&event.aggregate, event.tenant.as_deref())) }
            td { (badge(&event.state)) }
            td data-prefix="due" { (time(&event.due_at)) }
            td.event {
                p { a.id href=(details) title=(event.event_id) { (event.event_id) } }
                @if let Some(key) = &event.schedule_key { p title=(key) { span.kind { "key " } (key) } }
            }
            td.line.wrap { (event.contract) @if let Some(failure) = &event.failure { br; (failure) } }
            td { @if may_cancel { a href={ (details) "/cancel" } { "Cancel" } } }
        }
    }
}
