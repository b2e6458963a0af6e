//! The HTTP request that token providers make, and the token that they return.

use domain_core::diagnosis::{Diagnosis, Service};
use secrecy::SecretString;
use std::time::{Duration, SystemTime};

/// The limit for one HTTP request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 256 << 10;

#[derive(Debug, Clone)]
pub(crate) struct Token {
    pub(crate) value: SecretString,
    pub(crate) issued: SystemTime,
    pub(crate) lifetime: Duration,
    pub(crate) extensions: Vec<[String; 2]>,
}

pub(super) async fn send(
    request: library_http::Request<library_http::Bytes>,
) -> Result<library_http::Response<library_http::Bytes>, Diagnosis> {
    let url = request.uri().clone();
    let diagnose = |error: library_http::Error| error.diagnose(Service::TokenIssuer, &url);
    let client = library_http::Client::from_environment().map_err(diagnose)?;
    client.fetch(request, MAX_RESPONSE_BYTES, REQUEST_TIMEOUT).await.map_err(diagnose)
}

pub(super) fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
