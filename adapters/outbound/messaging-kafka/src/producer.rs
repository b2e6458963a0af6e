//! One client of the brokers, from its making to its end.
//!
//! Invariant: handing over never waits. When the client's last batch has ended, its polling thread closes it, because
//! that takes up to a second.

use crate::cluster::ClusterStatus;
use crate::configuration::{Role, Setup};
use crate::reports::{Landing, Reports, Tag, Trouble};
use application_core::relay::ports::{Batch, OutboxEvent};
use application_core::wire::{WireRecord, WireRecords};
use domain_core::envelope::Envelope;
use domain_core::failure::{Certainty, Failure, FailureClass};
use library_kafka::{Phase, creation_failure, failure};
use rdkafka::client::Client;
use rdkafka::config::FromClientConfigAndContext as _;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig};
use rdkafka::types::RDKafkaErrorCode as Code;
use shared_contract::header;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::oneshot;

/// rdkafka spins through the last millisecond of each poll, so the 100 ms of its `ThreadedProducer` cost 1% of a core.
/// Reports are handled as they arrive, whatever this is.
const POLL: Duration = Duration::from_secs(1);

/// A client and what it reported.
pub(crate) struct Producer {
    /// As windows name it: when it was made, and which one of the process it is.
    pub(crate) name: Arc<str>,
    /// The second of these.
    pub(crate) number: u64,
    deadline: Duration,
    /// Shared only with the polling thread.
    client: Arc<BaseProducer<Reports>>,
}

/// A record, before the client has it.
pub(crate) struct Record<'r> {
    pub(crate) topic: &'r str,
    pub(crate) partition: Option<i32>,
    pub(crate) key: Option<&'r [u8]>,
    pub(crate) value: Option<&'r [u8]>,
    pub(crate) headers: OwnedHeaders,
    /// Milliseconds since the Unix epoch.
    pub(crate) timestamp: Option<i64>,
}

/// Records on their way.
pub(crate) struct Flight {
    producer: Arc<Producer>,
    tag: Tag,
    landed: oneshot::Receiver<Landing>,
    pub(crate) since: Instant,
}

impl Producer {
    /// Makes a client; it begins to look for brokers by itself.
    pub(crate) fn start(
        Setup {
            configuration,
            options,
        }: &Setup,
        role: Role,
        cluster: &Arc<ClusterStatus>,
    ) -> Result<Arc<Self>, Failure> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let config = configuration.client_config(role, options.compression);
        let reports = Reports::new(Arc::clone(cluster));
        let client = BaseProducer::from_config_and_context(&config, reports);
        let client = Arc::new(client.map_err(|error| creation_failure(&error))?);
        poll_in_background(Arc::clone(&client)).map_err(|error| creation_failure(&error))?;
        let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let producer = Arc::new(Self {
            name: format!("kafka-{seconds}-{number}").into(),
            number,
            deadline: configuration.deadline(),
            client,
        });
        let supplied = configuration
            .connection
            .security
            .supply_tokens(&producer, Self::client);
        supplied.map_err(|error| creation_failure(&error))?;
        Ok(producer)
    }

    pub(crate) fn client(&self) -> &Client<Reports> {
        self.client.client()
    }

    /// The cluster id in the latest metadata that this client has received. Does not block.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        library_kafka::cluster_id(self.client(), Duration::ZERO)
    }

    pub(crate) fn reports(&self) -> &Reports {
        self.client().context()
    }

    /// Records that were handed over and have no report yet.
    pub(crate) fn in_flight(&self) -> u64 {
        self.client.in_flight_count().max(0).unsigned_abs().into()
    }

    /// Why the client gave itself up, if it did. It takes nothing any more then.
    pub(crate) fn fatal(&self) -> Option<Code> {
        self.client().fatal_error().map(|(code, _)| code)
    }

    /// Hands over what may go of a lane's window.
    pub(crate) fn depart(
        self: &Arc<Self>,
        topic: &str,
        batch: &Batch,
        formatted: &WireRecords,
    ) -> Flight {
        let lane = &batch.lane;
        let allowed = self.reports().allowance(lane.number, batch.follows);
        let window = Some((lane.number, batch.window));
        self.hand_over(
            window,
            topic,
            lane.partition,
            &batch.events,
            formatted,
            allowed,
        )
    }

    /// Hands over the first `allowed` of these events, as far as there is room.
    pub(crate) fn hand_over(
        self: &Arc<Self>,
        window: Option<(i32, [u8; 16])>,
        topic: &str,
        partition: i32,
        events: &[OutboxEvent],
        formatted: &WireRecords,
        allowed: usize,
    ) -> Flight {
        let allowed = allowed.min(events.len());
        // All are made before the first one leaves: what comes late goes in a batch of its own, which waits for the first.
        let records = events[..allowed].iter();
        let records: Vec<_> = records
            .map(|event| match formatted.get(&event.position) {
                Some(wire) => Ok(formatted_record(topic, partition, wire)),
                None => record(topic, partition, event),
            })
            .collect();
        let flight = self.begin(window, allowed);
        let (mut handed, mut refused) = (0, None);
        for record in records {
            let sent = record.and_then(|record| {
                let sent = self.send(flight.tag + handed, record);
                sent.map_err(|code| Trouble {
                    code,
                    failure: failure(code, Phase::Send, None),
                })
            });
            match sent {
                Ok(()) => handed += 1,
                Err(trouble) if trouble.code == Code::QueueFull => break,
                Err(trouble) => {
                    refused = Some(trouble);
                    break;
                }
            }
        }
        let whole = handed == events.len();
        self.reports().handed(flight.tag, handed, whole, refused);
        flight
    }

    /// Hands over a single record that belongs to no lane.
    pub(crate) fn send_one(self: &Arc<Self>, record: Record<'_>) -> Flight {
        let flight = self.begin(None, 1);
        let refused = self.send(flight.tag, record).err().map(|code| Trouble {
            code,
            failure: failure(code, Phase::Send, None),
        });
        let handed = usize::from(refused.is_none());
        self.reports().handed(flight.tag, handed, true, refused);
        flight
    }

    fn begin(self: &Arc<Self>, window: Option<(i32, [u8; 16])>, records: usize) -> Flight {
        let (tag, landed) = self.reports().begin(window, records);
        Flight {
            producer: Arc::clone(self),
            tag,
            landed,
            since: Instant::now(),
        }
    }

    /// Unless the record has a timestamp, its time is now: neither an event that is dated wrongly nor one that waited for long is lost
    /// to a topic's rules about time.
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
        // Abandoned records must not be retried while the polling thread finishes its poll.
        self.client
            .purge(PurgeConfig::default().queue().inflight().non_blocking());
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

impl Flight {
    /// Waits for every record's report, until the deadline at most.
    pub(crate) async fn landing(self) -> Landing {
        let Self {
            producer,
            tag,
            landed,
            since,
        } = self;
        match tokio::time::timeout_at((since + producer.deadline).into(), landed).await {
            Ok(Ok(landing)) => landing,
            _ => producer.reports().abandon(tag, since),
        }
    }
}

/// The record of an event.
fn record<'r>(
    topic: &'r str,
    partition: i32,
    event: &'r OutboxEvent,
) -> Result<Record<'r>, Trouble> {
    // The relay checks each event before it sends it.
    let contract = Envelope::contract(&event.envelope);
    let (contract_id, version) = contract.ok_or_else(|| Trouble {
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
        headers: headers_of(
            headers
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?))),
        ),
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

pub(crate) fn headers_of<'h>(headers: impl Iterator<Item = (&'h str, &'h str)>) -> OwnedHeaders {
    headers.fold(
        OwnedHeaders::new_with_capacity(5),
        |headers, (key, value)| {
            headers.insert(Header {
                key,
                value: Some(value),
            })
        },
    )
}
