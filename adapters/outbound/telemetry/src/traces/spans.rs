//! Creates spans as children of the trace context in which an event was appended.

use domain_core::topic::{LogTopic, StreamSubject};
use opentelemetry::trace::{
    SpanBuilder, SpanContext, SpanId, SpanKind, TraceContextExt as _, TraceFlags, TraceId,
    TraceState, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, Span};

#[derive(Debug, Clone)]
pub(crate) struct Spans {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl Spans {
    pub(crate) fn new(provider: SdkTracerProvider) -> Self {
        let tracer = provider.tracer("countersign");
        Self { provider, tracer }
    }

    pub(crate) fn end(&self) {
        // `Collector` has already logged any export failure.
        let _ = self.provider.shutdown();
    }

    /// Starts a span that ends when it is dropped. Returns `None` unless `traceparent` is sampled.
    pub(crate) fn begin(
        &self,
        operation: &'static str,
        kind: SpanKind,
        topic: &str,
        traceparent: Option<&str>,
        attributes: impl FnOnce() -> [KeyValue; 2],
    ) -> Option<Span> {
        let parent = Context::new().with_remote_span_context(sampled(traceparent?)?);

        // The form of the topic's name tells the broker: `STREAM/SUBJECT` for JetStream, and
        // `@NAME` for a log in PostgreSQL.
        let (system, topic) = match StreamSubject::parse(topic) {
            Some(target) => ("nats", target.subject),
            None if LogTopic::parse(topic).is_some() => ("postgresql", topic),
            None => ("kafka", topic),
        };

        let common = [
            KeyValue::new("messaging.system", system),
            KeyValue::new("messaging.operation.name", operation),
            KeyValue::new("messaging.operation.type", operation),
            KeyValue::new("messaging.destination.name", topic.to_owned()),
        ];
        let span = SpanBuilder::from_name(format!("{operation} {topic}"))
            .with_kind(kind)
            .with_attributes(common.into_iter().chain(attributes()));
        Some(span.start_with_context(&self.tracer, &parent))
    }
}

/// Parses a W3C `traceparent` header. Returns `None` if it cannot be parsed or is not sampled.
fn sampled(traceparent: &str) -> Option<SpanContext> {
    let mut parts = traceparent.split('-').skip(1);
    let trace = parts.next()?;
    let span = parts.next()?;
    let flags = parts.next()?;
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    if !flags.is_sampled() {
        return None;
    }

    let trace = TraceId::from_hex(trace).ok()?;
    let span = SpanId::from_hex(span).ok()?;
    let is_remote = true;
    Some(SpanContext::new(trace, span, flags, is_remote, TraceState::NONE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continues_only_sampled_traces() {
        let parent =
            |flags: &str| format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}");
        let context = sampled(&parent("01")).unwrap();
        assert_eq!(context.span_id().to_string(), "00f067aa0ba902b7");
        assert!(context.is_remote());
        assert!(sampled(&parent("03")).is_some());
        for other in [&parent("00"), &parent("02"), "", "00", "00-x-y-01"] {
            assert!(sampled(other).is_none(), "{other}");
        }
    }
}
