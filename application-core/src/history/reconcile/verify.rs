//! Runs verifications: reads a topic, and reports the delivered events that are missing or
//! different and the records that have no event.
//!
//! The *expected set* holds a digest of each delivered event, and is kept in the store. A record's
//! value is an *envelope* (Countersign's JSON document), a structured CloudEvent, or a payload.
//!
//! Invariant: events are matched by content, never by offset, so every wire format and a mirrored
//! topic can be verified. The expected set is fixed before the read begins, and memory use is one
//! page of events or records.

use super::ReconcileError;
use crate::clock::Timer;
use crate::health::Job;
use crate::health::jobs::{FailureReporter, JobObserver};
use crate::history::ports::topic_reader::{ReadFrom, TopicDescriber, TopicReadError, TopicRecord};
use crate::history::ports::verification::{
    ClaimedVerification, DeliveredEvent, ObservedRecord, OutboxRecord, RecordDigest, RunEnd,
    VerificationQueue, VerificationRun,
};
use crate::relay::render::render;
use crate::store::StoreError;
use crate::watchdog::Liveness;
use crate::wire::metadata;
use domain_core::envelope::Envelope;
use domain_core::hashing::{Sha256Digest, envelope_sha256};
use domain_core::identity::{CommandId, EventId, LogicalDestinationId};
use domain_core::verification::{CleanupRule, TopicFacts, TopicRead};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Attempts before an outage fails a verification.
const ATTEMPTS: u32 = 3;
const MICROS_PER_MILLI: i64 = 1_000;
/// How an envelope and a structured CloudEvent begin, up to the event id.
pub(super) const ENVELOPE_START: &str = r#"{"envelopeVersion":1,"eventId":""#;
const STRUCTURED_START: &str = r#"{"specversion":"1.0","id":""#;
/// How many quotation marks of a record's value are passed in search of its destination.
const SEARCHED_QUOTES: usize = 40;

/// Called after each page, because a verification can take hours.
type Heartbeat<'a> = &'a (dyn Fn() + Sync);

/// The worker for verifications that operators have requested.
pub struct Verifier {
    /// The requests and their expected sets.
    pub queue: Arc<dyn VerificationQueue>,
    /// Reads the topics.
    pub topics: Arc<dyn TopicDescriber>,
}

impl Verifier {
    /// Runs requested verifications, one at a time, until the future is dropped.
    pub async fn run(&self, timer: &dyn Timer, observer: &dyn JobObserver) {
        let mut failures = FailureReporter::new("topic verification", observer);
        loop {
            failures.check(self.drain(&Liveness::default(), &|| ()).await);
            timer.sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::run`], as a job whose progress is watched.
    pub async fn run_job(&self, timer: &dyn Timer, job: Job<'_>) {
        loop {
            job.check(self.drain(&job, &|| job.succeeded()).await);
            timer.sleep(POLL_INTERVAL).await;
        }
    }

    /// Attempts every verification that is due.
    async fn drain(&self, job: &Liveness, heartbeat: Heartbeat<'_>) -> Result<(), StoreError> {
        while let Some(claimed) = self.queue.claim(None).await? {
            // A verification reads a whole topic.
            job.unwatched(self.complete(claimed, heartbeat)).await?;
            heartbeat();
        }
        Ok(())
    }

    /// Makes one attempt at a verification, or at the oldest one, unless another process has it.
    /// The report records the result or the failure.
    ///
    /// # Errors
    /// [`StoreError`] if the result could not be recorded.
    /// The verification is repeated when its lease expires.
    pub async fn attempt(&self, id: Option<&CommandId>) -> Result<(), StoreError> {
        match self.queue.claim(id).await? {
            Some(claimed) => self.complete(claimed, &|| ()).await,
            None => Ok(()),
        }
    }

    async fn complete(
        &self,
        mut claimed: ClaimedVerification,
        heartbeat: Heartbeat<'_>,
    ) -> Result<(), StoreError> {
        let error = match self.verify(&claimed.topic, claimed.run.as_mut(), heartbeat).await {
            Ok(topic_exists) => return claimed.run.end(RunEnd::Done { topic_exists }).await,
            Err(error) => error,
        };
        let is_permanent = matches!(
            error,
            ReconcileError::Store(StoreError::Refused { .. })
                | ReconcileError::Topic(TopicReadError::Unauthorized(_))
        );

        let reason = crate::error_chain(&error);
        let end = if is_permanent || claimed.attempt >= ATTEMPTS {
            RunEnd::Failed(&reason)
        } else {
            RunEnd::Retry(&reason)
        };
        claimed.run.end(end).await
    }

    /// Saves a digest of each delivered event, reads the topic to match them, and classifies the
    /// events that remain unmatched. Returns whether the topic exists.
    async fn verify(
        &self,
        topic: &str,
        run: &mut dyn VerificationRun,
        heartbeat: Heartbeat<'_>,
    ) -> Result<bool, ReconcileError> {
        let before = self.describe(topic).await?;
        expect_delivered(run, heartbeat).await?;
        run.locate().await?;

        // Compaction may have removed records if it is on now, or ever was.
        let rules = run.cleanup_rules(None, &[]).await?;
        let compacted = before
            .as_ref()
            .is_some_and(|facts| facts.cleanup.compacts || rules.iter().any(CleanupRule::compacts));

        let mut first_timestamps = BTreeMap::new();
        if before.is_some() {
            self.topics.wait_for_transactions(topic).await?;
            let recent = run.recent_from();
            if let Some(time) = recent {
                self.read(topic, ReadFrom::Time(time), compacted, run, heartbeat).await?;
            }
            // Timestamps are only a shortcut: nothing is called missing without a complete read.
            if recent.is_none() || run.has_unmatched().await? {
                first_timestamps =
                    self.read(topic, ReadFrom::Beginning, compacted, run, heartbeat).await?;
            }
        }

        // Retention may have advanced during the read.
        let after = self.describe(topic).await?;
        if before.map(|facts| facts.identity).as_ref()
            != after.as_ref().map(|facts| &facts.identity)
        {
            return Err(ReconcileError::Topic(TopicReadError::Unavailable {
                topic: topic.to_owned(),
                reason: "it was deleted or created during the verification".to_owned(),
            }));
        }

        let filled: Vec<_> = first_timestamps.keys().copied().collect();
        let rules = run.cleanup_rules(after.as_ref(), &filled).await?;

        // Classify the events that no record has matched.
        loop {
            let (now, events) = run.next_unmatched().await?;
            heartbeat();
            if events.is_empty() {
                return Ok(after.is_some());
            }

            let read = TopicRead {
                topic,
                facts: after.as_ref(),
                first_timestamps: &first_timestamps,
                now: now.epoch_micros() / MICROS_PER_MILLI,
            };

            // The run has observed the records' keys only if the topic was compacted from the
            // start.
            if compacted {
                let deletable =
                    events.iter().filter(|event| read.key_may_be_deleted(event, &rules));
                let positions: Vec<_> = deletable.map(|event| event.position).collect();
                run.record_unknown(&positions).await?;
            }

            let absences = events
                .iter()
                .filter_map(|event| Some((event.position, read.judge(event, &rules)?)));
            run.record(&absences.collect::<Vec<_>>()).await?;
        }
    }

    /// Passes a topic's records to the run, and returns the timestamp of each partition's first.
    async fn read(
        &self,
        topic: &str,
        from: ReadFrom,
        compacted: bool,
        run: &mut dyn VerificationRun,
        heartbeat: Heartbeat<'_>,
    ) -> Result<BTreeMap<i32, i64>, ReconcileError> {
        let mut first_timestamps = BTreeMap::new();
        let mut cursor = self.topics.read(topic, from).await?;
        while let Some(records) = cursor.next_batch().await? {
            heartbeat();
            for record in &records {
                let timestamp = record.timestamp.unwrap_or_default();
                first_timestamps.entry(record.partition).or_insert(timestamp);
            }

            let observed: Vec<_> = records.iter().map(observed).collect();
            run.observe(&observed, compacted).await?;
            let (published, fingerprints): (Vec<_>, Vec<_>) = records
                .iter()
                .zip(observed)
                .filter_map(|(record, observed)| {
                    let published = outbox_record((record, observed))?;
                    let fingerprint = fingerprint(record, &published.event_id);
                    Some((published, fingerprint))
                })
                .unzip();
            run.record_unexplained(&published, &fingerprints).await?;
        }
        Ok(first_timestamps)
    }

    async fn describe(&self, topic: &str) -> Result<Option<TopicFacts>, TopicReadError> {
        match self.topics.describe(topic).await {
            Err(TopicReadError::Missing(_)) => Ok(None),
            described => described.map(Some),
        }
    }
}

/// The digest of the record that the relay sends for an event.
/// A damaged event gets that of a plain envelope.
fn expected_digest(DeliveredEvent { event, format }: &DeliveredEvent) -> RecordDigest {
    let rendered = format.as_ref().and_then(|format| {
        let envelope = Envelope::read(std::str::from_utf8(&event.envelope).ok()?).ok()?;
        render(event, &envelope, format).ok()
    });
    let Some(record) = rendered.map(|rendered| rendered.record) else {
        let value = Sha256Digest::from_bytes(event.envelope_sha256);
        return digest_of_parts(Some(event.key.as_bytes()), Some(value), [], None);
    };

    let headers = record
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_ref().map(String::as_bytes)));
    digest(record.key.as_deref(), record.value.as_deref(), headers, record.timestamp)
}

/// A record's digest, and its event id from a header or from the start of its value.
pub(super) fn observed(record: &TopicRecord) -> ObservedRecord {
    let key = record.key.as_deref();
    let value = record.value.as_deref();
    let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
    let in_value = |start: &str| {
        let rest = value?.strip_prefix(start.as_bytes())?;
        std::str::from_utf8(rest.split(|byte| *byte == b'"').next()?).ok()
    };
    let event_id = (record.header(super::ID_HEADER))
        .or_else(|| record.header("ce_id"))
        .or_else(|| in_value(STRUCTURED_START))
        .or_else(|| in_value(ENVELOPE_START));

    ObservedRecord {
        digest: digest(key, value, headers, record.timestamp),
        event_id: event_id.and_then(|id| EventId::parse(id).ok()),
        partition: record.partition,
        offset: record.offset,
    }
}

/// Saves the digest of the record that each delivered event should have in the topic.
async fn expect_delivered(
    run: &mut dyn VerificationRun,
    heartbeat: Heartbeat<'_>,
) -> Result<(), ReconcileError> {
    while let Some(page) = run.next_delivered().await? {
        heartbeat();
        if page.iter().filter_map(|event| event.format.as_ref()).any(|format| format.lacks_pin()) {
            let what =
                "a delivered event has no pinned schema id; run `countersign contracts publish`"
                    .to_owned();
            return Err(StoreError::Refused { what, unready: false }.into());
        }

        let expected =
            |delivered: &DeliveredEvent| (delivered.event.position, expected_digest(delivered));
        run.expect(&page.iter().map(expected).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// Identifies a record that an outbox published by the destination in it.
/// Every format but `record` names one.
pub(super) fn outbox_record(
    (record, observed): (&TopicRecord, ObservedRecord),
) -> Option<OutboxRecord> {
    // Both documents have the destination among their first members, ahead of any free text.
    let member = |start: &str, name: &str| {
        let rest = record.value.as_deref()?.strip_prefix(start.as_bytes())?;
        let mut parts = rest.split(|byte| *byte == b'"').take(SEARCHED_QUOTES);
        parts.find(|part| *part == name.as_bytes())?;
        // The next part is the colon, and the one after it is the value.
        std::str::from_utf8(parts.nth(1)?).ok()
    };
    let source = || record.header("ce_source").or_else(|| member(STRUCTURED_START, "source"));
    let destination = member(ENVELOPE_START, "logicalDestination")
        .or_else(|| record.header(metadata::DESTINATION.header))
        .or_else(|| source()?.strip_prefix('/'))?;

    Some(OutboxRecord {
        destination: LogicalDestinationId::parse(destination).ok()?.to_string(),
        event_id: observed.event_id?,
        partition: record.partition,
        offset: record.offset,
        timestamp: record.timestamp,
    })
}

/// Distinguishes two events with one id: the envelope's hash or, in the other formats, the sequence
/// and the time.
fn fingerprint(record: &TopicRecord, id: &EventId) -> Option<String> {
    let value = record.value.as_deref().unwrap_or_default();
    if value.starts_with(format!("{ENVELOPE_START}{id}\"").as_bytes()) {
        return Some(envelope_sha256(value).to_hex());
    }

    let field = |field: metadata::Field| {
        let attribute = format!("{}{}", metadata::ATTRIBUTE_PREFIX, field.attribute);
        // The attributes of a structured event precede its data, and quotes in their values are
        // escaped.
        let member = || {
            let members = std::str::from_utf8(value).ok()?.strip_prefix(STRUCTURED_START)?;
            let (_, rest) = members.split_once(&format!(r#","{}":""#, field.attribute))?;
            rest.split('"').next()
        };
        (record.header(field.header)).or_else(|| record.header(&attribute)).or_else(member)
    };
    let sequence = field(metadata::SEQUENCE)?;
    let time = field(metadata::OCCURRED_AT)?;

    // PostgreSQL cannot receive a NUL character, which another producer's header may have.
    Some(format!("{sequence} {time}").replace('\0', ""))
}

/// Hashes a record for matching. It leaves out trace headers, which differ between sends, and all
/// headers of an envelope, which repeat its fields and depend on the publisher.
fn digest<'a>(
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
    timestamp: Option<i64>,
) -> RecordDigest {
    let is_envelope = value.is_some_and(|value| value.starts_with(ENVELOPE_START.as_bytes()));
    let trace = [metadata::TRACEPARENT.header, metadata::TRACESTATE.header];
    let headers = headers.filter(|(name, _)| !is_envelope && !trace.contains(name));
    digest_of_parts(key, value.map(envelope_sha256), headers, timestamp)
}

fn digest_of_parts<'a>(
    key: Option<&[u8]>,
    value: Option<Sha256Digest>,
    headers: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>,
    timestamp: Option<i64>,
) -> RecordDigest {
    let mut bytes = Vec::new();
    // A length precedes each part, so that different records cannot give the same bytes. The
    // largest length stands for null.
    let mut add = |part: Option<&[u8]>| {
        bytes.extend(part.map_or(u64::MAX, |part| part.len() as u64).to_be_bytes());
        bytes.extend_from_slice(part.unwrap_or_default());
    };
    add(key);
    add(value.as_ref().map(|value| &value.as_bytes()[..]));
    for (name, value) in headers {
        add(Some(name.as_bytes()));
        add(value);
    }

    RecordDigest {
        content: Sha256Digest::of(&bytes),
        key: key.map(Sha256Digest::of),
        tombstone: value.is_none(),
        timestamp,
    }
}
