//! The HTTP client that exports spans to the OTLP collector.
//!
//! Invariant: a collector outage loses only spans, and is logged once.

use application_core::Cause;
use application_core::inbox::consume::chain;
use library_http::Client;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct Collector {
    client: Client,
    /// The SDK exports from a thread that has no Tokio runtime.
    runtime: Handle,
    is_failing: AtomicBool,
}

impl Collector {
    pub(crate) fn new() -> Result<Self, Cause> {
        Ok(Self {
            client: Client::from_environment()?,
            runtime: Handle::current(),
            is_failing: AtomicBool::new(false),
        })
    }
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let route = client.route(request.uri());
        let sending = self
            .runtime
            .spawn(async move { client.fetch(request, MAX_RESPONSE_BYTES, EXPORT_TIMEOUT).await });
        let sent = sending.await?;
        let failure = match &sent {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("the collector responded with {}", response.status())),
            Err(error) => Some(chain(error)),
        };

        let was_failing = self.is_failing.swap(failure.is_some(), Ordering::Relaxed);
        if let (false, Some(failure)) = (was_failing, failure) {
            tracing::warn!(
                route,
                error = failure,
                "cannot export traces; check the collector and OTEL_EXPORTER_OTLP_ENDPOINT"
            );
        }
        Ok(sent?)
    }
}
