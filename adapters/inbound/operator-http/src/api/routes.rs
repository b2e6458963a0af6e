//! The operator API's route table.

use crate::api::{Api, ApiError, BASE, Code, description, problem, request};
use crate::history::api::{erasure, reconciliation, republish, search, verification};
use crate::identity::{name_limiting_roles, record_identity};
use crate::inbox::api::{attempts, bulk_records, records, replay, subscriptions};
use crate::operator::api::{
    actions, audit, bulk, causes, described, event_actions, export, listed, payload, reads,
    scheduled, throughput,
};
use crate::status::api as status;
use application_core::operator::actions::ActionKind;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::get;
use axum::{Json, Router};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// All routes. The caller must put each request's principal into its extensions.
pub(crate) fn router(api: Api) -> Router {
    let (router, _) = paths().split_for_parts();
    let description_page = get(async |_: request::Who| Json(description()));
    router
        .route(&format!("{BASE}/openapi.json"), description_page)
        // The first two layers add detail to errors. The third records who takes each step of an
        // action that needs two people.
        .route_layer(from_fn(problem::name_missing_object))
        .route_layer(from_fn(name_limiting_roles))
        .route_layer(from_fn_with_state(api.operators.clone(), record_identity))
        .fallback(async || {
            ApiError::detailed(
                Code::NOT_FOUND,
                format!("No route has this path. `GET {BASE}/openapi.json` lists the routes."),
            )
        })
        .method_not_allowed_fallback(async || ApiError::from(Code::NO_SUCH_METHOD))
        .with_state(api)
}

/// The routes with their OpenAPI descriptions.
pub(crate) fn paths() -> OpenApiRouter<Api> {
    // The route of each `ActionKind` is generated from its descriptor. The rest are hand-written.
    let described = ActionKind::ALL.iter().copied().map(described::route);
    described
        .fold(OpenApiRouter::new(), OpenApiRouter::routes)
        .routes(routes!(reads::events))
        .routes(routes!(reads::blocked_aggregates))
        .routes(routes!(reads::event_details))
        .routes(routes!(search::search))
        .routes(routes!(search::tail))
        .routes(routes!(scheduled::scheduled_events))
        .routes(routes!(scheduled::scheduled_event))
        .routes(routes!(payload::payload))
        .routes(routes!(payload::scheduled_payload))
        .routes(routes!(event_actions::available_actions))
        .routes(routes!(actions::dispose))
        .routes(routes!(actions::legal_hold))
        .routes(routes!(erasure::erasures, erasure::request_erasure))
        .routes(routes!(erasure::erasure))
        .routes(routes!(erasure::step_erasure))
        .routes(routes!(erasure::erasure_offsets))
        .routes(routes!(causes::causes))
        .routes(routes!(bulk::list, bulk::select))
        .routes(routes!(listed::select_listed))
        .routes(routes!(bulk::progress))
        .routes(routes!(republish::republish))
        .routes(routes!(bulk::step))
        .routes(routes!(export::export_bulk))
        .routes(routes!(reads::outbox_status))
        .routes(routes!(status::deployment_status))
        .routes(routes!(throughput::throughput))
        .routes(routes!(throughput::subscription_throughput))
        .routes(routes!(actions::pause))
        .routes(routes!(actions::admission))
        .routes(routes!(actions::epoch))
        .routes(routes!(records::held))
        .routes(routes!(records::record))
        .routes(routes!(records::resume))
        .routes(routes!(actions::rebind))
        .routes(routes!(verification::verifications, verification::start_verification))
        .routes(routes!(verification::verification))
        .routes(routes!(verification::verification_items))
        .routes(routes!(reconciliation::reconciliation_status))
        .routes(routes!(reconciliation::discrepancies))
        .routes(routes!(audit::audit))
        .routes(routes!(replay::replays, replay::ask))
        .routes(routes!(replay::status))
        .routes(routes!(replay::step))
        .routes(routes!(attempts::retries))
        .routes(routes!(attempts::attempts))
        .routes(routes!(bulk_records::select_records))
        .routes(routes!(subscriptions::subscriptions))
}
