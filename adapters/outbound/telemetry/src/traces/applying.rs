//! Consumer spans. Each lasts from passing an event to the inbox until its transaction commits or
//! fails.

use super::spans::Spans;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, DeadLetter, Decisions, FailedAttempt, HoldOutcome, Inbox, Received,
    Record,
};
use application_core::store::StoreError;
use domain_core::inbox::{Answer, Trouble};
use opentelemetry::KeyValue;
use opentelemetry::trace::{Span, SpanKind, Status};
use std::sync::Arc;
use std::time::Duration;

/// Wraps a consumer's inbox, which applies each event once. The two methods that apply events get
/// spans, and the others only delegate.
pub(crate) struct TracedInbox {
    pub(crate) inbox: Arc<dyn Inbox>,
    pub(crate) spans: Spans,
}

impl TracedInbox {
    /// Starts a span that ends when it is dropped. `None` unless the event's trace is sampled.
    fn span(&self, event: &Received) -> Option<impl Span + use<>> {
        let record = &event.record;
        let parent = record.headers.traceparent.as_deref();
        self.spans.begin("process", SpanKind::Consumer, &record.topic, parent, || {
            [
                KeyValue::new("messaging.kafka.offset", record.offset),
                KeyValue::new("messaging.message.id", event.event_id.to_string()),
            ]
        })
    }
}

#[async_trait::async_trait]
impl Inbox for TracedInbox {
    async fn attempt(
        &self,
        event: &Arc<Received>,
        info: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        let span = self.span(event);
        let result = self.inbox.attempt(event, info).await;
        if let (Some(mut span), Err(failure)) = (span, &result) {
            span.set_status(Status::error(failure.error.to_string()));
        }
        result
    }

    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError> {
        let mut spans = Vec::new();
        for (index, event) in events.iter().enumerate() {
            spans.extend(self.span(event).map(|span| (index, span)));
        }

        let applied = self.inbox.apply(events).await;
        for (index, mut span) in spans {
            match &applied {
                Err(error) => span.set_status(Status::error(error.to_string())),
                // The inbox may apply only the first events, and answers only for those.
                Ok(answers) if index >= answers.len() => {
                    span.set_status(Status::error("not applied yet; will be retried"))
                }
                Ok(_) => {}
            }
        }
        applied
    }

    fn set_backlog(&self, has_backlog: bool) {
        self.inbox.set_backlog(has_backlog);
    }

    async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError> {
        self.inbox.hold(record, failure).await
    }

    async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError> {
        self.inbox.released(topic, partition).await
    }

    async fn forget(&self, older_than: Duration, limit: u32) -> Result<u64, StoreError> {
        self.inbox.forget(older_than, limit).await
    }

    async fn dead_lettered(&self, record: &Record, letter: &DeadLetter) -> Result<(), StoreError> {
        self.inbox.dead_lettered(record, letter).await
    }

    async fn decisions(&self, topic: &str, partition: i32) -> Result<Decisions, StoreError> {
        self.inbox.decisions(topic, partition).await
    }

    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        self.inbox.erased(records).await
    }
}
