//! What the relay relies on when it sends.

use super::{Arrived, BrokerSubject};
use application_core::relay::ports::{
    Batch, BatchOutcome, Broker, OutboxEvent, PublishResult, TopicCheck,
};
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// Windows that a lane may need for what one of them could hold: the broker may have been in a bad mood.
const TRIES: u8 = 50;

/// Sends to one lane, as the relay does.
struct Sender<'s> {
    broker: &'s dyn Broker,
    lane: Lane,
    windows: u8,
}

impl<'s> Sender<'s> {
    fn new(subject: &'s dyn BrokerSubject, lane: usize) -> Self {
        Self {
            broker: subject.broker(),
            lane: subject.lanes()[lane].clone(),
            windows: 0,
        }
    }

    fn send(
        &mut self,
        events: &[OutboxEvent],
        follows: bool,
        alone: bool,
    ) -> BoxFuture<'static, PublishResult> {
        let window = |number| {
            let mut window = [number; 16];
            window[..4].copy_from_slice(&self.lane.number.to_be_bytes());
            window
        };
        let follows = follows.then(|| window(self.windows));
        self.windows += 1;
        self.broker.publish(Batch {
            lane: self.lane.clone(),
            window: window(self.windows),
            follows,
            alone,
            events: Arc::new(events.to_vec()),
        })
    }

    /// Sends until everything is acknowledged, beginning anew after the part that is.
    async fn deliver(&mut self, events: &[OutboxEvent], alone: bool) -> Vec<i64> {
        let mut offsets = Vec::new();
        for _ in 0..TRIES {
            let published = self.send(&events[offsets.len()..], false, alone).await;
            offsets.extend(published.offsets);
            if offsets.len() == events.len() {
                return offsets;
            }
            assert!(
                !matches!(
                    published.end,
                    BatchOutcome::Complete | BatchOutcome::Refused(_)
                ),
                "{:?}",
                published.end
            );
        }
        panic!(
            "{} of {} events arrived in {TRIES} windows",
            offsets.len(),
            events.len()
        );
    }
}

impl Sender<'_> {
    /// Sends until the broker has said no; returns how many events before the refused one it took.
    async fn be_refused(&mut self, events: &[OutboxEvent], alone: bool) -> usize {
        let mut acknowledged = 0;
        for _ in 0..TRIES {
            let published = self.send(&events[acknowledged..], false, alone).await;
            acknowledged += published.offsets.len();
            match published.end {
                BatchOutcome::Refused(_) => return acknowledged,
                BatchOutcome::Complete => panic!("the broker took what it has to refuse"),
                BatchOutcome::Short | BatchOutcome::Failed(_) => {}
            }
        }
        panic!("no refusal in {TRIES} windows");
    }
}

fn event(number: i64, payload: &str) -> OutboxEvent {
    let (event_id, aggregate_id) = (format!("event-{number}"), format!("order-{}", number % 3));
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

fn expected(events: &[OutboxEvent]) -> Vec<Arrived> {
    let arrived = events.iter().map(|event| Arrived {
        event_id: event.event_id.clone(),
        key: event.key.clone(),
        sha256: event.envelope_sha256,
    });
    arrived.collect()
}

/// The broker's log, where each event counts once: an unanswered one may have been sent again.
async fn arrived(subject: &dyn BrokerSubject, lane: usize) -> Vec<Arrived> {
    let mut once: Vec<Arrived> = Vec::new();
    for record in subject.log(&subject.lanes()[lane]).await {
        if !once.contains(&record) {
            once.push(record);
        }
    }
    once
}

/// Key, identity and bytes arrive as they were handed over, in order, where the offsets say.
pub async fn windows_arrive_whole_and_in_order(subject: &dyn BrokerSubject) {
    let sent = events(0..500);
    let mut sender = Sender::new(subject, 0);
    assert_eq!(subject.broker().reachable(), Ok(()));
    assert_eq!(subject.broker().ready(&sender.lane), Ok(()));
    let mut offsets = Vec::new();
    for window in sent.chunks(100) {
        offsets.extend(sender.deliver(window, false).await);
    }
    assert_eq!(arrived(subject, 0).await, expected(&sent));
    let log = subject.log(&sender.lane).await;
    for (event, offset) in sent.iter().zip(offsets) {
        let there = usize::try_from(offset).ok().map(|offset| &log[offset]);
        assert!(
            there.is_none_or(|there| there.event_id == event.event_id),
            "offset {offset}"
        );
    }
    assert!(
        arrived(subject, 1).await.is_empty(),
        "another lane is another partition"
    );
}

/// Two windows under way at once arrive as one.
pub async fn a_window_may_follow_another(subject: &dyn BrokerSubject) {
    let sent = events(0..201);
    let mut sender = Sender::new(subject, 0);
    sender.deliver(&sent[..1], false).await;
    let mut done = 1;
    for _ in 0..TRIES {
        let half = done + (sent.len() - done) / 2;
        let first = sender.send(&sent[done..half], false, false);
        let second = sender.send(&sent[half..], true, false);
        let (first, second) = futures_util::future::join(first, second).await;
        if first.end != BatchOutcome::Complete {
            assert_eq!(
                (second.offsets.len(), &second.end),
                (0, &BatchOutcome::Short),
                "{first:?}"
            );
        }
        done += first.offsets.len() + second.offsets.len();
        if done == sent.len() {
            assert_eq!(arrived(subject, 0).await, expected(&sent));
            return;
        }
    }
    panic!("{done} of {} events arrived", sent.len());
}

/// What follows a window that did not go whole, or that nobody knows, is not handed over.
pub async fn nothing_follows_a_gap(subject: &dyn BrokerSubject) {
    let refused = event(1, &subject.refused_payload());
    let mut sender = Sender::new(subject, 0);
    let unknown = sender.send(&events(7..8), true, false).await;
    assert_eq!(
        (unknown.offsets.len(), unknown.end),
        (0, BatchOutcome::Short)
    );
    sender.deliver(&events(0..1), false).await;
    let window = [refused, event(2, "{}")];
    for _ in 0..TRIES {
        let first = sender.send(&window, false, false);
        let second = sender.send(&events(3..6), true, false);
        let (first, second) = futures_util::future::join(first, second).await;
        assert!(
            first.offsets.is_empty() && second.offsets.is_empty(),
            "{first:?}, {second:?}"
        );
        if matches!(first.end, BatchOutcome::Refused(_)) {
            break;
        }
    }
    // By then everything would have come that was on its way.
    sender.deliver(&events(8..9), true).await;
    let log = arrived(subject, 0).await;
    assert_eq!(log, expected(&[events(0..1), events(8..9)].concat()));
}

/// A refused event ends its window, and alone it is the only one to blame.
pub async fn a_refusal_is_found_alone(subject: &dyn BrokerSubject) {
    let mut sender = Sender::new(subject, 0);
    sender.deliver(&events(0..1), false).await;
    let refused = event(3, &subject.refused_payload());
    let window = [events(1..3), vec![refused.clone()], events(4..5)].concat();
    let acknowledged = sender.be_refused(&window, false).await;
    assert!(
        acknowledged <= 2,
        "what follows a refused event has to wait"
    );
    sender.deliver(&window[acknowledged..2], true).await;
    for _ in 0..2 {
        sender
            .be_refused(std::slice::from_ref(&refused), true)
            .await;
    }
    let check = subject.broker().check_topic(&sender.lane).await;
    assert_eq!(check, TopicCheck::AsBound);
    sender.deliver(&events(4..5), true).await;
    let innocent = [events(0..3), events(4..5)].concat();
    assert_eq!(arrived(subject, 0).await, expected(&innocent));
}

/// A lane can change its producer, and the others do not mind.
pub async fn a_lane_may_send_alone(subject: &dyn BrokerSubject) {
    let (mut first, mut second) = (Sender::new(subject, 0), Sender::new(subject, 1));
    for (number, alone) in (0..).zip([false, true, true, false, true, false]) {
        let window = events(number * 10..(number + 1) * 10);
        first.deliver(&window, alone).await;
        second.deliver(&window, false).await;
    }
    let sent = expected(&events(0..60));
    assert_eq!(arrived(subject, 0).await, sent);
    assert_eq!(arrived(subject, 1).await, sent);
}
