//! The console page that lists and filters the events that are scheduled to enter the outbox later.

use crate::console::action::{missing_or_limited, quoted};
use crate::console::context::{Context, Params, segment};
use crate::console::page::{ErrorPage, at_least, badge, command, page};
use crate::console::table::{aggregate_link, filter, pagination, table, text_filter, time};
use application_core::operator::actions::ActionKind;
use application_core::operator::ports::scheduled::SchedulePage;
use axum::response::Response;
use library_operator_api::scheduled::{ScheduledLine, ScheduledList};
use maud::{Markup, html};

pub(crate) const URL: &str = "/console/scheduled";

/// Each filter's name in the API, and its CLI flag.
const FILTER: [(&str, &str); 4] = [
    ("event", "--event"),
    ("scheduleKey", "--schedule-key"),
    ("aggregate", "--aggregate"),
    ("contract", "--contract"),
];

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let list: ScheduledList = context.get(&format!("/scheduled?{}", params.query())).await?;
    let fields = html! {
        (text_filter(&params, "event", "Event ID")) (text_filter(&params, "scheduleKey", "Schedule key"))
        (text_filter(&params, "aggregate", "Aggregate ID")) (text_filter(&params, "contract", "Contract"))
    };

    let head = html! { th { "Aggregate" } th { "State" } th { "Due (UTC)" } th { "Event and schedule key" } th { "Contract" } th { "Action" } };
    let needed = ActionKind::CancelScheduled.descriptor().permissions;
    let may_cancel = missing_or_limited(&context.who, needed).is_none();
    let flags = FILTER.map(|(name, flag)| {
        params.get(name).map(|text| format!(" {flag} {}", quoted(text))).unwrap_or_default()
    });

    let body = html! {
        (filter(URL, &params, &FILTER.map(|(name, _)| name), &fields))
        @if list.events.is_empty() { p.empty { "No scheduled event was found." } }
        @else {
            @if params.get("cursor").is_none() { p { "Total: " (at_least(list.count, SchedulePage::COUNTED)) } }
            (table("Scheduled events", &head, &html! { @for event in &list.events { (row(event, may_cancel)) } }))
        }
        (pagination(&params, list.events.len(), "events", list.next_cursor.as_deref()))
        (command(&format!("countersign scheduled list{}", flags.concat())))
    };
    Ok(page(&context, "Scheduled events", &body))
}

fn row(event: &ScheduledLine, may_cancel: bool) -> Markup {
    let details = format!("{URL}/{}", segment(&event.event_id));
    html! {
        tr {
            td.name { (aggregate_link(&event.aggregate)) @if let Some(tenant) = &event.tenant { " of " (tenant) } }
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
