//! Implements the relay's `RelayBroker` port on JetStream: publishes batches, and reports whether
//! each stream is usable.
//!
//! Invariant: a lane's batches run one after another, each in its own task, so a batch ends even if
//! its future is never polled.

use super::api::{self, rejected};
use super::binding::Bindings;
use super::monitor::{Monitor, State};
use super::{batch, message};
use crate::Connection;
use application_core::BrokerError;
use application_core::history::ports::reconciliation::LogBounds;
use application_core::jobs::ports::{PartitionOffsets, TopicInspector};
use application_core::relay::ports::{
    Batch, BatchOutcome, DeliveryGenerations, OutboxEvent, PublishResult, RelayBroker, Routes,
    TopicCheck,
};
use application_core::wire::WireRecords;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use domain_core::topic::{StreamSubject, TopicIdentity};
use futures_util::future::BoxFuture;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Publishes the outbox's events to JetStream streams. It needs a tokio runtime.
pub struct JetStream {
    monitor: Arc<Monitor>,
    /// Looks up each event's delivery generation, which rises when an operator sends it again.
    generations: Arc<dyn DeliveryGenerations>,
    /// Each lane's latest batch, by lane number. The lane's next batch waits for it to end.
    latest_batches: Mutex<HashMap<i32, LatestBatch>>,
    /// The destinations to which other outboxes also publish; see [`Self::set_shared`].
    shared_destinations: Mutex<Vec<String>>,
    /// The background task that keeps checking the servers and streams.
    probing: JoinHandle<()>,
}

struct LatestBatch {
    id: [u8; 16],
    /// Receives, when the batch ends, whether all its events were acknowledged.
    is_complete: oneshot::Receiver<bool>,
}

impl JetStream {
    /// Checks the streams once, and keeps checking them.
    /// An outage is not an error; the lanes report it.
    pub async fn start(
        connection: Connection,
        bindings: Bindings,
        generations: Arc<dyn DeliveryGenerations>,
    ) -> Self {
        let monitor = Arc::new(Monitor::new(State::new(connection, bindings).await));
        Self {
            probing: tokio::spawn(Arc::clone(&monitor).run()),
            monitor,
            generations,
            latest_batches: Mutex::default(),
            shared_destinations: Mutex::default(),
        }
    }

    /// Switches to another connection and other bindings.
    /// In-flight batches finish on the previous ones.
    ///
    /// # Errors
    /// The new connection does not reach JetStream, or does not reach a stream that is in use.
    /// Nothing changes then.
    pub async fn reload(&self, connection: Connection, bindings: Bindings) -> Result<(), Failure> {
        let current = self.monitor.state();
        let next = State::new(connection, bindings).await;
        next.probe.servers()?;

        // A destination that works now, and whose binding stays, must reach the same stream.
        for (destination, binding) in next.bindings.iter() {
            if current.bindings.get(destination) == Some(binding)
                && let Ok(in_use) = current.probe.stream(destination)
                && next.probe.stream(destination)?.identity != in_use.identity
            {
                let reason = format!(
                    "the new servers have another stream named {}; restart the relay to move to it",
                    binding.stream
                );
                return Err(rejected(FailureClass::DestinationChanged, reason));
            }
        }

        self.monitor.replace(next);
        Ok(())
    }

    /// Sets the destinations to whose subjects other outboxes publish under the same name.
    pub fn set_shared(&self, destinations: Vec<String>) {
        *self.shared_destinations.lock().unwrap_or_else(PoisonError::into_inner) = destinations;
    }

    /// By destination, the stream settings that risk losing delivered messages, as of the last
    /// probe.
    pub fn warnings(&self) -> Vec<(LogicalDestinationId, String)> {
        let state = self.monitor.state();
        let warning = |id: &LogicalDestinationId| {
            Some((id.clone(), state.probe.stream(id).ok()?.warning.clone()?))
        };
        state.bindings.keys().filter_map(warning).collect()
    }

    async fn stream_info(&self, topic: &str) -> Option<api::StreamInfo> {
        let state = self.monitor.state();
        let target = StreamSubject::parse(topic)?;
        api::stream_info(&state.connection, target.stream).await.ok()
    }
}

impl Drop for JetStream {
    fn drop(&mut self) {
        self.probing.abort();
    }
}

#[async_trait::async_trait]
impl RelayBroker for JetStream {
    fn publish(&self, mut batch: Batch) -> BoxFuture<'static, PublishResult> {
        let records = std::mem::take(&mut batch.records);
        let called_at = Instant::now();
        let monitor = Arc::clone(&self.monitor);
        let generations = Arc::clone(&self.generations);
        let (completed, is_complete) = oneshot::channel();
        let id = batch.batch_id;
        let previous = (self.latest_batches.lock())
            .unwrap_or_else(PoisonError::into_inner)
            .insert(batch.lane.number, LatestBatch { id, is_complete });

        let task = tokio::spawn(async move {
            let result = send(&monitor, &*generations, &batch, &records, previous, called_at)
                .await
                .unwrap_or_else(|failure| PublishResult::nothing(batch::failed(failure)));
            if matches!(result.end, BatchOutcome::Failed(_)) {
                monitor.probe_now.notify_one();
            }
            let _ = completed.send(result.end == BatchOutcome::Complete);
            result
        });

        Box::pin(async move {
            task.await.unwrap_or_else(|_| {
                let reason = "the NATS client is shutting down";
                let closed =
                    Failure::new(Certainty::Indeterminate, FailureClass::ClientClosed, reason);
                PublishResult::nothing(batch::failed(closed))
            })
        })
    }

    fn reachable(&self) -> Result<(), Failure> {
        let state = self.monitor.state();
        state.probe.servers()?;
        if state.connection.is_connected() {
            return Ok(());
        }
        self.monitor.probe_now.notify_one();
        Err(super::api::unsent(&state.connection.outage()))
    }

    /// Any partition is ready: a destination that has moved here from Kafka keeps its old lanes.
    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.reachable()?;
        let state = self.monitor.state();
        state.probe.stream(&lane.destination).map(drop)
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        Some(Arc::clone(&self.monitor.state().routes))
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        match self.monitor.refresh().await.probe.stream(&lane.destination) {
            Ok(_) => TopicCheck::AsBound,
            Err(failure) => TopicCheck::Changed(failure),
        }
    }

    /// Only a broker inside the database publishes when the relay records a batch's result.
    fn publishes_on_settle(&self) -> bool {
        false
    }
}

/// Sends a batch once the lane's previous one has ended. After an error, nothing was sent.
/// `called_at` is when the relay passed the batch, from which the result's durations are measured.
async fn send(
    monitor: &Monitor,
    generations: &dyn DeliveryGenerations,
    batch: &Batch,
    records: &WireRecords,
    previous: Option<LatestBatch>,
    called_at: Instant,
) -> Result<PublishResult, Failure> {
    // Read while the previous batch is in flight. No operator action changes an in-flight event.
    let positions: Vec<_> = batch.events.iter().map(|event| event.position).collect();
    let generations = generations.generations(&positions).await;
    let completed_batch_id = match previous {
        Some(LatestBatch { id, is_complete }) => (is_complete.await == Ok(true)).then_some(id),
        None => None,
    };
    // `follows` names the batch that was in flight when the relay passed this one. Sending behind
    // an incomplete batch would leave a gap. After `Short`, the relay sends the events again.
    if batch.follows.is_some() && batch.follows != completed_batch_id {
        return Ok(PublishResult::nothing(BatchOutcome::Short));
    }

    let generations = generations.map_err(|error| {
        let reason = format!("cannot read the batch's delivery generations: {error}");
        rejected(FailureClass::Unknown, reason)
    })?;

    let state = monitor.state();
    let destination = &batch.lane.destination;
    let stream = state.probe.stream(destination)?;
    let connection = &state.connection;
    let binding = &state.bindings[destination];
    let headers_of = |event: &OutboxEvent| {
        let generation = generations.get(&event.position);
        message::headers(
            event,
            records.get(&event.position),
            generation,
            &binding.stream,
            stream.max_message_bytes,
        )
    };

    let time_until_send = called_at.elapsed();
    let (offsets, end) =
        batch::publish(connection, binding, &stream.domain, &batch.events, headers_of).await;
    Ok(PublishResult {
        offsets,
        end,
        producer: "jetstream".into(),
        send: time_until_send,
        took: called_at.elapsed(),
    })
}

#[async_trait::async_trait]
impl TopicInspector for JetStream {
    fn topics(&self) -> Vec<(String, String)> {
        let state = self.monitor.state();
        state.bindings.iter().map(|(id, binding)| (id.to_string(), binding.topic())).collect()
    }

    async fn identify(&self, topic: &str) -> Option<TopicIdentity> {
        Some(self.stream_info(topic).await?.identity())
    }

    async fn log_bounds(&self, topic: &str) -> Option<LogBounds> {
        let read_at = Instant::now();
        let info = self.stream_info(topic).await?;
        Some(LogBounds {
            read_at,
            identity: info.identity(),
            starts: vec![info.start_offset()],
            ends: vec![info.state.last_seq + 1],
            cleanup: info.cleanup(),
            size_limit: info.size_limit(),
        })
    }

    fn is_shared(&self, destination: &str) -> bool {
        let shared_destinations =
            self.shared_destinations.lock().unwrap_or_else(PoisonError::into_inner);
        shared_destinations.iter().any(|candidate| candidate == destination)
    }

    async fn group_offsets(
        &self,
        _topic: &str,
        _group: &str,
        _partitions: i32,
    ) -> Result<(TopicIdentity, Vec<PartitionOffsets>), BrokerError> {
        Err(BrokerError::new("a relay for JetStream cannot read a Kafka consumer group"))
    }

    /// `group_offsets` opens no connection, so there is none to close.
    fn disconnect(&self) {}

    fn allows_compaction(&self, _destination: &str) -> bool {
        false
    }
}
