//! The overview's list of actions that wait for one operator to approve them, or for another to
//! start them: destructive bulk actions, erasures, and replays that apply events a second time.

use crate::console::context::{Context, segment};
use crate::console::page::{ErrorPage, count, quantity};
use crate::console::words;
use crate::inbox::api::replay::Replays;
use library_operator_api::bulk::BulkList;
use library_operator_api::erasure::ErasureList;
use maud::{Html, html};
use serde::de::DeserializeOwned;

pub(super) async fn section(context: &Context) -> Result<Html, ErrorPage> {
    let mut items = Vec::new();
    let bulks: Option<BulkList> = list_if_visible(context, "/bulk").await?;
    for bulk in bulks.iter().flat_map(|list| &list.selections) {
        // A republish can come to need an approval after it has started, and is then paused.
        let waits =
            bulk.state == "PREVIEWED" || (bulk.state == "PAUSED" && bulk.approver.is_none());
        if waits && bulk.needs_approval() {
            let title = format!(
                "{} {}",
                super::bulk::verb(bulk),
                quantity(&count(bulk.matched), bulk.noun())
            );
            items.push(item("bulk", &bulk.bulk_id, &title, bulk.approver.as_deref()));
        }
    }

    let erasures: Option<ErasureList> = list_if_visible(context, "/erasures").await?;
    for erasure in erasures.iter().flat_map(|list| &list.erasures) {
        if matches!(erasure.state.as_str(), "PREVIEWED" | "APPROVED") {
            let title = format!("Erasure for {}", erasure.reference);
            items.push(item(
                "erasures",
                &erasure.erasure_id,
                &title,
                erasure.approved_by.as_deref(),
            ));
        }
    }

    let replays: Option<Replays> = list_if_visible(context, "/replays").await?;
    for replay in replays.map(|list| list.replays).unwrap_or_default() {
        if replay.state == "PREVIEWED" && replay.reprocesses() {
            let title = format!("Replay {} to {}", replay.topic, words::consumer(&replay.consumer));
            items.push(item("replays", &replay.id, &title, replay.approver.as_deref()));
        }
    }

    Ok(html! {
        @if !items.is_empty() {
            section aria-labelledby="awaiting" {
                h2 #awaiting { "Awaiting approval" }
                ol.events { @for item in &items { (item) } }
            }
        }
    })
}

/// `None` if the principal may not read the list, or the store has no such actions.
async fn list_if_visible<T: DeserializeOwned>(
    context: &Context,
    path: &str,
) -> Result<Option<T>, ErrorPage> {
    match context.find(path).await {
        Err(error) if error.0.status == 403 => Ok(None),
        other => other,
    }
}

/// A link to an action's page. `kind` is the path segment of such pages below `/console/`.
fn item(kind: &str, id: &str, title: &str, approver: Option<&str>) -> Html {
    html! {
        li { div.first {
            a href={ "/console/" (kind) "/" (segment(id)) } { (title) }
            span { @if let Some(approver) = approver { "approved by " (approver) ", not started yet" } @else { "needs an approval" } }
        } }
    }
}
