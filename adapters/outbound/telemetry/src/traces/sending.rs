//! Producer spans. Each lasts from passing an event to the broker client until its batch has a
//! result.

use super::spans::Spans;
use application_core::relay::ports::{
    Batch, BatchOutcome, PublishResult, RelayBroker, Routes, TopicCheck,
};
use domain_core::failure::Failure;
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use domain_core::topic::StreamSubject;
use futures_util::future::BoxFuture;
use opentelemetry::KeyValue;
use opentelemetry::trace::{Span as _, SpanKind, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

/// Wraps the relay's broker. `publish` gets spans, and the other methods only delegate.
/// A batch belongs to one *lane*: a partition of a destination's topic.
pub(crate) struct TracedBroker {
    pub(crate) broker: Arc<dyn RelayBroker>,
    pub(crate) topics: BTreeMap<LogicalDestinationId, String>,
    pub(crate) spans: Spans,
}

#[async_trait::async_trait]
impl RelayBroker for TracedBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let lane = &batch.lane;
        let topic = self.topics.get(&lane.destination).map_or("", String::as_str);
        let offset_attribute = match StreamSubject::parse(topic) {
            Some(_) => "messaging.nats.stream.sequence",
            None => "messaging.kafka.offset",
        };
        // When PostgreSQL is the broker, an event gets its offset only once the batch's result is
        // stored, which is after its span has ended.
        let assigns_offsets_later = self.publishes_on_settle();

        // Only sampled events have a span, so each span is kept with its event's index.
        let mut spans = Vec::new();
        for (index, event) in batch.events.iter().enumerate() {
            let span = self.spans.begin(
                "send",
                SpanKind::Producer,
                topic,
                event.traceparent.as_deref(),
                || {
                    [
                        KeyValue::new(
                            "messaging.destination.partition.id",
                            lane.partition.to_string(),
                        ),
                        KeyValue::new("messaging.message.id", event.event_id.to_string()),
                    ]
                },
            );
            spans.extend(span.map(|span| (index, span)));
        }

        let started_at = now();
        let publishing = self.broker.publish(batch);
        if spans.is_empty() {
            return publishing;
        }

        Box::pin(async move {
            let published = publishing.await;
            for (index, mut span) in spans {
                // The acknowledged events are the first of the batch, and each has an offset.
                // `end` says why any others have none.
                match (published.offsets.get(index), &published.end) {
                    (Some(_), _) if assigns_offsets_later => {}
                    (Some(offset), _) => {
                        span.set_attribute(KeyValue::new(offset_attribute, *offset))
                    }
                    (None, BatchOutcome::Refused(failure)) => mark_failed(&mut span, failure),
                    (None, BatchOutcome::Failed(fault)) => mark_failed(&mut span, &fault.failure),
                    (None, BatchOutcome::Complete | BatchOutcome::Short) => {
                        span.set_status(Status::error("not sent yet; will be retried"))
                    }
                }

                // This future may be polled long after the broker has responded.
                span.end_with_timestamp(started_at + published.took);
            }
            published
        })
    }

    fn publishes_on_settle(&self) -> bool {
        self.broker.publishes_on_settle()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.broker.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.broker.ready(lane)
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        self.broker.routes()
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.broker.check_topic(lane).await
    }
}

fn mark_failed(span: &mut impl opentelemetry::trace::Span, failure: &Failure) {
    span.set_attribute(KeyValue::new("error.type", failure.code()));
    span.set_status(Status::error(failure.reason.clone()));
}

/// Spans use the wall clock, because the collector combines those of several machines.
#[expect(clippy::disallowed_methods, reason = "span timestamps are compared across machines")]
fn now() -> SystemTime {
    SystemTime::now()
}
