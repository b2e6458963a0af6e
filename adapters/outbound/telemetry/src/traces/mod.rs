//! OpenTelemetry spans for sending and consuming events.
//!
//! Invariant: an event has spans only if the trace that appended it is sampled. The record's trace
//! context is never changed, so the send and process spans are siblings under the application's
//! span. Names and attributes follow OpenTelemetry's messaging conventions.

mod applying;
mod collector;
mod sending;
mod spans;

use application_core::Cause;
use application_core::inbox::ports::Inbox;
use application_core::relay::ports::RelayBroker;
use applying::TracedInbox;
use collector::Collector;
use domain_core::identity::LogicalDestinationId;
use opentelemetry_otlp::{SpanExporter, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector as _};
use opentelemetry_sdk::trace::SdkTracerProvider;
use sending::TracedBroker;
use spans::Spans;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The span exporter. It does nothing unless a collector is configured.
#[derive(Debug, Clone, Default)]
pub struct Traces(Option<Spans>);

impl Traces {
    /// Configures the export from the standard `OTEL_*` variables. Without an endpoint, tracing is
    /// disabled. Call it inside a Tokio runtime.
    ///
    /// # Errors
    /// The exporter or its HTTP client cannot be built from the environment.
    pub fn from_environment() -> Result<Self, Cause> {
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        let has_endpoint = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"]
            .iter()
            .any(|name| !variable(name).is_empty());
        let disabled = variable("OTEL_SDK_DISABLED").eq_ignore_ascii_case("true")
            || variable("OTEL_TRACES_EXPORTER").trim().eq_ignore_ascii_case("none");
        if !has_endpoint || disabled {
            return Ok(Self(None));
        }

        let exporter =
            SpanExporter::builder().with_http().with_http_client(Collector::new()?).build()?;
        // The SDK's default detectors let OTEL_RESOURCE_ATTRIBUTES override OTEL_SERVICE_NAME,
        // which must win.
        let attribute = EnvResourceDetector::new().detect().get(&"service.name".into());
        let service = [Some(variable("OTEL_SERVICE_NAME")), attribute.map(|name| name.to_string())]
            .into_iter()
            .flatten()
            .find(|name| !name.is_empty())
            .unwrap_or_else(|| "countersign".to_owned());

        let resource = Resource::builder().with_service_name(service);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .build();
        Ok(Self(Some(Spans::new(provider))))
    }

    /// Wraps a broker so that each sampled event gets a `send` span, named after its destination's
    /// topic.
    pub fn sending(
        &self,
        broker: Arc<dyn RelayBroker>,
        topics: BTreeMap<LogicalDestinationId, String>,
    ) -> Arc<dyn RelayBroker> {
        match self.0.clone() {
            None => broker,
            Some(spans) => Arc::new(TracedBroker { broker, topics, spans }),
        }
    }

    /// Wraps an inbox so that each sampled event gets a `process` span.
    pub fn applying(&self, inbox: Arc<dyn Inbox>) -> Arc<dyn Inbox> {
        match self.0.clone() {
            None => inbox,
            Some(spans) => Arc::new(TracedInbox { inbox, spans }),
        }
    }

    /// Flushes pending spans and shuts the exporter down. Blocks for a few seconds at most.
    pub fn end(&self) {
        if let Some(spans) = &self.0 {
            spans.end();
        }
    }
}
