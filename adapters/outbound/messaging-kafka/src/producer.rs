//! One librdkafka producer: enqueues records and awaits their delivery reports.
//!
//! Invariant: enqueueing never blocks. Closing the client takes up to a second, so its polling
//! thread does that after the last batch has completed.

use crate::cluster::ClusterStatus;
use crate::configuration::{Role, Setup};
use crate::reports::{RecordError, Reports, SendOutcome, Tag};
use application_core::relay::ports::{Batch, OutboxEvent};
use application_core::wire::{WireRecord, WireRecords};
use domain_core::envelope::Envelope;
use domain_core::failure::{Certainty, Failure, FailureClass};
use library_kafka::{ClientWatch, Phase, creation_failure, failure};
use rdkafka::client::Client;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig};
use rdkafka::types::RDKafkaErrorCode as Code;
use shared_contract::header;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// rdkafka spins through the last millisecond of each poll, so the 100 ms of its `ThreadedProducer`
/// cost 1% of a core. Reports are handled as they arrive, whatever this is.
const POLL: Duration = Duration::from_secs(1);

/// A librdkafka client with its delivery reports.
pub(crate) struct Producer {
    /// The name stored with each batch: `kafka-<creation time>-<number>`.
    pub(crate) name: Arc<str>,
    /// Counts the producers of this process, from 1.
    pub(crate) number: u64,
    deadline: Duration,
    /// Shared only with its background threads.
    client: Arc<BaseProducer<Reports>>,
    /// Becomes true when the producer must be replaced.
    outdated: watch::Receiver<bool>,
    checks: JoinHandle<()>,
}

pub(crate) struct Record<'r> {
    pub(crate) topic: &'r str,
    pub(crate) partition: Option<i32>,
    pub(crate) key: Option<&'r [u8]>,
    pub(crate) value: Option<&'r [u8]>,
    pub(crate) headers: OwnedHeaders,
    /// Milliseconds since the Unix epoch.
    pub(crate) timestamp: Option<i64>,
}

/// Enqueued records whose delivery reports can be awaited.
pub(crate) struct PendingSend {
    producer: Arc<Producer>,
    tag: Tag,
    receiver: oneshot::Receiver<SendOutcome>,
    pub(crate) since: Instant,
}

impl Producer {
    /// Creates a client, which connects in the background.
    pub(crate) fn start(
        Setup { configuration, options }: &Setup,
        role: Role,
        cluster: &Arc<ClusterStatus>,
    ) -> Result<Arc<Self>, Failure> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let mut config = configuration.client_config(role, options.compression);
        let connection = &configuration.connection;
        let explain = |error| creation_failure(&error);
        let health = ClientWatch::new(connection, &mut config).map_err(explain)?;

        let reports = Reports::new(Arc::clone(cluster), Arc::clone(&health));
        let client = connection.create(&config, reports, BaseProducer::client).map_err(explain)?;
        poll_in_background(Arc::clone(&client)).map_err(explain)?;

        let topic = configuration
            .destinations
            .values()
            .next()
            .map(|binding| binding.topic.clone())
            .unwrap_or_default();

        let owner = Arc::downgrade(&client);
        let cluster = Arc::clone(cluster);
        let (expire, outdated) = watch::channel(false);
        let checks = tokio::spawn(async move {
            health.outdated(owner, BaseProducer::client, &topic).await;
            expire.send_replace(true);
            cluster.request_probe(None);
        });

        let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Ok(Arc::new(Self {
            name: format!("kafka-{seconds}-{number}").into(),
            number,
            deadline: configuration.deadline(),
            client,
            outdated,
            checks,
        }))
    }

    pub(crate) fn client(&self) -> &Client<Reports> {
        self.client.client()
    }

    /// The cluster id in the latest metadata that this client has received. Does not block.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        library_kafka::cluster_id(self.client(), Duration::ZERO)
    }

    /// Whether it has reached another cluster than the listed brokers'.
    pub(crate) fn is_foreign(&self) -> bool {
        self.reports().watch.is_foreign(self.client())
    }

    /// Asks the partition's leader for its cluster id, so that `is_foreign` also covers its past
    /// acknowledgements.
    pub(crate) async fn confirm_leader(&self, topic: &str, partition: i32) {
        self.reports()
            .watch
            .confirm_leader(&self.client, BaseProducer::client, topic, partition)
            .await;
    }

    /// Whether it may be given further batches.
    pub(crate) fn is_usable(&self) -> bool {
        self.fatal().is_none() && !*self.outdated.borrow()
    }

    /// Completes when it has been replaced, and cannot be expected to deliver its records.
    async fn lost(&self) {
        let is_outdated = self.outdated.clone().wait_for(|outdated| *outdated).await.is_ok();
        if !is_outdated || !self.reports().watch.is_lost() {
            std::future::pending().await
        }
    }

    pub(crate) fn reports(&self) -> &Reports {
        self.client().context()
    }

    /// The number of enqueued records without a delivery report.
    pub(crate) fn in_flight(&self) -> u64 {
        self.client.in_flight_count().max(0).unsigned_abs().into()
    }

    /// The client's fatal error, if any. After one, it accepts no more records.
    pub(crate) fn fatal(&self) -> Option<Code> {
        self.client().fatal_error().map(|(code, _)| code)
    }

    /// Enqueues as many of a batch's events as [`Reports::send_limit`] allows, up to `max_records`.
    pub(crate) fn send_batch(
        self: &Arc<Self>,
        topic: &str,
        batch: &Batch,
        formatted: &WireRecords,
        max_records: usize,
    ) -> PendingSend {
        let lane = &batch.lane;
        let allowed = self.reports().send_limit(lane.number, batch.follows).min(max_records);
        let lane_batch = Some((lane.number, batch.batch_id));
        self.enqueue(lane_batch, topic, lane.partition, &batch.events, formatted, allowed)
    }

    /// Enqueues up to `allowed` events, stopping at a full queue or a rejected record. `lane_batch`
    /// is the lane number and batch id, if the lane's next batch depends on this one.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        lane_batch: Option<(i32, [u8; 16])>,
        topic: &str,
        partition: i32,
        events: &[OutboxEvent],
        formatted: &WireRecords,
        allowed: usize,
    ) -> PendingSend {
        let allowed = allowed.min(events.len());
        // Build all records first. One that missed `linger.ms` would go into a second Kafka batch,
        // which has to wait for the first to be acknowledged.
        let records: Vec<_> = events[..allowed]
            .iter()
            .map(|event| match formatted.get(&event.position) {
                Some(wire) => Ok(formatted_record(topic, partition, wire)),
                None => record(topic, partition, event),
            })
            .collect();

        let pending = self.begin(lane_batch, allowed);
        let mut enqueued = 0;
        let mut refused = None;
        for record in records {
            let sent = record.and_then(|record| {
                let sent = self.send(pending.tag + enqueued, record);
                sent.map_err(|code| RecordError { code, failure: failure(code, Phase::Send, None) })
            });

            match sent {
                Ok(()) => enqueued += 1,
                Err(record_error) if record_error.code == Code::QueueFull => break,
                Err(record_error) => {
                    refused = Some(record_error);
                    break;
                }
            }
        }

        let complete = enqueued == events.len();
        self.reports().enqueued(pending.tag, enqueued, complete, refused);
        pending
    }

    /// Enqueues a single record that belongs to no lane.
    pub(crate) fn send_one(self: &Arc<Self>, record: Record<'_>) -> PendingSend {
        let pending = self.begin(None, 1);
        let refused = self
            .send(pending.tag, record)
            .err()
            .map(|code| RecordError { code, failure: failure(code, Phase::Send, None) });
        let enqueued = usize::from(refused.is_none());
        self.reports().enqueued(pending.tag, enqueued, true, refused);
        pending
    }

    fn begin(self: &Arc<Self>, lane_batch: Option<(i32, [u8; 16])>, records: usize) -> PendingSend {
        let (tag, receiver) = self.reports().begin(lane_batch, records);
        PendingSend { producer: Arc::clone(self), tag, receiver, since: Instant::now() }
    }

    /// A record without a timestamp gets the current time. This keeps the topic's timestamp limits
    /// and retention from discarding an event that is misdated or has been pending for a long time.
    fn send(&self, tag: Tag, record: Record<'_>) -> Result<(), Code> {
        let mut sent = BaseRecord::with_opaque_to(record.topic, tag).headers(record.headers);
        sent.key = record.key;
        sent.payload = record.value;
        sent.timestamp = record.timestamp;
        sent.partition = record.partition;
        self.client
            .send(sent)
            .map_err(|(error, _)| error.rdkafka_error_code().unwrap_or(Code::Unknown))
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.checks.abort();
        // Abandoned records must not be retried while the polling thread finishes its poll.
        self.client.purge(PurgeConfig::default().queue().inflight().non_blocking());
    }
}

/// Serves the client's reports until this thread holds the last reference, and then closes it.
fn poll_in_background(client: Arc<BaseProducer<Reports>>) -> KafkaResult<()> {
    let poll = move || {
        while Arc::strong_count(&client) > 1 {
            client.poll(POLL);
        }
    };
    let thread = std::thread::Builder::new().name("kafka-reports".to_owned());
    match thread.spawn(poll) {
        Ok(_) => Ok(()),
        Err(error) => Err(KafkaError::ClientCreation(error.to_string())),
    }
}

impl PendingSend {
    /// Waits until every record has a delivery report, the deadline expires or the producer has
    /// lost the cluster.
    pub(crate) async fn outcome(self) -> SendOutcome {
        let Self { producer, tag, receiver, since } = self;
        let outcome = tokio::select! {
            biased;
            outcome = tokio::time::timeout_at((since + producer.deadline).into(), receiver) => outcome.ok(),
            () = producer.lost() => None,
        };
        outcome.and_then(Result::ok).unwrap_or_else(|| producer.reports().abandon(tag, since))
    }
}

/// Builds an event's record in the default envelope format.
fn record<'r>(
    topic: &'r str,
    partition: i32,
    event: &'r OutboxEvent,
) -> Result<Record<'r>, RecordError> {
    // The relay checks each event before it sends it.
    let contract = Envelope::contract(&event.envelope);
    let (contract_id, version) = contract.ok_or_else(|| RecordError {
        code: Code::InvalidRecord,
        failure: Failure::new(
            Certainty::NotAccepted,
            FailureClass::RecordIntegrity,
            "the stored envelope is malformed: its contract id and version cannot be read",
        ),
    })?;

    let headers = [
        (header::ID, Some(event.event_id.as_str())),
        (header::CONTRACT_ID, Some(contract_id)),
        (header::PAYLOAD_VERSION, Some(version)),
        (header::TRACEPARENT, event.traceparent.as_deref()),
        (header::TRACESTATE, event.tracestate.as_deref()),
    ];

    Ok(Record {
        topic,
        partition: Some(partition),
        key: Some(event.key.as_bytes()),
        value: Some(&event.envelope),
        timestamp: None,
        headers: headers_of(headers.into_iter().filter_map(|(name, value)| Some((name, value?)))),
    })
}

pub(crate) fn formatted_record<'r>(
    topic: &'r str,
    partition: i32,
    wire: &'r WireRecord,
) -> Record<'r> {
    let empty = OwnedHeaders::new_with_capacity(wire.headers.len());
    let headers = wire.headers.iter().fold(empty, |headers, (key, value)| {
        let value = value.as_deref();
        headers.insert(Header { key, value })
    });

    Record {
        topic,
        partition: Some(partition),
        key: wire.key.as_deref(),
        value: wire.value.as_deref(),
        headers,
        timestamp: wire.timestamp,
    }
}

fn headers_of<'h>(headers: impl Iterator<Item = (&'h str, &'h str)>) -> OwnedHeaders {
    headers.fold(OwnedHeaders::new_with_capacity(5), |headers, (key, value)| {
        headers.insert(Header { key, value: Some(value) })
    })
}
