//! Serves liveness, readiness and metrics on `metrics.listen`, and on a Unix socket. The socket
//! also serves the *descriptor*: the build and settings that `countersign describe` prints.
//!
//! Invariant: every endpoint is read-only, and the network address reveals no configuration.

use crate::config::Profile;
use crate::runtime::descriptor::Descriptor;
use anyhow::Context as _;
use application_core::health::{About, Finding, HealthMonitor, Role};
use domain_core::severity::code;
use inbound_operator_http::{Answer, Body, LocalServer, OperatorServer, Page, pages};
use outbound_telemetry::Metrics;
use std::sync::Arc;

/// Serves until it is dropped.
pub(crate) struct StatusEndpoints {
    _local: Option<LocalServer>,
    _network: Option<OperatorServer>,
}

impl StatusEndpoints {
    /// Starts serving. Failing to create the local socket is only a warning.
    ///
    /// # Errors
    /// If `metrics.listen` cannot be bound.
    pub(crate) async fn open(
        profile: &Profile,
        descriptor: &Descriptor,
        health: &Arc<HealthMonitor>,
        metrics: &Arc<Metrics>,
    ) -> anyhow::Result<Self> {
        let mut routes = public_routes(health, metrics);
        #[cfg(feature = "qualification")]
        routes.extend(crate::runtime::fault::panicking_page());

        let network = match profile.metrics {
            Some(address) => {
                let server = OperatorServer::start(address, pages(routes.clone())).await;
                Some(server.with_context(|| format!("metrics.listen: cannot bind {address}"))?)
            }
            None => None,
        };

        let descriptor = descriptor.clone();
        let monitor = Arc::clone(health);
        routes.push((
            "/descriptor",
            Arc::new(move || {
                let json = serde_json::to_string(&descriptor.with(monitor.report()));
                answer(json.is_ok(), json.unwrap_or_default())
            }),
        ));

        let folder = &profile.runtime_directory;
        let local = LocalServer::start(folder, routes);
        if let Err(error) = &local {
            let text = format!(
                "cannot create the status socket in {}, so `countersign describe` will not find this process: {error}; \
                 set runtime-directory to a writable directory",
                folder.display()
            );
            let code = code::NO_SOCKET;
            let about = About::Whole("status socket");
            tracing::warn!(code, "{text}");
            health.set_findings("status socket", vec![Finding { code, about, stops: &[], text }]);
        }
        Ok(Self { _local: local.ok(), _network: network })
    }
}

fn public_routes(health: &Arc<HealthMonitor>, metrics: &Arc<Metrics>) -> Vec<(&'static str, Page)> {
    let metrics = Arc::clone(metrics);
    vec![
        ("/livez", Arc::new(|| answer(true, "{}".to_owned()))),
        // Each *role* is one kind of work for which a process can be ready or not.
        ("/readyz", readiness(&Role::OWN_WORK, health, Some(metrics.clone()))),
        ("/readyz/relay", readiness(&[Role::Relay], health, None)),
        ("/readyz/consumer", readiness(&[Role::Consumer], health, None)),
        ("/readyz/producer", readiness(&[Role::Producer], health, None)),
        ("/readyz/append", readiness(&[Role::Append], health, None)),
        ("/metrics", Arc::new(move || Answer { yes: true, body: Body::Metrics(metrics.encode()) })),
    ]
}

/// Succeeds if all these roles are ready, and the NATS executor of `metrics`, if there is one. The
/// body lists every finding, whichever role it affects.
fn readiness(
    required: &'static [Role],
    health: &Arc<HealthMonitor>,
    metrics: Option<Arc<Metrics>>,
) -> Page {
    let health = Arc::clone(health);
    Arc::new(move || {
        let report = health.report();
        let roles = report.roles;
        let reasons = report.reasons;
        let nats = metrics.as_ref().and_then(|metrics| metrics.is_nats_ready());
        let yes = required.iter().all(|role| roles[role]) && nats != Some(false);
        let mut json = serde_json::json!({ "ready": yes, "roles": roles, "reasons": reasons });
        if let Some(nats) = nats {
            json["nats"] = nats.into();
        }
        answer(yes, json.to_string())
    })
}

/// A JSON response with the status 200 if `yes`, and otherwise 503.
fn answer(yes: bool, json: String) -> Answer {
    let body = Body::Json(json);
    Answer { yes, body }
}
