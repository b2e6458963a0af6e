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
use application_core::wire::DERIVED_HEADERS;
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
    is_own_destination: Option<bool>,
    /// The offset at which each partition's batch last stopped, and since when.
    failing: Mutex<BTreeMap<i32, (i64, Instant)>>,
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

    fn omits(&self, record: &Record, header: &str) -> bool {
        let is_ours = self.is_own_destination.unwrap_or(record.headers.contract_id.is_some());
        is_ours && CREDENTIAL_HEADERS.iter().any(|name| name.eq_ignore_ascii_case(header))
    }
}

/// A dead letter's id: unique per source record and consumer, and stable across resends.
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
    fn failing(&self, record: &Record) {
        let mut failing = lock(&self.failing);
        if failing.get(&record.partition).is_none_or(|(offset, _)| *offset != record.offset) {
            failing.insert(record.partition, (record.offset, Instant::now()));
        }
    }

    async fn send(
        &self,
        record: &Record,
        failure: &Trouble,
        failing_for: Duration,
    ) -> Result<(), BrokerError> {
        let failing_since = lock(&self.failing)
            .get(&record.partition)
            .copied()
            .filter(|(offset, _)| *offset == record.offset);
        let last = UNIX_EPOCH.elapsed().unwrap_or_default();
        let first =
            last.saturating_sub(failing_since.map_or(failing_for, |(_, since)| since.elapsed()));
        let [first, last] = [first, last].map(|time| time.as_millis().to_string());

        let explain = |reason: &str| format!("dead-letter topic {}: {reason}", self.topic);
        let cluster = self.session.stamp.identity.cluster_id.as_deref().ok_or_else(|| {
            explain(
                "the brokers did not report a cluster id, which is needed to identify dead letters",
            )
        })?;

        // Offsets can repeat after a reset, so the id then includes the reset.
        // Other ids stay as in earlier releases.
        let id = match self.session.incarnation(record.partition) {
            Some(incarnation) => {
                identity(&format!("{cluster}/{incarnation}"), &self.consumer, record)
            }
            None => identity(cluster, &self.consumer, record),
        };

        let source = format!("{}/{}/{}", record.topic, record.partition, record.offset);
        let consumer = self.consumer.id.as_str();
        let failure = failure.to_string();
        let own = &record.headers;
        let original = record.captured();

        let known = [
            (header::ID, own.id.as_deref()),
            (header::CONTRACT_ID, own.contract_id.as_deref()),
            (header::PAYLOAD_VERSION, own.payload_version.as_deref()),
            (header::TRACEPARENT, own.traceparent.as_deref()),
            (header::TRACESTATE, own.tracestate.as_deref()),
        ];

        let added = [
            (header::DEAD_LETTER_ID, Some(id.as_str())),
            (header::DEAD_LETTER_SOURCE, Some(&source)),
            (header::DEAD_LETTER_CONSUMER, Some(consumer)),
            (header::DEAD_LETTER_TROUBLE, Some(&failure)),
            (header::DEAD_LETTER_FIRST_FAILURE, Some(&first)),
            (header::DEAD_LETTER_LAST_FAILURE, Some(&last)),
        ];

        // A record in another wire format keeps its value and its headers, so it reads the same
        // when replayed.
        let kept = original
            .iter()
            .flat_map(|original| &original.headers)
            .filter_map(|(name, value)| Some((std::str::from_utf8(name).ok()?, *value)))
            .filter(|(name, _)| !DERIVED_HEADERS.contains(name) && !self.omits(record, name))
            .filter(|(name, _)| added.iter().all(|(other, _)| other != name));

        let known = known.into_iter().filter(|_| original.is_none());
        let own =
            known.chain(added).filter_map(|(name, value)| Some((name, Some(value?.as_bytes()))));
        let headers = kept
            .chain(own)
            .fold(OwnedHeaders::new(), |all, (key, value)| all.insert(Header { key, value }));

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
