//! Spans of what becomes of events, for whoever collects traces.
//!
//! Invariant: an event has spans only if its writer's trace is sampled; every other one costs a look at its context. That
//! context stays in the record as it was, and each span is its child: sending and applying stand side by side below the
//! append. Names and attributes are those of OpenTelemetry's conventions for messaging.
#![forbid(unsafe_code)]

mod applying;
mod collector;
mod sending;
mod spans;

use application_core::Cause;
use application_core::inbox::ports::Inbox;
use application_core::relay::ports::Broker;
use applying::Applying;
use collector::Collector;
use domain_core::identity::LogicalDestinationId;
use opentelemetry_otlp::{SpanExporter, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector as _};
use opentelemetry_sdk::trace::SdkTracerProvider;
use sending::Sending;
use spans::Spans;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Where spans go, if anywhere.
#[derive(Debug, Clone)]
pub struct Traces(Option<Spans>);

impl Traces {
    /// To the collector that OpenTelemetry's own variables name; to nobody where they name none. Needs a runtime.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn from_environment() -> Result<Self, Cause> {
        let says = |name: &str| std::env::var(name).unwrap_or_default();
        let named = [
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
            "OTEL_EXPORTER_OTLP_ENDPOINT",
        ]
        .iter()
        .any(|name| !says(name).is_empty());
        let disabled = says("OTEL_SDK_DISABLED").eq_ignore_ascii_case("true")
            || says("OTEL_TRACES_EXPORTER")
                .trim()
                .eq_ignore_ascii_case("none");
        if !named || disabled {
            return Ok(Self(None));
        }
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(Collector::new()?)
            .build()?;
        // The SDK's default detectors let OTEL_RESOURCE_ATTRIBUTES override OTEL_SERVICE_NAME, which must win.
        let attribute = EnvResourceDetector::new()
            .detect()
            .get(&"service.name".into());
        let service = [
            Some(says("OTEL_SERVICE_NAME")),
            attribute.map(|name| name.to_string()),
        ]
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

    /// The same broker, with a span for each record. Destinations are shown by their topics.
    pub fn sending(
        &self,
        broker: Arc<dyn Broker>,
        topics: BTreeMap<LogicalDestinationId, String>,
    ) -> Arc<dyn Broker> {
        match self.0.clone() {
            None => broker,
            Some(spans) => Arc::new(Sending {
                broker,
                topics,
                spans,
            }),
        }
    }

    /// The same inbox, with a span for each event that a handler is given.
    pub fn applying(&self, inbox: Arc<dyn Inbox>) -> Arc<dyn Inbox> {
        match self.0.clone() {
            None => inbox,
            Some(spans) => Arc::new(Applying { inbox, spans }),
        }
    }

    /// Sends what was not sent yet. Blocks until it is, for some seconds at most.
    pub fn end(&self) {
        if let Some(spans) = &self.0 {
            spans.end();
        }
    }
}
