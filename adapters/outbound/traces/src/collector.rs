//! The way to the collector.
//!
//! Invariant: a collector that is away costs spans and nothing else, and is complained of once.

use application_core::Cause;
use application_core::inbox::consume::chain;
use library_http::Client;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

/// What the collector may take for one batch.
const PATIENCE: Duration = Duration::from_secs(10);
/// Size limit of the collector's response.
const RESPONSE_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct Collector {
    client: Client,
    /// Batches are sent by a thread without a runtime of its own.
    runtime: Handle,
    away: AtomicBool,
}

impl Collector {
    pub(crate) fn new() -> Result<Self, Cause> {
        Ok(Self {
            client: Client::from_environment()?,
            runtime: Handle::current(),
            away: AtomicBool::new(false),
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
            .spawn(async move { client.fetch(request, RESPONSE_BYTES, PATIENCE).await });
        let sent = sending.await?;
        let trouble = match &sent {
            Ok(answer) if answer.status().is_success() => None,
            Ok(answer) => Some(format!("the collector responded with {}", answer.status())),
            Err(error) => Some(chain(error)),
        };
        let away = self.away.swap(trouble.is_some(), Ordering::Relaxed);
        if let (false, Some(trouble)) = (away, trouble) {
            tracing::warn!(
                route,
                error = trouble,
                "cannot export traces; check the collector and OTEL_EXPORTER_OTLP_ENDPOINT"
            );
        }
        Ok(sent?)
    }
}
