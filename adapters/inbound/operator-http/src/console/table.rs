//! The parts that every list shares: table, filter, toolbar and pagination.
//!
//! On a phone each row wraps into a few lines. Cells of class `wide` are then hidden, and a cell of
//! class `line` takes a line of its own.

use super::action::Action;
use super::context::{Params, segment, url};
use super::page::{ErrorPage, quantity};
use super::words;
use library_operator_api::tenant;
use maud::{Html, html};

/// A selected row is the parameter with this prefix and its id.
/// The value is the version that the operator saw.
pub(crate) const PREFIX: &str = "row.";
/// The largest selection. It keeps the URL within the 8 KB that proxies commonly allow.
pub(crate) const MAX_SELECTED: usize = 100;

/// A table with one header row.
pub(crate) fn table(label: &str, head: &Html, rows: &Html) -> Html {
    html! { table.list aria-label=(label) { thead { tr { (head) } } tbody { (rows) } } }
}

/// A time for a column whose header names UTC. The script adds the reader's local time as a
/// tooltip.
pub(crate) fn time(at: &str) -> Html {
    let shown = at.get(.."YYYY-MM-DDThh:mm:ss".len()).unwrap_or(at).replace('T', " ");
    html! { time.brief datetime=(at) { (shown) } }
}

/// An operator's name, which a table does not break.
pub(crate) fn person(name: &str) -> Html {
    html! { span.person title=(name) { (name) } }
}

/// A link to an event's page.
pub(crate) fn event_link(id: &str) -> Html {
    html! { a.id href={ "/console/events/" (segment(id)) } title=(id) { (id) } }
}

/// A link to an aggregate's history. `aggregate` is its type, a space and its id.
pub(crate) fn aggregate_link(aggregate: &str, tenant: Option<&str>) -> Html {
    let (kind, id) = aggregate.split_once(' ').unwrap_or(("", aggregate));
    let mut filter = vec![("aggregate", id)];
    filter.extend(tenant.and_then(tenant::named).map(|tenant| ("tenant", tenant)));
    html! {
        span.kind { (kind) " " }
        a href=(url("/console/history", &filter)) title=(tenant::qualify(aggregate, tenant)) { (id) }
        (of_tenant(tenant))
    }
}

/// The words that follow the name of an aggregate that has a tenant.
pub(crate) fn of_tenant(tenant: Option<&str>) -> Html {
    html! { @if let Some(tenant) = tenant.and_then(tenant::named) { span.kind.tenant { " of tenant " (tenant) } } }
}

/// The header of the column of checkboxes. The script adds a checkbox that selects all rows.
pub(crate) fn select_header() -> Html {
    html! { th.pick { span.unseen { "Select" } } }
}

/// A row's checkbox. It submits the version that the operator saw.
pub(crate) fn checkbox(id: &str, seen: &str) -> Html {
    html! { input type="checkbox" name={ (PREFIX) (id) } value=(seen) aria-label={ "Select " (id) }; }
}

/// The buttons above a table: first those for the checked rows, then those for everything that
/// matches `filter`.
///
/// Each pair is the path of the actions' forms, and the actions.
/// The toolbar must be inside the table's form.
pub(crate) fn toolbar(
    filter: &Params,
    (selected_path, selected_actions): (&str, &[Action]),
    (all_path, all_actions): (&str, &[Action]),
) -> Html {
    // The empty prefix selects every parameter, so the form submits the whole filter. The page's
    // script enforces `data-most`, and enables the `data-needs-selection` buttons.
    html! {
        @for (name, value) in filter.with_prefix("") { input type="hidden" name=(name) value=(value); }
        div.toolbar data-most=(MAX_SELECTED) {
            div role="group" aria-label="Actions on selected rows" {
                @for action in selected_actions {
                    button formaction={ (selected_path) "/" (action.word) } data-destructive[action.destructive]
                        data-needs-selection[action.unavailable.is_none()] disabled[action.unavailable.is_some()]
                        title=(hint(action)) { (action.name) }
                }
                span.fine.selection role="status" {}
            }
            div role="group" aria-label="Actions on all matching rows" {
                @for action in all_actions { (link_button(all_path, &filter.query(), action)) }
            }
        }
    }
}

/// A toolbar's link to an action's form, which is below `path`. `query` selects or prefills it.
pub(crate) fn link_button(path: &str, query: &str, action: &Action) -> Html {
    let separator = if query.is_empty() { "" } else { "?" };
    html! {
        @if action.unavailable.is_some() {
            span.button aria-disabled="true" role="link" title=(hint(action)) { (action.name) }
        } @else {
            a.button data-destructive[action.destructive] href={ (path) "/" (action.word) (separator) (query) }
                title=(hint(action)) { (action.name) }
        }
    }
}

fn hint(action: &Action) -> String {
    match &action.unavailable {
        Some(why) => format!("Unavailable: {why}."),
        None => action.effect.clone(),
    }
}

/// A field of a list's filter.
#[derive(Clone, Copy)]
pub(crate) enum Filter {
    Text {
        name: &'static str,
        label: &'static str,
    },
    Time {
        name: &'static str,
        label: &'static str,
    },
    /// A drop-down list. `any` labels its empty choice.
    Choice {
        name: &'static str,
        label: &'static str,
        any: &'static str,
        values: fn() -> Vec<&'static str>,
    },
}

impl Filter {
    /// Its query parameter and its label.
    fn name_and_label(self) -> (&'static str, &'static str) {
        let (Self::Text { name, label }
        | Self::Time { name, label }
        | Self::Choice { name, label, .. }) = self;
        (name, label)
    }

    fn input(self, params: &Params) -> Html {
        let (name, label) = self.name_and_label();
        let value = params.get(name);
        html! {
            label {
                (label)
                @match self {
                    Self::Text { .. } => { input name=(name) value=[value] autocomplete="off"; }
                    Self::Time { .. } => { input name=(name) value=[value] placeholder="2026-01-31 03:00:00" autocomplete="off"; }
                    Self::Choice { any, values, .. } => select name=(name) {
                        option value="" { (any) }
                        @for choice in values() { option value=(choice) selected[value == Some(choice)] { (words::label(choice)) } }
                    },
                }
            }
        }
    }
}

/// A collapsed filter form, whose summary shows the values that are set.
pub(crate) fn filter(path: &str, params: &Params, fields: &[Filter]) -> Html {
    let names = fields.iter().map(|field| field.name_and_label());
    let set = names.filter_map(|(name, label)| Some((label, params.get(name)?)));
    html! {
        details.filter {
            summary { "Filter" @for (label, text) in set { " · " (label) " " strong { (text) } } }
            form action=(path) {
                @for field in fields { (field.input(params)) }
                div.row { button { "Apply" } a href=(path) { "Clear filters" } }
            }
        }
    }
}

/// Names the fields of a filter in an error by their labels.
pub(crate) fn label_filter_errors(error: ErrorPage, fields: &[Filter]) -> ErrorPage {
    error.labelled(&Vec::from_iter(fields.iter().map(|field| field.name_and_label())))
}

/// The number of rows shown, and links to the first and the next page. `noun` is in the plural.
pub(crate) fn pagination(params: &Params, shown: usize, noun: &str, next: Option<&str>) -> Html {
    html! {
        nav.turn aria-label="Pagination" {
            @if shown > 0 { span.fine { (quantity(&shown.to_string(), noun)) " on this page" } }
            @if params.get("cursor").is_some() { a href={ "?" (params.with("cursor", None).query()) } { "First page" } }
            @if next.is_some() { a href={ "?" (params.with("cursor", next).query()) } rel="next" { "Next page" } }
        }
    }
}
