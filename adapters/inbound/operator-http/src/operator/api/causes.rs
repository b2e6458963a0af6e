//! Failed events, grouped by cause.

pub(crate) use library_operator_api::causes::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use application_core::operator::ports::Groups;
use axum::Json;
use axum::extract::State;

/// Group failed events by failure class, destination and contract, with the failing payload fields
#[utoipa::path(get, path = "/internal/operations/messaging/causes", tag = "events",
    responses((status = OK, description = "The causes", body = Causes)), security(("token" = ["outbox:read"])))]
pub(crate) async fn causes(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<Causes>, ApiError> {
    let Groups { groups, more } = api.causes(&principal).await?;
    let mut causes = Vec::new();
    for group in groups {
        let fields =
            api.failing_fields(&principal, &group).await?.into_iter().map(|cause| FieldCause {
                field: cause.field,
                problem: cause.problem.to_string(),
                events: cause.events,
            });
        causes.push(Cause { fields: fields.collect(), ..group.into() });
    }
    Ok(Json(Causes { causes, more }))
}
