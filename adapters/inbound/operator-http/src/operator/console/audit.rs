//! The console page that lists and filters the audit log, newest first.

use crate::console::action::options;
use crate::console::context::{Context, Params, url};
use crate::console::page::{ErrorPage, command, page};
use crate::console::table;
use crate::console::table::{Filter, label_filter_errors};
use crate::console::table::{pagination, table, time};
use crate::operator::api::audit::AuditLine;
use axum::response::Response;
use library_operator_api::approvals::Approval;
use library_operator_api::audit::AuditPage;
use library_operator_api::view::PauseLine;
use maud::{Html, html};

const FILTER_NAMES: [&str; 6] = ["action", "reference", "subject", "operator", "since", "until"];

const FIELDS: &[Filter] = &[
    Filter::Text { name: "action", label: "Action" },
    Filter::Text { name: "reference", label: "Incident or change" },
    Filter::Text { name: "subject", label: "Subject" },
    Filter::Text { name: "operator", label: "Operator" },
    Filter::Time { name: "since", label: "At or after" },
    Filter::Time { name: "until", label: "Before" },
];

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let query = params.with("first", Some("newest")).query();
    let rows = context
        .get::<AuditPage>(&format!("/audit?{query}"))
        .await
        .map_err(|error| label_filter_errors(error, FIELDS));
    let head = html! {
        th.number.wide { "Row" } th { "Action" } th { "Subject" } th { "Operator" } th { "Ticket" }
        th { "Reason" } th { "Approval" } th { "Time (UTC)" }
    };

    let body = html! {
        (table::filter("/console/audit", &params, FIELDS))
        @match &rows {
            Err(refused) => (refused.markup()),
            Ok(page) => {
                @if page.rows.is_empty() { p.empty { @if page.next_cursor.is_some() { "No matches on this page. Continue to the next one." } @else { "No audit rows match." } } }
                @else { (table("Audit", &head, &html! { @for line in &page.rows { (row(page, line)) } })) }
                (pagination(&params, page.rows.len(), "rows", page.next_cursor.as_deref()))
            }
        }
        (command(&format!("countersign audit list{}", options(&params, &FILTER_NAMES))))
    };
    Ok(page(&context, "Audit", &body))
}

fn row(page: &AuditPage, row: &AuditLine) -> Html {
    let filtered_by = |name, text| url("/console/audit", &[(name, text)]);
    let aggregate = page.pause(row).and_then(PauseLine::aggregate_in_words);
    let subject = aggregate.as_ref().unwrap_or(&row.subject);

    html! {
        tr {
            td.number.wide { (row.number) }
            td.name { a href=(filtered_by("action", &row.act)) title=(row.act) { (row.title()) } }
            td.event { @if !row.subject.is_empty() { a.id href=(filtered_by("subject", &row.subject)) title=(subject) { (subject) } } }
            td title=(row.operator) { (row.operator) }
            td { @if let Some(reference) = &row.reference { a href=(filtered_by("reference", reference)) { (reference) } } }
            td.line.wrap { @if let Some(reason) = &row.reason { (reason) } @if let Some(denial) = row.denial() { (denial.why) } }
            td.approved { @if let Some(approved) = page.approval(row.number) { (approval(approved)) } }
            td.detail { (time(&row.acted_at)) }
        }
    }
}

/// Shows an approval that a second operator gave differently from a reference that the acting
/// operator typed.
pub(crate) fn approval(approval: &Approval) -> Html {
    html! {
        @if let Some(approver) = &approval.approved_by { span.approval.given { "approved by " (approver) } " " }
        @if let Some(reference) = &approval.unverified_reference {
            span.approval.typed { "unverified approval reference \"" (reference) "\"" }
        }
    }
}
