//! One action on several selected events or held records.
//!
//! Invariant: a destructive action on more than one row only creates a bulk action, which a second
//! operator must approve. Otherwise each row is its own API request, with an idempotency key
//! derived from the form's. Either way, submitting the form twice acts once, and a row that has
//! changed since the operator saw it is left alone.

use crate::api::Code;
use crate::console::action::PREVIEWED;
use crate::console::action::{
    Action, FILTER, actions_on_selected_events, actions_on_selected_records,
};
use crate::console::confirmation;
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{form_page, label_errors, sheet};
use crate::console::page::{ErrorPage, missing, page, prose, quantity};
use crate::console::table::{MAX_SELECTED, PREFIX, aggregate_link, event_link, table};
use crate::console::words::label;
use crate::inbox::api::records::HeldLine;
use crate::inbox::console::filters::RECORD_FILTER;
use application_core::operator::actions::retry_warning;
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use domain_core::delivery::Disposition;
use library_operator_api::view::EventDetails;
use maud::{Html, html};
use serde_json::{Value, json};

/// A selected row.
struct Row {
    id: String,
    /// The version that the operator saw.
    seen: String,
    /// The request members that carry `seen`.
    version: Value,
    /// Whether it still exists in that version.
    current: bool,
    /// Its cells in the table.
    cells: Html,
    /// Why the action does not apply to it.
    excluded: Option<String>,
}

impl Row {
    /// Its id and version, as the CLI and the API take them.
    fn target(&self) -> String {
        format!("{}@{}", self.id, self.seen)
    }
}

/// What has become of a row, or why nothing has.
type RowResult = Result<String, String>;

/// The list that the rows were selected from.
struct Source {
    url: String,
    /// In the plural. It is also the request member that lists the rows of a bulk action.
    noun: &'static str,
    head: Html,
}

/// Shows or submits the form of the action named `word` for the selected events. An event's version
/// is `GENERATION.ROW_VERSION`.
pub(crate) async fn events(
    context: Context,
    Path(word): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let mut actions = actions_on_selected_events(&context.who, |_| true).into_iter();
    let Some(action) = actions.find(|action| action.word == word) else {
        return Err(missing().await);
    };

    let mut rows = Vec::new();
    for (id, seen) in selection(&form.params)? {
        let path = format!("/outbox/{}", segment(id));
        let event: Option<EventDetails> = context.find(&path).await?;
        let (generation, row_version) = seen.split_once('.').unwrap_or_default();
        let generation = parse_version(generation);
        let row_version = parse_version(row_version);

        // A changed event is left to the API, which recognizes a repeated request.
        let unchanged = event.as_ref().filter(|event| {
            (event.delivery_generation, event.row_version) == (generation, row_version)
        });

        // An unchanged event is left out if its own page would not offer the action.
        let mut excluded = None;
        if let Some(event) = unchanged {
            let possible = super::event::actions(&context, event, &Params::default()).await?;
            excluded = match possible.into_iter().find(|action| action.word == word) {
                Some(action) => action.unavailable,
                None => Some(format!("the event is {}", label(&event.state).to_lowercase())),
            };
        }

        rows.push(Row {
            id: id.to_owned(),
            seen: seen.to_owned(),
            version: json!({ "deliveryGeneration": generation, "rowVersion": row_version }),
            current: unchanged.is_some(),
            cells: html! {
                td.name { @if let Some(event) = &event { (aggregate_link(&event.aggregate, Some(&event.tenant))) } }
                td.event { (event_link(id)) }
            },
            excluded,
        });
    }

    let source = Source {
        url: format!("/console/events?{}", form.params.only(&FILTER).query()),
        noun: "events",
        head: html! { th { "Aggregate" } th { "Event" } },
    };
    handle(&context, action, &form, &source, rows).await
}

/// Shows or submits the form of the action named `word` for the selected held records.
pub(crate) async fn records(
    context: Context,
    Path(word): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let mut actions = actions_on_selected_records(&context.who).into_iter();
    let Some(action) = actions.find(|action| action.word == word) else {
        return Err(missing().await);
    };

    let mut rows = Vec::new();
    for (id, seen) in selection(&form.params)? {
        let held: Option<HeldLine> = context.find(&format!("/inbox/{}", segment(id))).await?;
        rows.push(Row {
            id: id.to_owned(),
            seen: seen.to_owned(),
            version: json!({ "rowVersion": parse_version(seen) }),
            // A record that has been released for a retry can only be retried again.
            current: held.as_ref().is_some_and(|held| {
                (word == "retry" || !held.released) && held.row_version == parse_version(seen)
            }),
            cells: html! {
                td.name { span.id title=(id) { (id) } }
                td.event {
                    @if let Some(event) = held.and_then(|held| held.event_id) {
                        (event_link(&event))
                    }
                }
            },
            excluded: None,
        });
    }

    let source = Source {
        url: format!("/console/inbox?{}", form.params.only(&RECORD_FILTER).query()),
        noun: "records",
        head: html! { th { "Record" } th { "Event" } },
    };
    handle(&context, action, &form, &source, rows).await
}

/// The id and version of each selected row.
fn selection(params: &Params) -> Result<Vec<(&str, &str)>, ErrorPage> {
    let rows: Vec<_> = params.with_prefix(PREFIX).collect();
    let problem = match rows.len() {
        0 => "No rows are selected. Go back and select at least one.".to_owned(),
        1..=MAX_SELECTED => return Ok(rows),
        selected => format!(
            "{selected} rows are selected, but the limit is {MAX_SELECTED}. Select fewer, or filter the list and apply the action to all matches."
        ),
    };
    Err(ErrorPage::new(400, &problem))
}

/// A malformed version becomes one that the API rejects.
fn parse_version(text: &str) -> i64 {
    text.parse().unwrap_or(-1)
}

/// Executes the action on the rows if the form was submitted. Otherwise, or if it is rejected,
/// shows the form with the selection.
async fn handle(
    context: &Context,
    mut action: Action,
    form: &Form,
    source: &Source,
    mut rows: Vec<Row>,
) -> Result<Response, ErrorPage> {
    let is_bulk = action.destructive && rows.len() > 1;
    // The API rejects a whole bulk action if one of its rows has changed.
    for row in rows.iter_mut().filter(|row| is_bulk && !row.current) {
        row.excluded = Some("it has changed since you selected it".to_owned());
    }

    let included: Vec<_> =
        rows.iter().filter(|row| row.excluded.is_none()).map(Row::target).collect();
    if is_bulk {
        action = as_bulk(action, source, &included);
    } else {
        action.command = shell::with_ids(&action.command, &included);
    }
    if included.is_empty() && action.unavailable.is_none() {
        action.unavailable = Some(format!("it applies to none of the selected {}", source.noun));
    }

    let mut refused = None;
    if form.sent && !(is_bulk && included.is_empty()) {
        let response = if is_bulk {
            preview(context, &action, form).await
        } else {
            let results = apply(context, &action, form, &rows).await;
            results.map(|results| page(context, action.name, &report(source, &rows, &results)))
        };
        match response {
            Ok(response) => return Ok(response),
            Err(error) => refused = Some(label_errors(error, &action)),
        }
    }

    let body = selection_form(&action, form, refused.as_ref(), source, &rows);
    Ok(form_page(context, &action, refused.as_ref(), &body))
}

/// The action's form, above a table of the selected rows.
fn selection_form(
    action: &Action,
    form: &Form,
    refused: Option<&ErrorPage>,
    source: &Source,
    rows: &[Row],
) -> Html {
    let included = rows.iter().filter(|row| row.excluded.is_none()).count();
    let subject = html! {
        p.subject { (quantity(&rows.len().to_string(), source.noun)) " selected"
            @if included < rows.len() { "; the action applies to " (included) } }
    };

    let table_rows = html! { @for row in rows { tr {
        (row.cells)
        td.line.wrap { @if let Some(why) = &row.excluded { "Left out: " (why) "." } }
    } } };
    html! {
        (sheet(action, form, refused, &source.url, &subject))
        h2 { "Selection" }
        (table("Selection", &html! { (source.head) th { "Note" } }, &table_rows))
    }
}

/// Turns a destructive action on single rows into the preview of a bulk action on `targets`.
fn as_bulk(action: Action, source: &Source, targets: &[String]) -> Action {
    let disposition = match action.word {
        "accept" => Disposition::AcceptLegacy,
        _ => Disposition::Skip,
    };

    Action {
        effect: format!(
            "{} This creates a bulk action, which one operator must approve and a different one start.",
            action.effect
        ),
        approval: false,
        path: "/selections".to_owned(),
        body: json!({ "disposition": disposition.as_str(), source.noun: targets }),
        // The CLI selects bulk actions only by filter.
        command: String::new(),
        ..action
    }
}

/// Creates the bulk action, whose id is the form's key, and redirects to it.
async fn preview(context: &Context, action: &Action, form: &Form) -> Result<Response, ErrorPage> {
    let request = action.request(&form.params);
    context.post(&action.path, &form.key, &request).await?;
    let bulk = format!("/console/bulk/{}?{}", form.key, form.params.reasons());
    Ok(confirmation::redirect(&bulk, PREVIEWED))
}

/// Sends one request per row, and returns each row's result.
/// Fails, having changed nothing, if the API rejects the form's own
/// fields.
async fn apply(
    context: &Context,
    action: &Action,
    form: &Form,
    rows: &[Row],
) -> Result<Vec<RowResult>, ErrorPage> {
    let mut results: Vec<RowResult> = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        if let Some(why) = &row.excluded {
            results.push(Err(format!("Left out: {why}.")));
            continue;
        }

        let mut request = action.request(&form.params);
        for (name, value) in row.version.as_object().into_iter().flatten() {
            request[name] = value.clone();
        }

        let path = format!("{}/{}/dispositions", action.path, segment(&row.id));
        let key = format!("{}.{index}", form.key);
        results.push(match context.post(&path, &key, &request).await {
            Ok(outcome) => Ok(format!("{}{}", action.confirmation, retry_warning(&outcome))),
            Err(error) if is_about_form(&error) && results.iter().all(Result::is_err) => {
                return Err(error);
            }
            Err(error) => Err(format!("{} `{}`", error.0.detail, error.0.code)),
        });
    }
    Ok(results)
}

/// Whether the error concerns the entered fields, so that every row would get it.
fn is_about_form(error: &ErrorPage) -> bool {
    error.0.status == 400 || error.0.code == Code::NO_APPROVAL.as_str()
}

/// The table of results, with the rows that were not changed first.
fn report(source: &Source, rows: &[Row], results: &[RowResult]) -> Html {
    let applied = results.iter().filter(|result| result.is_ok()).count();
    let mut outcomes: Vec<_> = rows.iter().zip(results).collect();
    outcomes.sort_by_key(|(_, result)| result.is_ok());
    let body = html! { @for (row, result) in outcomes { tr {
        (row.cells)
        td.line.wrap { @match result { Ok(text) | Err(text) => (prose(text)) } }
    } } };

    html! {
        p.subject.refused[applied < rows.len()] role="status" data-no-refresh {
            "Changed " (applied) " of " (quantity(&rows.len().to_string(), source.noun)) ". "
            a href=(source.url) { "Back to the list" }
        }
        (table("Results", &html! { (source.head) th { "Result" } }, &body))
    }
}
