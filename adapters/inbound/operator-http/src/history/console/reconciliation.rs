//! The reconciliation section of the Recovery page. A *discrepancy* is a missing event or an
//! *unexplained* record, which is in the topic but has no event in the outbox.

use crate::console::context::{Context, Params};
use crate::console::page::{ErrorPage, badge, command, count, duration, prose};
use crate::console::table::{event_link, pagination, table, time};
use crate::operator::console::described;
use application_core::operator::actions::ActionKind;
use library_operator_api::reconciliation::{
    Discrepancy, DiscrepancyList, ReconciliationAccount, ReconciliationStatus,
};
use maud::{Html, html};

pub(crate) async fn section(context: &Context, params: &Params) -> Result<Html, ErrorPage> {
    let status: ReconciliationStatus = context.get("/reconciliation").await?;
    if status.accounts.is_empty() {
        return Ok(html! {});
    }

    let path = format!("/reconciliation/discrepancies?{}", params.only(&["cursor"]).query());
    let list: DiscrepancyList = context.get(&path).await?;
    let accounts_head = html! {
        th { "Destination" } th { "Subscription" } th { "State" } th.number { "Missing" } th.number { "Unexplained" }
        th.number { "In transit" } th { "Progress" }
    };

    let discrepancies_head = html! { th { "Event" } th { "Kind" } th { "Affects" } th { "Record" } th { "Found (UTC)" } };
    let actions = [ActionKind::RepairMissingEvents, ActionKind::AcknowledgeDiscrepancies];
    Ok(html! {
        h2 { "Reconciliation" }
        (table("Reconciliation", &accounts_head, &html! { @for entry in &status.accounts { (account_row(entry)) } }))
        @if !list.discrepancies.is_empty() {
            h2 { "Missing events and unexplained records" }
            (described::buttons_of(&context.who, &actions))
            (table("Discrepancies", &discrepancies_head, &html! { @for entry in &list.discrepancies { (discrepancy_row(entry)) } }))
            (pagination(params, list.discrepancies.len(), "discrepancies", list.next_cursor.as_deref()))
            (command("countersign reconciliation list"))
        }
    })
}

fn account_row(account: &ReconciliationAccount) -> Html {
    html! {
        tr {
            td.name { (account.destination.as_deref().unwrap_or_default()) }
            td.line { (account.subscription.as_deref().unwrap_or_default()) }
            td { (badge(&account.state)) }
            td.number data-label="missing" { span.blocks[account.missing > 0] { (count(account.missing)) } }
            td.number data-label="unexplained" { span.blocks[account.unexplained > 0] { (count(account.unexplained)) } }
            td.number data-label="in transit" { (count(account.in_transit)) }
            td.line {
                @if let Some(at) = &account.checked_through { div { "Checked through " (time(at)) } }
                @if account.behind_seconds > 0 { div { (duration(account.behind_seconds)) " behind" } }
                @for reason in &account.not_checked { div { "Not checked: " (prose(reason)) } }
            }
        }
    }
}

fn discrepancy_row(entry: &Discrepancy) -> Html {
    html! {
        tr {
            td { @if entry.kind == "UNEXPLAINED" { code { (entry.event_id) } } @else { (event_link(&entry.event_id)) } }
            td { (badge(&entry.kind)) @if entry.resent_at.is_some() { " resent" } }
            td.line { (entry.subscription.as_ref().unwrap_or(&entry.destination)) }
            td.line { (entry.place().unwrap_or_default()) }
            td.detail { (time(&entry.found_at)) }
        }
    }
}
