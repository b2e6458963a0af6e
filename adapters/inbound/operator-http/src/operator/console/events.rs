//! The console page that lists events that need an operator, or that an operator has resolved.

use super::remedy::keep_events;
use crate::console::action::{
    FILTER, actions_on_matching_events, actions_on_selected_events, is_futile, options,
};
use crate::console::context::{Context, Params};
use crate::console::page::{ErrorPage, at_least, badge, command, count, page};
use crate::console::runbooks;
use crate::console::table;
use crate::console::table::{Filter, label_filter_errors};
use crate::console::table::{
    aggregate_link, checkbox, event_link, pagination, select_header, table, time, toolbar,
};
use axum::response::Response;
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use library_operator_api::view::{EventLine, Events, LISTED, OutboxStatus};
use maud::{Html, html};
use std::collections::BTreeSet;

/// The API stops counting parked events at this number.
const PARKED_COUNT_LIMIT: u64 = 1_000;
/// The outbox's status counts only exhausted and held events, and has no filter. All else is
/// counted by listing up to this many events.
const LISTED_TO_COUNT: usize = 100;

const FIELDS: &[Filter] = &[
    Filter::Choice {
        name: "state",
        label: "State",
        any: "needs an operator",
        values: || LISTED.iter().map(|value| value.as_str()).collect(),
    },
    Filter::Choice {
        name: "failure",
        label: "Failure class",
        any: "any",
        values: || FailureClass::ALL.iter().map(|value| value.as_str()).collect(),
    },
    Filter::Text { name: "aggregate", label: "Aggregate id" },
    Filter::Text { name: "destination", label: "Destination" },
    Filter::Text { name: "contract", label: "Contract" },
    Filter::Text { name: "tenant", label: "Tenant" },
    Filter::Time { name: "before", label: "In this state since before" },
];

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let events = context
        .get::<Events>(&format!("/outbox?{}", params.query()))
        .await
        .map_err(|error| label_filter_errors(error, FIELDS));
    // The tabs choose the state, and keep the rest of a valid filter.
    let filter = match events {
        Ok(_) => params.only(&FILTER).with("state", None),
        Err(_) => Params::default(),
    };
    let counts = state_counts(&context, &filter).await?;

    let body = html! {
        (tabs(&counts, &filter, params.get("state")))
        (table::filter("/console/events", &params, FIELDS))
        @match &events {
            Err(refused) => (refused.markup()),
            Ok(page) => {
                @if page.events.is_empty() {
                    p.empty {
                        @if page.next_cursor.is_some() { "No matches on this page. Continue to the next one." } @else { "No events match." }
                        " Pending and delivered events are in the "
                        a href={ "/console/history?" (params.only(&["aggregate", "contract", "destination", "tenant"]).query()) } { "history" } "."
                    }
                } @else {
                    (rows(&context, &params, page))
                }
                (pagination(&params, page.events.len(), "events", page.next_cursor.as_deref()))
            }
        }
        (command(&format!("countersign events list{}", options(&params, &FILTER))))
    };
    Ok(page(&context, "Events", &body))
}

/// The number of events in a state.
struct StateCount {
    state: State,
    events: u64,
    /// Whether counting stopped at a limit.
    more: bool,
}

/// A link to the events in a state.
struct Tab {
    label: &'static str,
    /// `None` for all states that need an operator.
    state: Option<&'static str>,
    events: u64,
    /// Whether counting stopped at a limit.
    more: bool,
    needs_operator: bool,
}

/// Counts the events that match the filter in each state that this page can list.
async fn state_counts(context: &Context, filter: &Params) -> Result<Vec<StateCount>, ErrorPage> {
    // `/standing` is the API's route for the status of the outbox.
    let status: Option<OutboxStatus> =
        if filter.query().is_empty() { Some(context.get("/standing").await?) } else { None };

    let mut counts = Vec::new();
    for state in LISTED {
        let (events, more) = match (state, &status) {
            (State::Exhausted, Some(all)) => {
                (all.exhausted, all.exhausted >= OutboxStatus::COUNTED)
            }
            (State::Hold, Some(all)) => (all.held, all.held >= OutboxStatus::COUNTED),
            _ => {
                let query = filter.with("state", Some(state.as_str())).query();
                let path = format!("/outbox?{query}&limit={LISTED_TO_COUNT}");
                let page: Events = context.get(&path).await?;
                (page.events.len() as u64, page.next_cursor.is_some())
            }
        };
        counts.push(StateCount { state, events, more });
    }
    Ok(counts)
}

/// A link for each state, with its count.
fn tabs(counts: &[StateCount], filter: &Params, current: Option<&str>) -> Html {
    let unresolved = || counts.iter().filter(|count| count.state.needs_operator());
    let mut tabs = vec![Tab {
        label: "Needs an operator",
        state: None,
        events: unresolved().map(|count| count.events).sum(),
        more: unresolved().any(|count| count.more),
        needs_operator: true,
    }];

    for &StateCount { state, events, more } in counts {
        let (label, is_always_shown) = match state {
            State::Exhausted => ("Exhausted", true),
            State::Hold => ("On hold", true),
            State::Skipped => ("Skipped", true),
            State::Compensated => ("Compensated", true),
            State::LegacyRecordedUnverified => ("Unverified", false),
            _ => ("Accepted", false),
        };
        if is_always_shown || events > 0 || current == Some(state.as_str()) {
            let needs_operator = state.needs_operator();
            tabs.push(Tab { label, state: Some(state.as_str()), events, more, needs_operator });
        }
    }

    html! {
        nav.tabs aria-label="Event states" {
            @for tab in &tabs {
                @let query = filter.with("state", tab.state).query();
                a href={ "/console/events" @if !query.is_empty() { "?" (query) } }
                    aria-current=[(tab.state == current).then_some("true")] {
                    (tab.label) " "
                    span.count data-still[tab.needs_operator && tab.events > 0] { (count(tab.events)) @if tab.more { "+" } }
                }
            }
        }
    }
}

/// The table, below the actions that apply to at least one of its events.
fn rows(context: &Context, params: &Params, page: &Events) -> Html {
    let on_page = |disposition| page.events.iter().any(|event| applies(event, disposition));
    let selected = actions_on_selected_events(&context.who, on_page);
    let all = actions_on_matching_events(&context.who, params, on_page);
    let selectable = !selected.is_empty();
    let head = html! {
        @if selectable { (select_header()) }
        th { "Aggregate" } th { "Event" } th { "State" } th { "Failure" } th.wide { "Contract" }
        th.number { "Parked" } th { "Since (UTC)" }
    };

    let body = html! { @for event in &page.events { (row(event, selectable)) } };
    let runbooks = distinct(page.events.iter().map(runbook));
    // Notices that offer to append failed events again, instead of skipping them.
    let failed = page.events.iter().filter(|event| applies(event, Disposition::Compensate));
    let remedies = distinct(failed.filter_map(|event| {
        keep_events(&context.who, params, &event.contract, event.failure.as_deref())
    }));

    html! {
        @for remedy in &remedies { (remedy) }
        p.fine.runbooks { @for link in &runbooks { (link) } }
        form.selectable action="/console/events" {
            @if selectable {
                (toolbar(&params.only(&FILTER), ("/console/selected/events", &selected), ("/console/select", &all)))
            }
            (table("Events", &head, &body))
        }
    }
}

/// Sorts fragments by their HTML, and removes duplicates.
fn distinct(all: impl Iterator<Item = Html>) -> Vec<Html> {
    let all: BTreeSet<_> = all.map(Html::into_string).collect();
    all.into_iter().map(Html::from_already_escaped).collect()
}

fn runbook(event: &EventLine) -> Html {
    runbooks::link_for_event(&event.state, event.failure.as_deref())
}

/// Whether the event's state allows the disposition, and it is no requeue that must fail again.
fn applies(event: &EventLine, disposition: Disposition) -> bool {
    State::from_name(&event.state).is_some_and(|state| state.after(disposition).is_some())
        && !is_futile(disposition, event.failure.as_deref())
}

fn row(event: &EventLine, selectable: bool) -> Html {
    // The checkbox submits the version that was shown, so that a changed event is left alone.
    let seen = format!("{}.{}", event.delivery_generation, event.row_version);
    html! {
        tr {
            @if selectable { td.pick { (checkbox(&event.event_id, &seen)) } }
            td.name { (aggregate_link(&event.aggregate, Some(&event.tenant))) }
            td.event { (event_link(&event.event_id)) }
            td { (badge(&event.state)) }
            td.line title=[&event.failure] { @if let Some(failure) = &event.failure { (failure) } }
            td.wide title={ "to " (event.destination) } { (event.contract) }
            td.number data-label="parked" { @if event.blocks > 0 { span.blocks { (at_least(event.blocks, PARKED_COUNT_LIMIT)) } } }
            td.when { (time(&event.since)) }
        }
    }
}
