//! The console page that stands in for an event after its erasure.

use crate::console::context::{Context, segment, url};
use crate::console::page::{ErrorPage, badge, command, page, timestamp};
use application_core::shell;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use library_operator_api::history::{ErasureNote, HistoryPage};
use maud::html;

/// The latest erasure that removed an event with this id, if the principal may know of it.
pub(crate) async fn erasure_of(
    context: &Context,
    id: &str,
) -> Result<Option<ErasureNote>, ErrorPage> {
    let path = url("/history", &[("id", id), ("limit", "1")]);
    match context.get::<HistoryPage>(&path).await {
        Ok(mut found) => Ok(found.erasures.pop()),
        // The id is malformed, or the store has no history.
        Err(error) if error.0.status < 500 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Says when the event was erased, and links to the erasure.
pub(crate) fn show(context: &Context, id: &str, erasure: &ErasureNote) -> Response {
    let erasure_id = &erasure.erasure_id;
    let body = html! {
        div data-no-refresh {
            p.subject { (badge("ERASED")) " An erasure has permanently deleted this event." }
            dl.facts {
                dt { "Event id" } dd { code { (id) } }
                dt { "Erased" } dd { (timestamp(&erasure.erased_at)) }
                dt { "Erasure" } dd { a.id href={ "/console/erasures/" (segment(erasure_id)) } { (erasure_id) } }
            }
            (command(&shell::command("erasures show", erasure_id)))
        }
    };
    (StatusCode::NOT_FOUND, page(context, "Erased event", &body)).into_response()
}
