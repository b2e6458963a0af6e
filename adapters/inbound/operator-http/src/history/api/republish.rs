//! The route that previews a *republish*, which sends delivered events again after a loss. Its
//! later steps use the routes of [`crate::operator::api::bulk`].

pub(crate) use library_operator_api::republish::*;

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, Reasoned as _, Who, instant, optional};
use crate::operator::api::actions::respond;
use application_core::history::ports::republish as port;
use application_core::history::ports::republish::{RepublishRefusal, RepublishSelection};
use application_core::operator::ports::Filter;
use application_core::operator::submit;
use axum::extract::State;
use axum::response::Response;
use domain_core::identity::{AggregateId, CommandId, LogicalDestinationId, TenantScope};

/// Preview a republish of delivered events
///
/// Each aggregate is sent again from its first matching event through its latest, with the same ids and bytes. Start it
/// with `POST /bulk/{bulkId}/steps`. If an event is past its requeue horizon, a second operator must approve it first.
#[utoipa::path(post, path = "/internal/operations/messaging/republications", tag = "bulk", request_body = RepublishRequest,
    responses((status = OK, description = "The preview; its `bulkId` is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition"])))]
pub(crate) async fn republish(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<RepublishRequest>,
) -> Result<Response, ApiError> {
    let selection = RepublishSelection {
        filter: filter(request.events.clone())?,
        canary: request.canary,
        rate: request.rate,
        allows_reordering: request.out_of_order,
    };
    let preview = submit(&api.history, &principal, &key, request.why()?, selection);
    Ok(respond(preview.await?.map_err(problem)?))
}

fn filter(events: RepublishFilter) -> Result<port::RepublishFilter, ApiError> {
    if events == RepublishFilter::default() {
        return Err(ApiError::invalid(
            "/events: give at least one of destination, tenant, aggregate, since, until and report",
        ));
    }

    let since = instant("events/since", events.since.as_deref())?;
    let until = instant("events/until", events.until.as_deref())?;
    if since.zip(until).is_some_and(|(since, until)| until <= since) {
        return Err(ApiError::invalid("/events/until: must be later than since"));
    }

    let destination = events.destination.map(LogicalDestinationId::parse);
    let tenant = events.tenant.as_deref().map(TenantScope::from_stored);
    Ok(port::RepublishFilter {
        events: Filter {
            destinations: optional("events/destination", destination)?.map(|value| vec![value]),
            tenants: optional("events/tenant", tenant)?.map(|value| vec![value]),
            aggregate: optional("events/aggregate", events.aggregate.map(AggregateId::parse))?,
            ..Filter::default()
        },
        since,
        until,
        report: optional("events/report", events.report.map(CommandId::parse))?,
    })
}

fn problem(refusal: RepublishRefusal) -> ApiError {
    let code = match refusal {
        RepublishRefusal::Action(refusal) => return refusal.into(),
        RepublishRefusal::TimedOut => return ApiError::invalid(format!("/events: {refusal}")),
        RepublishRefusal::NoEvents | RepublishRefusal::NoReport => Code::NOT_FOUND,
        _ => Code::NO_SUCH_STEP,
    };
    ApiError::detailed(code, format!("Nothing was changed: {refusal}."))
}
