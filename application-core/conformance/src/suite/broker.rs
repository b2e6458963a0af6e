//! Cases for the [`RelayBroker`] port, through which the relay publishes.
//!
//! A batch's result lists the offsets of its acknowledged prefix, and says how it ended:
//! `Complete`, `Refused` if the broker rejected a record, `Failed` on another error, or `Short` if
//! it stopped early without an error.

use super::{Arrived, BrokerSubject};
use application_core::relay::ports::{
    Batch, BatchOutcome, OutboxEvent, PublishResult, RelayBroker, TopicCheck,
};
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// How a batch is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Normally,
    /// While the previous batch is in flight. It must arrive only after that one.
    BehindPrevious,
    /// With `Batch::alone`, which isolates a rejected record.
    Alone,
}

/// The maximum number of attempts for one batch. The broker may have transient faults.
const TRIES: u8 = 50;

/// Indexes into [`BrokerSubject::lanes`].
const FIRST_LANE: usize = 0;
const SECOND_LANE: usize = 1;

/// The number of ordering keys over which the events are spread.
const AGGREGATES: i64 = 3;

/// Sends to one lane, as the relay does.
struct Sender<'s> {
    broker: &'s dyn RelayBroker,
    lane: Lane,
    batches_sent: u8,
}

impl<'s> Sender<'s> {
    fn new(subject: &'s dyn BrokerSubject, lane: usize) -> Self {
        Self { broker: subject.broker(), lane: subject.lanes()[lane].clone(), batches_sent: 0 }
    }

    fn send(
        &mut self,
        events: &[OutboxEvent],
        sending: Sending,
    ) -> BoxFuture<'static, PublishResult> {
        // The lane's number in the first bytes makes the id unique across lanes.
        let batch_id = |number| {
            let mut id = [number; 16];
            id[..4].copy_from_slice(&self.lane.number.to_be_bytes());
            id
        };
        let follows = (sending == Sending::BehindPrevious).then(|| batch_id(self.batches_sent));
        self.batches_sent += 1;

        self.broker.publish(Batch {
            lane: self.lane.clone(),
            batch_id: batch_id(self.batches_sent),
            follows,
            alone: sending == Sending::Alone,
            records: Default::default(),
            events: Arc::new(events.to_vec()),
        })
    }

    /// Sends until all events are acknowledged, resuming after the acknowledged prefix.
    async fn deliver(&mut self, events: &[OutboxEvent], sending: Sending) -> Vec<i64> {
        let mut offsets = Vec::new();
        for _ in 0..TRIES {
            let published = self.send(&events[offsets.len()..], sending).await;
            offsets.extend(published.offsets);
            if offsets.len() == events.len() {
                return offsets;
            }
            assert!(
                !matches!(published.end, BatchOutcome::Complete | BatchOutcome::Refused(_)),
                "{:?}",
                published.end
            );
        }
        panic!("{} of {} events arrived in {TRIES} attempts", offsets.len(), events.len());
    }
}

impl Sender<'_> {
    /// Sends until the broker rejects an event.
    /// Returns the number of events acknowledged before it.
    async fn send_until_rejected(&mut self, events: &[OutboxEvent], sending: Sending) -> usize {
        let mut acknowledged = 0;
        for _ in 0..TRIES {
            let published = self.send(&events[acknowledged..], sending).await;
            acknowledged += published.offsets.len();
            match published.end {
                BatchOutcome::Refused(_) => return acknowledged,
                BatchOutcome::Complete => {
                    panic!("the broker accepted an event that it must reject")
                }
                BatchOutcome::Short | BatchOutcome::Failed(_) => {}
            }
        }
        panic!("no refusal in {TRIES} attempts");
    }
}

/// An event whose id, position and sequence are derived from `number`.
fn event(number: i64, payload: &str) -> OutboxEvent {
    let (event_id, aggregate_id) =
        (format!("event-{number}"), format!("order-{}", number % AGGREGATES));
    let document = Envelope {
        event_id: &event_id,
        contract_id: "shop.order.placed",
        payload_version: 1,
        destination: "shop-events",
        aggregate_type: "order",
        aggregate_id: aggregate_id.as_str().into(),
        sequence: number,
        index: 0,
        occurred_at: "2026-07-28T05:10:30.123Z",
        correlation_id: &event_id,
        causation_id: None,
        tenant_id: None,
        payload,
    };
    let envelope = document.write().into_bytes();

    OutboxEvent {
        position: number,
        key: PartitionKey::derive("system", "shop-events", "order", &aggregate_id)
            .as_str()
            .to_owned(),
        envelope_sha256: *envelope_sha256(&envelope).as_bytes(),
        envelope,
        event_id,
        traceparent: None,
        tracestate: None,
    }
}

fn events(numbers: std::ops::Range<i64>) -> Vec<OutboxEvent> {
    numbers.map(|number| event(number, "{}")).collect()
}

/// The records that the broker should store for these events.
fn expected(events: &[OutboxEvent]) -> Vec<Arrived> {
    let arrived = events.iter().map(|event| Arrived {
        event_id: event.event_id.clone(),
        key: event.key.clone(),
        sha256: event.envelope_sha256,
    });
    arrived.collect()
}

/// The partition's log without duplicates, because an unacknowledged event may have been resent.
async fn arrived(subject: &dyn BrokerSubject, lane: usize) -> Vec<Arrived> {
    let mut distinct: Vec<Arrived> = Vec::new();
    for record in subject.log(&subject.lanes()[lane]).await {
        if !distinct.contains(&record) {
            distinct.push(record);
        }
    }
    distinct
}

/// Keys, ids and bytes arrive unchanged, in order, at the reported offsets.
pub async fn batches_arrive_intact_and_in_order(subject: &dyn BrokerSubject) {
    let sent = events(0..500);
    let mut sender = Sender::new(subject, FIRST_LANE);
    assert_eq!(subject.broker().reachable(), Ok(()));
    assert_eq!(subject.broker().ready(&sender.lane), Ok(()));

    let mut offsets = Vec::new();
    for batch in sent.chunks(100) {
        offsets.extend(sender.deliver(batch, Sending::Normally).await);
    }
    assert_eq!(arrived(subject, FIRST_LANE).await, expected(&sent));

    // A negative offset means that the broker did not report one.
    let log = subject.log(&sender.lane).await;
    for (event, offset) in sent.iter().zip(offsets) {
        let record = usize::try_from(offset).ok().map(|offset| &log[offset]);
        assert!(record.is_none_or(|record| record.event_id == event.event_id), "offset {offset}");
    }
    assert!(arrived(subject, SECOND_LANE).await.is_empty(), "another lane is another partition");
}

/// Two batches in flight at once arrive in order.
pub async fn pipelined_batches_keep_their_order(subject: &dyn BrokerSubject) {
    let sent = events(0..201);
    let mut sender = Sender::new(subject, FIRST_LANE);
    sender.deliver(&sent[..1], Sending::Normally).await;

    // Each attempt sends the unacknowledged events as two halves. If the first half is incomplete,
    // none of the second may be acknowledged.
    let mut done = 1;
    for _ in 0..TRIES {
        let half = done + (sent.len() - done) / 2;
        let first = sender.send(&sent[done..half], Sending::Normally);
        let second = sender.send(&sent[half..], Sending::BehindPrevious);
        let (first, second) = futures_util::future::join(first, second).await;
        if first.end != BatchOutcome::Complete {
            assert_eq!((second.offsets.len(), &second.end), (0, &BatchOutcome::Short), "{first:?}");
        }

        done += first.offsets.len() + second.offsets.len();
        if done == sent.len() {
            assert_eq!(arrived(subject, FIRST_LANE).await, expected(&sent));
            return;
        }
    }
    panic!("{done} of {} events arrived", sent.len());
}

/// A batch is not sent if its predecessor is incomplete or unknown.
pub async fn sends_no_batch_after_an_incomplete_one(subject: &dyn BrokerSubject) {
    let refused = event(1, &subject.refused_payload());
    let mut sender = Sender::new(subject, FIRST_LANE);

    // No batch has been sent yet, so this one's predecessor is unknown.
    let unknown = sender.send(&events(7..8), Sending::BehindPrevious).await;
    assert_eq!((unknown.offsets.len(), unknown.end), (0, BatchOutcome::Short));

    sender.deliver(&events(0..1), Sending::Normally).await;

    // Event 1 is rejected, so neither event 2 nor the next batch may arrive.
    let batch = [refused, event(2, "{}")];
    for _ in 0..TRIES {
        let first = sender.send(&batch, Sending::Normally);
        let second = sender.send(&events(3..6), Sending::BehindPrevious);
        let (first, second) = futures_util::future::join(first, second).await;
        assert!(first.offsets.is_empty() && second.offsets.is_empty(), "{first:?}, {second:?}");
        if matches!(first.end, BatchOutcome::Refused(_)) {
            break;
        }
    }

    // Once this is acknowledged, any earlier record in flight would have arrived.
    sender.deliver(&events(8..9), Sending::Alone).await;
    let log = arrived(subject, FIRST_LANE).await;
    assert_eq!(log, expected(&[events(0..1), events(8..9)].concat()));
}

/// A rejected event ends its batch. Sending events singly isolates it from the valid ones.
pub async fn isolates_a_rejected_event(subject: &dyn BrokerSubject) {
    let mut sender = Sender::new(subject, FIRST_LANE);
    sender.deliver(&events(0..1), Sending::Normally).await;

    // Of events 1 to 4, the broker rejects event 3.
    let valid_prefix = 2;
    let refused = event(3, &subject.refused_payload());
    let batch = [events(1..3), vec![refused.clone()], events(4..5)].concat();
    let acknowledged = sender.send_until_rejected(&batch, Sending::Normally).await;
    assert!(acknowledged <= valid_prefix, "events after a rejected one must not be acknowledged");

    sender.deliver(&batch[acknowledged..valid_prefix], Sending::Alone).await;
    // The rejection is repeatable.
    for _ in 0..2 {
        sender.send_until_rejected(std::slice::from_ref(&refused), Sending::Alone).await;
    }

    // The topic still matches its configuration, so the fault is the event's.
    let check = subject.broker().check_topic(&sender.lane).await;
    assert_eq!(check, TopicCheck::AsBound);
    sender.deliver(&events(4..5), Sending::Alone).await;
    let valid = [events(0..3), events(4..5)].concat();
    assert_eq!(arrived(subject, FIRST_LANE).await, expected(&valid));
}

/// One lane can switch between the shared producer and its own, which `Sending::Alone` selects,
/// without affecting other lanes.
pub async fn lane_can_switch_to_its_own_producer(subject: &dyn BrokerSubject) {
    let (mut first, mut second) =
        (Sender::new(subject, FIRST_LANE), Sender::new(subject, SECOND_LANE));
    use Sending::{Alone, Normally};
    for (number, sending) in (0..).zip([Normally, Alone, Alone, Normally, Alone, Normally]) {
        let batch = events(number * 10..(number + 1) * 10);
        first.deliver(&batch, sending).await;
        second.deliver(&batch, Normally).await;
    }

    // Each lane got six batches of ten events.
    let sent = expected(&events(0..60));
    assert_eq!(arrived(subject, FIRST_LANE).await, sent);
    assert_eq!(arrived(subject, SECOND_LANE).await, sent);
}
