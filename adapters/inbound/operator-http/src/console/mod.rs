//! The web console.
//!
//! Invariant: pages read and act only through the routes of [`crate::api`], as the signed-in
//! principal. Every page works without JavaScript, and its URL holds all of its state.

pub(crate) mod action;
pub(crate) mod auth;
pub(crate) mod banner;
pub(crate) mod confirmation;
pub(crate) mod context;
mod cookies;
pub(crate) mod form;
mod navigation;
pub(crate) mod page;
pub(crate) mod reads;
mod runbook_page;
pub(crate) mod runbooks;
pub(crate) mod search;
mod sign_out;
mod sso;
pub(crate) mod suggestions;
pub(crate) mod table;
pub(crate) mod words;

use crate::guard::Guard;
use crate::history::console::{erasures, recovery, search as history_search};
use crate::inbox::console::{records, replays, responses};
use crate::operator::console::{
    aggregates, audit, bulk, controls, described, event, events, overview, scheduled,
    scheduled_event, selected,
};
use application_core::operator::ports::OperatorView;
use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any, get, post};
use std::sync::Arc;

/// All console routes. Each page calls `api` with the signed-in principal.
pub(crate) fn router(api: Router, guard: &Arc<Guard>, view: Arc<dyn OperatorView>) -> Router {
    // `{act}` names an action. Its route takes any method, because GET shows the action's form and
    // POST submits it.
    let authenticated = Router::new()
        .route("/console", get(overview::overview))
        .route("/console/search", get(search::search))
        .route("/console/history", get(history_search::list))
        .route("/console/events", get(events::list))
        .route("/console/events/{id}", get(event::show))
        .route("/console/events/{id}/{act}", any(event::action_form))
        .route("/console/select/{act}", any(bulk::select))
        .route("/console/select-records/{act}", any(bulk::select_records))
        .route("/console/selected/events/{act}", any(selected::events))
        .route("/console/selected/records/{act}", any(selected::records))
        .route("/console/deployment", get(crate::status::deployment::show))
        .route("/console/scopes", get(aggregates::list))
        .route(scheduled::URL, get(scheduled::list))
        .route("/console/scheduled/{id}", get(scheduled_event::show))
        .route("/console/scheduled/{id}/{act}", any(scheduled_event::action_form))
        .route("/console/bulk", get(bulk::list))
        .route("/console/bulk/{id}", get(bulk::progress))
        .route("/console/bulk/{id}/export", any(crate::operator::console::export::form))
        .route("/console/bulk/{id}/{act}", any(bulk::step))
        .route("/console/outbox/{act}", any(overview::action_form))
        .route("/console/outbox/rebind", any(controls::form))
        .route("/console/outbox/freeze", any(controls::form))
        .route("/console/outbox/epoch", any(controls::form))
        .route(controls::URL, get(controls::list))
        .route(described::URL, get(controls::list))
        .route("/console/actions/{name}", any(described::form))
        .route("/console/inbox", get(records::list))
        .route("/console/inbox/{id}", get(records::record))
        .route("/console/inbox/{id}/responses", any(responses::form))
        .route("/console/inbox/{id}/{act}", any(records::decide))
        .route("/console/replays", get(replays::list))
        .route("/console/replays/count", any(replays::preview_form))
        .route("/console/replays/{id}", get(replays::show))
        .route("/console/replays/{id}/{act}", any(replays::step_form))
        .route("/console/recovery", get(recovery::list))
        .route("/console/recovery/{act}", any(recovery::start))
        .route("/console/verifications/{id}", get(recovery::report))
        .route("/console/erasures", get(erasures::list))
        .route("/console/erasures/preview", any(erasures::preview))
        .route("/console/erasures/{id}", get(erasures::show))
        .route("/console/erasures/{id}/{act}", any(erasures::step))
        .route("/console/audit", get(audit::list))
        .route("/console/{*other}", any(page::missing))
        .with_state(api)
        .layer(from_fn(confirmation::provide))
        .layer(from_fn_with_state(guard.clone(), auth::enter));

    let public = Router::new()
        .route("/console/sign-in", get(auth::link).post(auth::sign_in))
        .route("/console/sso", get(sso::begin))
        .route("/console/callback", get(sso::callback))
        .route("/console/sign-out", post(sign_out::sign_out))
        .route("/console/runbooks", get(runbook_page::show))
        .route("/console/runbooks/{name}", get(runbook_page::show))
        .with_state(guard.clone());

    let assets = [
        ("style.css", "text/css", include_str!("assets/style.css")),
        ("script.js", "text/javascript", include_str!("assets/script.js")),
        ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ];
    let files = assets.into_iter().fold(Router::new(), |router, (name, content_type, text)| {
        router.route(&format!("/console/{name}"), get(async move || file(content_type, text)))
    });

    // `auth::frame` rejects cross-origin forms and adds security headers. `banner::provide` gives
    // each page the names of its environment and database.
    let pages = authenticated.merge(public).layer(from_fn(auth::frame));
    pages.layer(from_fn_with_state(view, banner::provide)).merge(files)
}

/// Leads a browser from `/` to the console. Any other client gets the API's answer.
pub(crate) async fn redirect_root(request: Request, next: Next) -> Response {
    let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_browser = accept.is_some_and(|accept| accept.contains("text/html"));

    if is_browser && request.method() == Method::GET && request.uri().path() == "/" {
        return Redirect::to("/console").into_response();
    }
    next.run(request).await
}

fn file(content_type: &'static str, text: &'static str) -> impl IntoResponse {
    ([(CONTENT_TYPE, content_type), (CACHE_CONTROL, "max-age=300")], text)
}
