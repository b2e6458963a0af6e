//! On JetStream, no event overtakes a failed one of its aggregate. A retry is deduplicated, but a
//! new delivery generation is stored again, and a changed stream never fails the event itself. An
//! event's aggregate is the first letter of its id, and its offset is its stream sequence.
//!
//! `event(id, padding)` enlarges its payload by `padding` bytes. `publish` sends one batch on
//! `lane(0)`, which is bound to subject `s0` of stream `S0`. The result has the `offsets` of the
//! acknowledged leading events, and the outcome of the others in `end`.

use super::{Generations, event, lane, publish, start};
use application_core::relay::ports::{
    BatchOutcome, DeliveryGeneration, PublishResult, RelayBroker as _, TopicCheck,
};
use domain_core::failure::{Certainty, FailureClass};
use serde_json::json;
use std::sync::Arc;
use testkit::nats::{Nats, versions};
use testkit::stream::Stream;

/// Whether the unacknowledged events may be stored, and why they failed. Panics unless they failed.
#[track_caller]
fn failure(result: &PublishResult) -> (Certainty, FailureClass) {
    let BatchOutcome::Failed(fault) = &result.end else {
        panic!("{result:?}");
    };
    (fault.failure.certainty, fault.failure.class)
}

/// A nearly full stream rejects a large message, and still stores smaller ones after it.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_event_is_not_overtaken_and_retries_are_deduplicated() {
    for version in versions() {
        let nats = Nats::start(version, 1);
        let stream = Stream(&nats, "S0");
        stream.create("s0", json!({"max_bytes": 6_000, "discard": "new"}));
        let broker = start(&nats, Arc::default()).await;
        // Only a2 is too large for the stream. a3 must then wait for it.
        let events = [("a1", 0), ("a2", 8_000), ("b1", 0), ("a3", 0)]
            .map(|(id, padding)| event(id, padding));

        let first = publish(&broker, &events).await;
        assert_eq!(first.offsets, [1]);
        // b1 is stored, but it is not in the acknowledged prefix.
        assert_eq!(failure(&first), (Certainty::Indeterminate, FailureClass::BrokerUnavailable));
        assert_eq!(stream.event_ids(), ["a1", "b1"]);

        // When a2 is sent alone, it is certain that nothing was stored.
        let alone = publish(&broker, &events[1..2]).await;
        let (certainty, _) = failure(&alone);
        assert_eq!(certainty, Certainty::NotAccepted);

        // The limit is lifted, and another process takes over. a1 and b1 keep their sequences.
        stream.update(json!({"max_bytes": -1}));
        let retry = publish(&start(&nats, Arc::default()).await, &events).await;
        assert_eq!((retry.offsets, retry.end), (vec![1, 3, 2, 4], BatchOutcome::Complete));
        assert_eq!(stream.event_ids(), ["a1", "b1", "a2", "a3"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_delivery_is_not_deduplicated() {
    for version in versions() {
        let (nats, generations) = (Nats::start(version, 1), Arc::new(Generations::default()));
        Stream(&nats, "S0").create("s0", json!({}));
        let broker = start(&nats, generations.clone()).await;

        // A delivery generation is a deliberate resend, such as an operator's requeue. Each is
        // stored once, however often it is retried. The last repeats a number at another time, as
        // after a restore.
        let resend = |number, resent_at| Some(DeliveryGeneration { number, resent_at });
        for (sequence, generation) in (1..).zip([None, resend(2, 0), resend(3, 7), resend(3, 8)]) {
            *generations.0.lock().unwrap() = generation;
            for _attempt in 0..2 {
                assert_eq!(publish(&broker, &[event("a1", 0)]).await.offsets, [sequence]);
            }
        }

        // Another outbox's event has the same id, but other content.
        assert_eq!(publish(&broker, &[event("a1", 1)]).await.offsets, [5]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_stream_is_not_the_events_fault() {
    for version in versions() {
        let nats = Nats::start(version, 1);
        let stream = Stream(&nats, "S0");
        stream.create("s0", json!({}));
        let broker = start(&nats, Arc::default()).await;
        let events = [event("a1", 5_000)];

        // The event no longer fits, and the check of the stream blames the lowered limit.
        stream.update(json!({"max_msg_size": 1_000}));
        assert!(publish(&broker, &events).await.offsets.is_empty());
        let TopicCheck::Changed(changed) = broker.check_topic(&lane(0)).await else {
            panic!("the lowered limit was not noticed");
        };
        assert!(changed.reason.contains("max_msg_size is 1000"), "{changed}");

        stream.update(json!({"max_msg_size": -1}));
        assert_eq!(broker.check_topic(&lane(0)).await, TopicCheck::AsBound);

        // Another stream now captures the subject. Its acknowledgement must not count.
        stream.delete();
        let other = Stream(&nats, "OTHER");
        other.create("s0", json!({}));
        let result = publish(&broker, &events).await;
        let (_, class) = failure(&result);
        assert!(result.offsets.is_empty() && !class.is_of_a_record(), "{result:?}");
    }
}
