//! Publishes one batch of outbox events to JetStream. Events with the same ordering key are sent in
//! turn, and those with different keys in parallel.
//!
//! Invariant: an event is sent only after the previous event of its key was acknowledged, because
//! JetStream can store a message after an earlier one has failed. Only the acknowledged prefix is
//! reported. Events of other keys may have been stored beyond it; the relay sends them again, and
//! the stream deduplicates them.

use super::api;
use super::binding::Binding;
use crate::Connection;
use crate::acknowledgement::Target;
use application_core::relay::ports::{BatchOutcome, OutboxEvent, SendFailure};
use async_nats::HeaderMap;
use domain_core::failure::{Certainty, Failure, FailureClass};
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// The most unacknowledged publishes of one destination.
pub const MAX_IN_FLIGHT: usize = 256;

/// A batch starts no publish after this long.
/// One key needs a round trip per event, which adds up on a slow link.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Returns the stream sequences of the acknowledged prefix, and the outcome of the other events.
pub(super) async fn publish(
    connection: &Connection,
    binding: &Binding,
    domain: &str,
    events: &[OutboxEvent],
    headers_of: impl Fn(&OutboxEvent) -> Result<HeaderMap, Failure>,
) -> (Vec<i64>, BatchOutcome) {
    // The failure of the earliest event that has failed. No event from there on is started.
    let mut failure = None;
    let mut headers = Vec::with_capacity(events.len());
    for event in events {
        match headers_of(event) {
            Ok(own) => headers.push(own),
            Err(unsendable) => {
                failure = Some(unsendable);
                break;
            }
        }
    }

    // The index of the event that `failure` belongs to, or the number of events if there is none.
    let mut sendable_end = headers.len();
    // An event is ready once the previous event of its key, if any, has been acknowledged.
    let (mut ready, successors) = link_by_key(&events[..sendable_end]);
    let mut sequences = vec![None; sendable_end];

    // One past the last event that the stream may have stored.
    let mut possibly_stored_end = 0;
    let started = Instant::now();

    let mut in_flight = FuturesOrdered::new();
    loop {
        while in_flight.len() < MAX_IN_FLIGHT
            && started.elapsed() < TIME_LIMIT
            && let Some(index) = ready.pop_first().filter(|index| *index < sendable_end)
        {
            let headers = std::mem::take(&mut headers[index]);
            let stored =
                store(connection, binding, domain, headers, events[index].envelope.clone());
            in_flight.push_back(async move { (index, stored.await) });
        }

        match in_flight.next().await {
            None => break,
            Some((index, Ok(sequence))) => {
                sequences[index] = Some(sequence);
                possibly_stored_end = possibly_stored_end.max(index + 1);
                ready.extend(successors[index]);
            }
            Some((index, Err(error))) => {
                if error.certainty != Certainty::NotAccepted {
                    possibly_stored_end = possibly_stored_end.max(index + 1);
                }
                if index < sendable_end {
                    (sendable_end, failure) = (index, Some(error));
                }
            }
        }
    }

    let offsets: Vec<_> = sequences.into_iter().map_while(|sequence| sequence).collect();
    let outcome = match failure {
        None if offsets.len() == events.len() => BatchOutcome::Complete,
        failure => incomplete_outcome(failure, possibly_stored_end > offsets.len()),
    };
    (offsets, outcome)
}

/// The index of each key's first event, and for each event that of the next one with its key.
fn link_by_key(events: &[OutboxEvent]) -> (BTreeSet<usize>, Vec<Option<usize>>) {
    let mut firsts = BTreeSet::new();
    let mut successors = vec![None; events.len()];
    let mut latest = HashMap::new();
    for (index, event) in events.iter().enumerate() {
        if let Some(previous) = latest.insert(event.key.as_str(), index) {
            successors[previous] = Some(index);
        } else {
            firsts.insert(index);
        }
    }
    (firsts, successors)
}

/// The outcome of the events after the acknowledged prefix. Without a `failure`, the batch ran out
/// of time. The delivery history records one certainty for all of these events, so it is
/// indeterminate if any of them `may_be_stored`.
fn incomplete_outcome(failure: Option<Failure>, may_be_stored: bool) -> BatchOutcome {
    let mut failure = match failure {
        Some(failure) => failure,
        None if may_be_stored => api::rejected(
            FailureClass::DeadlineExceeded,
            format!("the stream did not acknowledge the whole batch within {TIME_LIMIT:?}"),
        ),
        None => return BatchOutcome::Short,
    };
    if may_be_stored && failure.certainty == Certainty::NotAccepted {
        failure.certainty = Certainty::Indeterminate;
    }

    if failure.class.is_of_a_record() || failure.class.is_permanent() {
        BatchOutcome::Refused(failure)
    } else {
        failed(failure)
    }
}

/// A failure after which the relay retries normally. It need not send this batch's events one at a
/// time to find the cause (`lane_only`), because every publish has its own response.
pub(super) fn failed(failure: Failure) -> BatchOutcome {
    BatchOutcome::Failed(SendFailure { failure, lane_only: false })
}

/// Returns the message's stream sequence. For a duplicate, that is the original's.
async fn store(
    connection: &Connection,
    binding: &Binding,
    domain: &str,
    headers: HeaderMap,
    payload: Vec<u8>,
) -> Result<i64, Failure> {
    let target = Target { stream: Some(&binding.stream), domain: Some(domain) };
    let request = connection.publish_to(target, &binding.subject, headers, payload);
    let ack = api::exchange(connection, &binding.subject, request).await?;
    match ack.error {
        Some(error) => Err(error.failure(&binding.stream)),
        // Stream sequences start at 1, so this is not a stream's acknowledgement.
        None if ack.seq == 0 => Err(api::foreign_response(&binding.subject)),
        None => Ok(ack.seq.cast_signed()),
    }
}
