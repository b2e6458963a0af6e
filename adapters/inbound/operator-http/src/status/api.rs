//! The route behind `countersign status`.

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use crate::installation::Installation;
use crate::operator::api::findings::Findings;
use application_core::status::ports::ReportedFinding;
use axum::extract::State;
use axum::{Extension, Json};
use library_operator_api::status::DeploymentStatus;

/// Get the relays, destinations, subscriptions and problems of the whole deployment
#[utoipa::path(get, path = "/internal/operations/messaging/status", tag = "outbox",
    responses((status = OK, description = "The status, whether or not it is healthy", body = DeploymentStatus)),
    security(("token" = ["outbox:read"])))]
pub(crate) async fn deployment_status(
    State(api): State<Api>,
    Who(principal): Who,
    findings: Option<Extension<Findings>>,
    installation: Option<Extension<Installation>>,
) -> Result<Json<DeploymentStatus>, ApiError> {
    // The problems that this process has detected itself.
    let findings = findings.map_or_else(Vec::new, |Extension(current)| current());
    let local = findings.into_iter().map(|(about, finding)| {
        ReportedFinding::new(&finding.code, &about, finding.text, finding.seconds)
    });
    let mut status = DeploymentStatus::from(api.status.read(&principal, local.collect()).await?);
    status.environment = installation.and_then(|Extension(installation)| installation.environment);
    let location = api.view.location();
    status.database = location.map(|(name, server)| format!("{name} on {server}"));
    Ok(Json(status))
}
