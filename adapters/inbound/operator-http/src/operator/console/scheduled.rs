//! The Scheduled page.

use crate::console::context::{Context, Params, url};
use crate::console::page::{ErrorPage, at_least, badge, command, page};
use crate::console::table::{aggregate_link, filter, pagination, table, text_filter, time};
use application_core::operator::ports::scheduled::SchedulePage;
use axum::response::Response;
use library_operator_api::scheduled::{ScheduledLine, ScheduledList};
use maud::{Markup, html};

pub(crate) const URL: &str = "/console/scheduled";

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let list: ScheduledList = context
        .get(&format!("/scheduled?{}", params.query()))
        .await?;
    let fields = html! {
        (text_filter(&params, "event", "Event ID")) (text_filter(&params, "aggregate", "Aggregate ID")) (text_filter(&params, "contract", "Contract"))
    };
    let head = html! { th { "Aggregate" } th { "State" } th { "Due (UTC)" } th { "Event" } th { "Contract" } th { "Action" } };
    let body = html! {
        (filter(URL, &params, &["event", "aggregate", "contract"], &fields))
        @if list.events.is_empty() { p.empty { "No scheduled event was found." } }
        @else {
            @if params.get("cursor").is_none() { p { "Total: " (at_least(list.count, SchedulePage::COUNTED)) } }
            (table("Scheduled events", &head, &html! { @for event in &list.events { (row(event)) } }))
        }
        (pagination(&params, list.events.len(), "events", list.next_cursor.as_deref()))
        (command("countersign scheduled list"))
    };
    Ok(page(&context, "Scheduled events", &body))
}

fn row(event: &ScheduledLine) -> Markup {
    html! {
        tr {
            td.name { (aggregate_link(&event.aggregate)) @if let Some(tenant) = &event.tenant { " of " (tenant) } }
            td { (badge(&event.state)) }
            td data-prefix="due" { (time(&event.due_at)) }
            td.line.wrap { code { (event.event_id) } }
            td.line.wrap { (event.contract) @if let Some(failure) = &event.failure { br; (failure) } }
            td { a href=(url("/console/actions/cancel_scheduled", &[("eventId", &event.event_id)])) { "Cancel" } }
        }
    }
}
