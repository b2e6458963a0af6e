//! Starts the operator API and console.
//!
//! Invariant: the endpoint listens only where the profile says so, and every request for data needs
//! a token.

use crate::config::Profile;
use crate::runtime::Runtime;
use anyhow::Context as _;
use application_core::health::{HealthMonitor, Reason};
use application_core::operator::Principal;
use domain_core::identity::OperatorId;
use inbound_operator_http::{Authenticator, Installation, OperatorServer};
use inbound_operator_http::{Finding, Findings};
use outbound_persistence_postgres::PostgresStore;
use sessions_core::Host;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;

/// Starts the endpoint if the profile has `operators.listen`. It serves until it is dropped.
/// `installation` has the deployment's name and broker, which the API reports.
pub(crate) async fn start(
    profile: &Profile,
    store: &Arc<PostgresStore>,
    runtime: &Runtime,
    installation: Installation,
) -> anyhow::Result<Option<OperatorServer>> {
    let Some(configured) = &profile.operators else {
        return Ok(None);
    };

    let operators = inbound_operator_http::Api::new(store);
    // Besides plain requests, the API accepts operator commands through durable sessions.
    let commands = Host::new(store.clone(), [sessions_core::operators()]);
    let (authenticator, token) = authenticator(profile)?;
    let authenticator = authenticator.reporting_to(&runtime.health);
    let routes = inbound_operator_http::surface(
        operators,
        commands,
        authenticator,
        findings(&runtime.health),
    );

    let server = OperatorServer::start(configured.listen, installation.describe(routes))
        .await
        .with_context(|| format!("operators.listen: cannot bind {}", configured.listen))?;
    tracing::info!(address = %server.address(), "operator API and console listening");

    if let Some(token) = token {
        // The token bypasses the log, which may be shipped elsewhere.
        let address = local_address(server.address());
        let lines = format!(
            "COUNTERSIGN_SERVER=http://{address} COUNTERSIGN_TOKEN={token}\n\
             In a browser: http://{address}/console/sign-in?token={token}\n"
        );
        // Standard error is unbuffered, so `writeln!` would let a script read half of a line.
        io::stderr().write_all(lines.as_bytes())?;
    }
    Ok(Some(server))
}

/// Where a client on this host reaches a listener. Several browsers refuse `0.0.0.0` and `[::]`.
fn local_address(listener: SocketAddr) -> String {
    if listener.ip().is_unspecified() {
        format!("localhost:{}", listener.port())
    } else {
        listener.to_string()
    }
}

/// A function that lists the process's current health problems, as `countersign describe` does.
/// Each comes with its subject, and in the API's form.
fn findings(health: &Arc<HealthMonitor>) -> Findings {
    let health = Arc::clone(health);
    let for_api = |reason: Reason| {
        let found = reason.finding;
        let finding = Finding::new(found.code, &found.about, found.text, reason.seconds);
        (found.about, finding)
    };
    Arc::new(move || health.report().reasons.into_iter().map(for_api).collect())
}

/// Trusts the configured issuer, or else generates one development token.
fn authenticator(profile: &Profile) -> anyhow::Result<(Authenticator, Option<String>)> {
    if let Some(authenticator) = profile.authenticator() {
        return Ok((authenticator, None));
    }
    let token = uuid::Uuid::new_v4().simple().to_string();
    let developer = Principal::owner(OperatorId::parse("developer")?);
    Ok((Authenticator::for_one(&token, developer), Some(token)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_localhost_for_a_listener_on_every_interface() {
        for (listener, expected) in [
            ("0.0.0.0:8085", "localhost:8085"),
            ("[::]:8085", "localhost:8085"),
            ("127.0.0.1:8085", "127.0.0.1:8085"),
            ("[::1]:8085", "[::1]:8085"),
        ] {
            assert_eq!(local_address(listener.parse().unwrap()), expected);
        }
    }
}
