//! Publishes to a journal, which acts as one partition. An event is acknowledged once its record is
//! synced. Each batch is from one lane of the relay.
//!
//! Invariant: the acknowledged events are always a prefix of the batch. A batch is appended up to
//! its first oversized event, and a journal that has failed accepts no more records.

use application_core::relay::ports::Routes;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use application_core::relay::ports::{
    Batch, BatchOutcome, OutboxEvent, PublishResult, RelayBroker, SendFailure, TopicCheck,
};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::hashing::{PartitionKey, Sha256Digest};
use domain_core::instant::OccurredAt;
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::record::{EnvelopePublished, MAX_ENVELOPE_BYTES, is_traceparent};
use super::registry;
use crate::facts::Occurrence;
use crate::{AppendOutcome, Journal, Limits, OpenError};

/// The timeout for writing and syncing a batch.
const DEADLINE: Duration = Duration::from_secs(30);

/// Publishes to a journal. An event's offset is the number of its record.
pub struct JournalBroker {
    journal: Arc<Journal>,
    /// The ID of the last batch, if all its events were appended.
    last_complete_batch: Mutex<Option<[u8; 16]>>,
}

impl JournalBroker {
    /// Opens or creates a broker's file.
    ///
    /// # Errors
    /// As for [`Journal::open`].
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        // The relay already bounds in-flight events, and a record rejected for a full queue would
        // leave a gap.
        let limits = Limits { max_queued_records: usize::MAX, ..Limits::default() };
        Ok(Self::new(Journal::open(path, registry(), limits)?))
    }

    fn new(journal: Journal) -> Self {
        Self { journal: Arc::new(journal), last_complete_batch: Mutex::default() }
    }

    /// The journal, for consumers to read.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    fn failure(&self) -> Option<Failure> {
        self.journal
            .failure()
            .map(|failure| must_reopen(Certainty::NotAccepted, &failure.to_string()))
    }
}

#[async_trait::async_trait]
impl RelayBroker for JournalBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        // `records` holds only the events that have another wire format than the envelope.
        if !batch.records.is_empty() {
            return Box::pin(std::future::ready(unsupported_format(&batch)));
        }

        let started = Instant::now();
        // Held until the whole batch is appended, so that records are in call order.
        let mut last_complete_batch =
            self.last_complete_batch.lock().unwrap_or_else(PoisonError::into_inner);
        let mut appends = Vec::new();
        let mut end = BatchOutcome::Complete;
        // `follows` names the preceding batch if that is still in flight. Unless all of it was
        // appended, this batch would be stored behind a gap, so `Short` has the relay resend it.
        if batch.follows.is_some() && batch.follows != *last_complete_batch {
            end = BatchOutcome::Short;
        } else {
            for event in batch.events.iter() {
                match record(event) {
                    Ok(record) => appends.push(self.journal.append_event(&record)),
                    Err(failure) => {
                        end = BatchOutcome::Refused(failure);
                        break;
                    }
                }
            }
        }

        *last_complete_batch = (end == BatchOutcome::Complete).then_some(batch.batch_id);
        let send = started.elapsed();

        Box::pin(async move {
            let deadline = started + DEADLINE;
            let mut offsets = Vec::new();
            for append in appends {
                let failure = match timeout_at(deadline, append).await {
                    Ok(AppendOutcome::Committed { sequence }) => {
                        offsets.push(i64::try_from(sequence.value()).unwrap_or(-1));
                        continue;
                    }
                    Ok(AppendOutcome::Uncertain(failure)) => {
                        must_reopen(Certainty::Indeterminate, &failure.to_string())
                    }
                    Ok(AppendOutcome::Latched(failure)) => {
                        must_reopen(Certainty::NotAccepted, &failure.to_string())
                    }
                    Ok(AppendOutcome::Refused(refusal)) => {
                        must_reopen(Certainty::NotAccepted, &refusal.to_string())
                    }
                    Err(_) => {
                        let reason = "the journal write timed out; check the disk";
                        Failure::new(
                            Certainty::Indeterminate,
                            FailureClass::DeadlineExceeded,
                            reason,
                        )
                    }
                };

                end = BatchOutcome::Failed(SendFailure { failure, lane_only: false });
                break;
            }
            PublishResult {
                offsets,
                end,
                producer: "journal".into(),
                send,
                took: started.elapsed(),
            }
        })
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.failure().map_or(Ok(()), Err)
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        self.reachable()
    }

    /// A journal has no topic whose settings could change, so only a failure is reported.
    async fn check_topic(&self, _: &Lane) -> TopicCheck {
        self.failure().map_or(TopicCheck::AsBound, TopicCheck::Changed)
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

/// Stalls the lane, because a journal stores only envelopes.
fn unsupported_format(batch: &Batch) -> PublishResult {
    let reason = format!(
        "destination {} has events in a wire format that this broker cannot send; it supports only the envelope \
         format with the hash key",
        batch.lane.destination
    );
    PublishResult::nothing(BatchOutcome::Failed(SendFailure {
        failure: Failure::new(Certainty::NotAccepted, FailureClass::DestinationChanged, reason),
        lane_only: true,
    }))
}

/// The journal record of an event. It fails if the envelope is too large or the key is malformed.
fn record(event: &OutboxEvent) -> Result<EnvelopePublished, Failure> {
    let bytes = event.envelope.len();
    if bytes > MAX_ENVELOPE_BYTES {
        let reason = format!(
            "the envelope has {bytes} bytes, which exceeds the journal's limit of {MAX_ENVELOPE_BYTES}"
        );
        return Err(Failure::new(Certainty::NotAccepted, FailureClass::RecordTooLarge, reason));
    }

    let key = PartitionKey::from_stored(&event.key).map_err(|error| {
        Failure::new(Certainty::NotAccepted, FailureClass::RecordIntegrity, error.to_string())
    })?;
    Ok(EnvelopePublished {
        occurrence: Occurrence::at(now()),
        partition_key: Sha256Digest::from_bytes(*key.digest().as_bytes()),
        traceparent: event.traceparent.clone().filter(|text| is_traceparent(text)),
        envelope: event.envelope.clone(),
    })
}

/// A journal that failed stays closed until a process opens it again.
fn must_reopen(certainty: Certainty, reason: &str) -> Failure {
    Failure::new(
        certainty,
        FailureClass::BrokerUnavailable,
        format!("the journal must be reopened: {reason}"),
    )
}

/// The record's timestamp, which is informational only.
#[expect(clippy::disallowed_methods, reason = "a remark in the record")]
fn now() -> OccurredAt {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let millis = i64::try_from(since_epoch.as_millis()).unwrap_or_default();
    OccurredAt::from_epoch_millis(millis).expect("64 bits of milliseconds are in range")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileStorage, Storage};
    use std::io;

    /// A disk that fails the second batch.
    struct Failing {
        file: FileStorage,
        syncs: u32,
    }

    impl Storage for Failing {
        fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
            self.file.write_at(bytes, offset)
        }

        fn sync_data(&mut self) -> io::Result<()> {
            self.syncs += 1;
            if self.syncs == 2 {
                Err(io::ErrorKind::StorageFull.into())
            } else {
                self.file.sync_data()
            }
        }

        fn sync_all(&mut self) -> io::Result<()> {
            self.file.sync_all()
        }
    }

    #[test]
    fn acknowledges_nothing_after_a_disk_failure() {
        let folder = tempfile::tempdir().expect("a folder");
        let (file, limits) = (folder.path().join("j"), Limits::default());
        let journal = Journal::open_with_storage(&file, registry(), limits, |file| {
            Box::new(Failing { file, syncs: 0 })
        });
        let broker = JournalBroker::new(journal.expect("opened"));
        let destination = "all".parse().expect("a name");
        let lane = Lane { number: 0, destination, partition: 0 };

        let event = OutboxEvent {
            position: 1,
            event_id: "e".to_owned(),
            key: "a".repeat(64),
            envelope: b"{}".to_vec(),
            envelope_sha256: [0; 32],
            traceparent: None,
            tracestate: None,
        };

        let send = async |batch_id| {
            let events = Arc::new(vec![event.clone()]);
            broker
                .publish(Batch {
                    records: Default::default(),
                    lane: lane.clone(),
                    batch_id: [batch_id; 16],
                    follows: None,
                    alone: false,
                    events,
                })
                .await
        };

        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");

        runtime.block_on(async {
            assert_eq!(broker.ready(&lane), Ok(()));
            assert_eq!(
                (send(1).await.offsets, broker.ready(&lane)),
                (vec![1], Ok(()))
            );

            // The batch whose sync fails may be in the file. The one after it is never written.
            for certainty in [Certainty::Indeterminate, Certainty::NotAccepted] {
                let failed = send(2).await;
                assert!(failed.offsets.is_empty());
                assert!(
                    matches!(failed.end, BatchOutcome::Failed(fault) if fault.failure.certainty == certainty)
                );
            }

            assert!(broker.ready(&lane).is_err());
            assert!(matches!(
                broker.check_topic(&lane).await,
                TopicCheck::Changed(_)
            ));
        });
    }
}
