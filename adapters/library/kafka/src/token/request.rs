//! The HTTP request that token providers make, and the token that they return.

use domain_core::diagnosis::{Diagnosis, Service};
use secrecy::SecretString;
use std::time::{Duration, SystemTime};

/// The limit for one HTTP request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// A token for SASL `OAUTHBEARER`.
#[derive(Debug, Clone)]
pub(crate) struct Token {
    pub(crate) value: SecretString,
    pub(crate) issued: SystemTime,
    pub(crate) lifetime: Duration,
    /// The name and value of each SASL extension.
    pub(crate) extensions: Vec<[String; 2]>,
}

/// Sends one request to a token issuer, with the environment's proxies and the system's CAs.
pub(super) async fn send(
    request: library_http::Request<library_http::Bytes>,
) -> Result<library_http::Response<library_http::Bytes>, Diagnosis> {
    let url = request.uri().clone();
    let diagnose = |error: library_http::Error| error.diagnose(Service::TokenIssuer, &url);
    let client = library_http::Client::from_environment().map_err(diagnose)?;
    client.fetch(request, MAX_RESPONSE_BYTES, REQUEST_TIMEOUT).await.map_err(diagnose)
}

/// The messages of an error and its causes, on one line.
pub(super) fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
