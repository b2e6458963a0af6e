//! Sends records that cannot be applied to the dead-letter topic, with headers that give their
//! source and failure.
//!
//! Invariant: this producer sends to that topic and nowhere else. A record counts as sent once the
//! broker has acknowledged it. A resent record keeps its dead-letter id.

mod producer;

use crate::configuration::ClientSettings;
use application_core::BrokerError;
use application_core::inbox::consume::DeadLetters;
use application_core::inbox::ports::{Consumer, Record};
use application_core::wire::{Captured, DERIVED_HEADERS};
use domain_core::hashing::Sha256Digest;
use domain_core::inbox::Trouble;
use library_consumer::session::Session;
use library_consumer::sync::lock;
use library_kafka::Diagnostics;
use producer::Producer;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::FutureRecord;
use shared_contract::header;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The headers that a dead letter of our own destination omits. Another producer's record stays
/// whole, because its consumers may need them.
const CREDENTIAL_HEADERS: [&str; 3] = ["authorization", "proxy-authorization", "cookie"];

pub(crate) struct DeadLetterTopic {
    producer: Producer,
    session: Arc<Session>,
    topic: String,
    consumer: Consumer,
    /// Whether this outbox publishes to the consumed topic. If that is unknown, a record with a
    /// contract header counts as this outbox's.
    is_own_destination: Option<bool>,
    /// The record at which each partition's batch last stopped.
    failing: Mutex<BTreeMap<i32, FailingRecord>>,
}

struct FailingRecord {
    offset: i64,
    since: Instant,
}

impl DeadLetterTopic {
    pub(crate) fn new(
        consumer: &Consumer,
        settings: &ClientSettings,
        session: &Arc<Session>,
        topic: &str,
    ) -> Self {
        let mut connection = settings.connection.clone();
        if let Some(security) = &settings.dead_letter_security {
            connection.security = security.clone();
        }

        let config = settings.producer(&connection);
        let diagnostics = Diagnostics::new(Arc::clone(&settings.throttle));
        Self {
            producer: Producer::new(connection, config, diagnostics),
            failing: Mutex::default(),
            session: Arc::clone(session),
            topic: topic.to_owned(),
            consumer: consumer.clone(),
            is_own_destination: settings.is_own_destination,
        }
    }

    /// The record's dead-letter id. Offsets can repeat after a reset, so the id then includes the
    /// partition's *incarnation*, which identifies the reset. Other ids stay as in earlier
    /// releases.
    fn id(&self, cluster: &str, record: &Record) -> String {
        match self.session.incarnation(record.partition) {
            Some(incarnation) => {
                identity(&format!("{cluster}/{incarnation}"), &self.consumer, record)
            }
            None => identity(cluster, &self.consumer, record),
        }
    }

    /// The time since the record first failed, if a batch has stopped at it.
    fn time_failing(&self, record: &Record) -> Option<Duration> {
        let failing = lock(&self.failing);
        let failed = failing.get(&record.partition)?;
        (failed.offset == record.offset).then(|| failed.since.elapsed())
    }

    /// The dead letter's headers: the record's own, followed by the `added` ones. A record that is
    /// not in the relay's JSON format keeps its `original` headers, so that it reads the same when
    /// replayed. `DERIVED_HEADERS` hold the consumer's own results, and never go to a topic.
    fn headers(
        &self,
        record: &Record,
        original: Option<&Captured<'_>>,
        added: &[(&str, &str)],
    ) -> OwnedHeaders {
        let mut headers = OwnedHeaders::new();
        if let Some(original) = original {
            let kept = original
                .headers
                .iter()
                .filter_map(|(name, value)| Some((std::str::from_utf8(name).ok()?, *value)))
                .filter(|(name, _)| {
                    !DERIVED_HEADERS.contains(name) && !self.is_own_credential(record, name)
                })
                .filter(|(name, _)| added.iter().all(|(other, _)| other != name));
            for (key, value) in kept {
                headers = headers.insert(Header { key, value });
            }
        } else {
            let own = &record.headers;
            for (key, value) in [
                (header::ID, own.id.as_deref()),
                (header::CONTRACT_ID, own.contract_id.as_deref()),
                (header::PAYLOAD_VERSION, own.payload_version.as_deref()),
                (header::TRACEPARENT, own.traceparent.as_deref()),
                (header::TRACESTATE, own.tracestate.as_deref()),
            ] {
                if let Some(value) = value {
                    headers = headers.insert(Header { key, value: Some(value.as_bytes()) });
                }
            }
        }

        for &(key, value) in added {
            headers = headers.insert(Header { key, value: Some(value.as_bytes()) });
        }
        headers
    }

    /// Whether the header is a credential in a record of this outbox.
    fn is_own_credential(&self, record: &Record, header: &str) -> bool {
        let is_ours = self.is_own_destination.unwrap_or(record.headers.contract_id.is_some());
        is_ours && CREDENTIAL_HEADERS.iter().any(|name| name.eq_ignore_ascii_case(header))
    }
}

/// A dead letter's id: unique per source record and consumer, and stable across resends. A replay
/// that reprocesses events has a new *effect generation*, and so counts as another consumer.
fn identity(cluster: &str, consumer: &Consumer, record: &Record) -> String {
    let id = &consumer.id;
    let effect_generation = consumer.effect_generation;
    let topic = &record.topic;
    let partition = record.partition;
    let offset = record.offset;
    // No part contains a line break, so the encoding is unambiguous.
    let parts = format!("{cluster}\n{topic}\n{partition}\n{offset}\n{id}\n{effect_generation}");
    Sha256Digest::of(parts.as_bytes()).to_hex()
}

#[async_trait::async_trait]
impl DeadLetters for DeadLetterTopic {
    fn topic(&self) -> &str {
        &self.topic
    }

    /// Notes when a batch first stopped at this record, for its dead letter's header.
    fn failing(&self, record: &Record) {
        let mut failing = lock(&self.failing);
        if failing.get(&record.partition).is_none_or(|failed| failed.offset != record.offset) {
            let failed = FailingRecord { offset: record.offset, since: Instant::now() };
            failing.insert(record.partition, failed);
        }
    }

    async fn send(
        &self,
        record: &Record,
        failure: &Trouble,
        failing_for: Duration,
    ) -> Result<(), BrokerError> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let first_failure = now.saturating_sub(self.time_failing(record).unwrap_or(failing_for));
        let first_failure_ms = first_failure.as_millis().to_string();
        let last_failure_ms = now.as_millis().to_string();

        let explain = |reason: &str| format!("dead-letter topic {}: {reason}", self.topic);
        let cluster = self.session.stamp.identity.cluster_id.as_deref().ok_or_else(|| {
            explain(
                "the brokers did not report a cluster id, which is needed to identify dead letters",
            )
        })?;

        let id = self.id(cluster, record);
        let source = format!("{}/{}/{}", record.topic, record.partition, record.offset);
        let failure = failure.to_string();
        let added = [
            (header::DEAD_LETTER_ID, id.as_str()),
            (header::DEAD_LETTER_SOURCE, source.as_str()),
            (header::DEAD_LETTER_CONSUMER, self.consumer.id.as_str()),
            (header::DEAD_LETTER_TROUBLE, failure.as_str()),
            (header::DEAD_LETTER_FIRST_FAILURE, first_failure_ms.as_str()),
            (header::DEAD_LETTER_LAST_FAILURE, last_failure_ms.as_str()),
        ];
        // The headers and value as they were read, unless the record is in the relay's format.
        let original = record.captured();
        let headers = self.headers(record, original.as_ref(), &added);

        let letter = || FutureRecord {
            payload: original.as_ref().map_or(Some(&record.value[..]), |original| original.value),
            key: record.key.as_deref(),
            ..FutureRecord::to(&self.topic).headers(headers.clone())
        };
        self.producer.send(cluster, letter).await.map_err(|reason| explain(&reason).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use application_core::inbox::ports::Headers;
    use domain_core::identity::ConsumerId;

    #[test]
    fn a_record_has_one_identity_for_each_consumer() {
        let consumer = |id, effect_generation| Consumer {
            id: ConsumerId::parse(id).expect("valid"),
            effect_generation,
        };

        let record = |offset| Record {
            topic: "t".into(),
            partition: 1,
            offset,
            key: None,
            value: Vec::new(),
            headers: Headers::default(),
            timestamp: None,
        };
        let first = identity("c", &consumer("a", 0), &record(7));
        assert_eq!(first, identity("c", &consumer("a", 0), &record(7)));

        // Each case changes one part: the cluster, the consumer, its generation, or the offset.
        for other in [
            identity("d", &consumer("a", 0), &record(7)),
            identity("c", &consumer("b", 0), &record(7)),
            identity("c", &consumer("a", 1), &record(7)),
            identity("c", &consumer("a", 0), &record(8)),
        ] {
            assert_ne!(first, other);
        }
    }
}
