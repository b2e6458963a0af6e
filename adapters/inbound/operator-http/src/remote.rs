//! Outgoing HTTP requests, to a token issuer or a running server.
//!
//! Invariant: requests are limited in time and size.
//! Redirects are not followed, so a token cannot leak to another host.

use application_core::Cause;
use axum::body::Bytes;
use axum::http::{Request, Response};
use library_http::{Client, Diagnosis, Service, Step};
use std::time::Duration;

/// The timeout of a whole request, from the DNS lookup to the last byte.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Sends a request and returns the response, whatever its status.
///
/// # Errors
/// A transport error or timeout. The server may have processed the request.
pub(crate) async fn send(
    request: Request<Vec<u8>>,
    max_bytes: usize,
) -> Result<Response<Bytes>, Cause> {
    Ok(Client::from_environment()?.fetch(request, max_bytes, TIMEOUT).await?)
}

/// Sends a request to a token issuer, and returns the response, whatever its status.
///
/// # Errors
/// A transport error or timeout.
pub(crate) async fn ask_issuer(
    request: Request<Vec<u8>>,
    max_bytes: usize,
    time_limit: Duration,
) -> Result<Response<Bytes>, Diagnosis> {
    let url = request.uri().clone();
    let diagnose = |error: library_http::Error| error.diagnose(Service::TokenIssuer, &url);
    let client = Client::from_environment().map_err(diagnose)?;
    client.fetch(request, max_bytes, time_limit).await.map_err(diagnose)
}

/// Fetches a token issuer's document as text.
///
/// # Errors
/// The request failed or the response is unusable.
pub(crate) async fn get(
    url: &str,
    max_bytes: usize,
    time_limit: Duration,
) -> Result<String, Cause> {
    let request = Request::get(url).body(Vec::new())?;
    let url = request.uri().clone();
    let response = ask_issuer(request, max_bytes, time_limit).await?;
    match response.status().as_u16() {
        200 => Ok(String::from_utf8_lossy(response.body()).into_owned()),
        other => {
            // The general advice for a server that does not answer like a token issuer.
            let diagnosis = library_http::diagnosis(Service::TokenIssuer, Step::Protocol, &url, "");
            Err(format!("the server responded with HTTP status {other}: {diagnosis}").into())
        }
    }
}
