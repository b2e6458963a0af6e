//! Failed events, grouped by cause.

pub use library_operator_api::causes::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use application_core::operator::ports::Groups;
use axum::Json;
use axum::extract::State;

/// Group failed events by failure class, destination and contract
#[utoipa::path(get, path = "/internal/operations/messaging/causes", tag = "events",
    responses((status = OK, description = "The causes", body = Causes)), security(("token" = ["outbox:read"])))]
pub(crate) async fn causes(
    State(api): State<Api>,
    Who(who): Who,
) -> Result<Json<Causes>, ApiError> {
    let Groups { groups, more } = api.causes(&who).await?;
    let causes = groups.into_iter().map(Cause::from).collect();
    Ok(Json(Causes { causes, more }))
}
