//! Cases for an event's delivery history and the per-minute statistics.
//!
//! `subject` is the store under test, and a `Worker` plays the relay. All events of one order share
//! a lane. `subject.pass` simulates elapsed time, and `LEASE` is one minute.

use super::helpers::{
    LEASE, Worker, commit, commit_one, dispose, event_details, open, park, perform, positions,
    refused, settle,
};
use super::{Append, StoreSubject};
use application_core::operator::ports::{AttemptEnd, EventHistory, Minute, OperatorAction};
use application_core::relay::ports::{LaneWrite, WriteOutcome};
use domain_core::delivery::Disposition;
use domain_core::identity::EventId;
use std::time::Duration;

async fn history(subject: &dyn StoreSubject, id: &EventId) -> EventHistory {
    subject.view().history(id).await.expect("store call")
}

/// The history lists every attempt with its result, every operator decision, and the event that
/// blocks this one.
pub async fn history_lists_attempts_and_decisions(subject: &dyn StoreSubject) {
    let unknown = EventId::parse("nobody").expect("valid");
    assert_eq!(history(subject, &unknown).await, EventHistory::default());

    let events = commit(subject, &["a"; 2].map(Append::order)).await;
    let (first, second) = (&events[0], &events[1]);
    let worker = Worker::alone(subject).await;
    let read = worker.read(first.lane).await;

    // The broker rejects batch 1, which has both events.
    let refusal = LaneWrite::Settle {
        batch_id: [1; 16],
        lane: first.lane,
        positions: Vec::new(),
        offsets: Vec::new(),
        producer: "producer-1".into(),
        failure: Some(refused()),
    };
    let written = worker.write(&[open(1, &read, &positions(&read)), refusal]).await;
    assert_eq!(written, [WriteOutcome::Done; 2]);

    // The first event fails, and the second is set aside (parked) behind it.
    worker.mark_exhausted(first.lane, first.position).await;
    let read = worker.read(first.lane).await;
    assert_eq!(worker.write_one(park(&read, &[second.position])).await, WriteOutcome::Done);
    assert_eq!(history(subject, &second.id).await.waits_for.as_ref(), Some(&first.id));

    // After a requeue, batch 2 is in flight, so its result is unknown until it is settled.
    dispose(subject, first, Disposition::Requeue).await.expect("the event has failed");
    let read = worker.read(first.lane).await;
    assert_eq!(worker.write_one(open(2, &read, &[first.position])).await, WriteOutcome::Done);

    let recorded = history(subject, &first.id).await;
    // `others` counts the batch's other unacknowledged events.
    let ends: Vec<_> = recorded.attempts.iter().map(|attempt| attempt.end.clone()).collect();
    assert_eq!(
        ends,
        [AttemptEnd::NotAcknowledged { failure: Some(refused()), others: 1 }, AttemptEnd::Unknown]
    );
    assert_eq!(
        worker.write_one(settle(2, first.lane, &[first.position])).await,
        WriteOutcome::Done
    );

    let recorded = history(subject, &first.id).await;
    let offset = event_details(subject, &first.id).await.offset;
    assert_eq!(recorded.attempts[1].end, AttemptEnd::Acknowledged { offset, late: false });

    let decided: Vec<_> = recorded.decisions.iter().map(|row| row.entry.act.as_str()).collect();
    assert_eq!((decided, recorded.waits_for), (vec!["remediate_and_requeue"], None));
    assert_eq!(history(subject, &second.id).await.waits_for, None);

    check_only_latest_decisions_are_listed(subject).await;
}

async fn check_only_latest_decisions_are_listed(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("b")).await;
    assert_eq!(history(subject, &event.id).await, EventHistory::default());

    // Placing and removing a legal hold in turn records one decision more than the limit.
    for number in 0..=EventHistory::MOST {
        let (event_id, held) = (event.id.clone(), number % 2 == 0);
        perform(subject, &OperatorAction::LegalHold { event_id, held })
            .await
            .expect("the legal hold changes");
    }

    let decisions = history(subject, &event.id).await.decisions;
    let numbers: Vec<_> = decisions.iter().map(|row| row.number).collect();
    let latest_audit_row = subject.acts().await.cast_signed();
    assert!(numbers.is_sorted() && numbers.len() == EventHistory::MOST as usize);
    assert_eq!(numbers.last(), Some(&latest_audit_row));
}

/// A delivery is counted once, in the minute in which it was recorded. An acknowledgement after the
/// lease has expired is not counted.
pub async fn counts_deliveries_per_minute_for_the_last_hour(subject: &dyn StoreSubject) {
    let last_hour = async || subject.view().minutes().await.expect("store call");
    let quiet = [Minute::default(); Minute::REPORTED];
    assert_eq!(last_hour().await, quiet);

    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let lane = events[0].lane;
    let positions: Vec<_> = events.iter().map(|event| event.position).collect();
    subject.pass(LEASE / 2).await;

    // Three events are delivered 30 seconds after their append. The write is repeated.
    let worker = Worker::alone(subject).await;
    let read = worker.read(lane).await;
    let two_batches = [
        open(1, &read, &positions[..2]),
        open(2, &read, &positions[2..3]),
        settle(1, lane, &positions[..2]),
        settle(2, lane, &positions[2..3]),
    ];
    for _ in 0..2 {
        assert_eq!(worker.write(&two_batches).await, [WriteOutcome::Done; 4]);
    }

    // The fourth is acknowledged 90 seconds later, when the lease has expired.
    let late = open(3, &read, &positions[3..]);
    assert_eq!(worker.write_one(late).await, WriteOutcome::Done);
    subject.pass(LEASE * 3 / 2).await;
    let late = settle(3, lane, &positions[3..]);
    assert_eq!(worker.write_one(late).await, WriteOutcome::Fenced);

    // A fifth event is delivered at once.
    let other = commit_one(subject, Append::order("b")).await;
    worker.lease(&[]).await;
    let read = worker.read(other.lane).await;
    worker.deliver(4, &read, &[other.position]).await;

    let minutes = last_hour().await;
    let (previous, current) = (Minute::REPORTED - 2, Minute::REPORTED - 1);
    assert_eq!(minutes[..previous], quiet[..previous]);
    assert_eq!([minutes[previous].sent, minutes[current].sent], [3, 1]);

    // `took` is the median time from append to delivery.
    let [long, short] = [previous, current].map(|minute| minutes[minute].took.expect("sent"));
    assert!(short < LEASE / 2 && long >= LEASE / 2 && long < LEASE, "{long:?} {short:?}");

    subject.pass(Duration::from_hours(1)).await;
    assert_eq!(last_hour().await, quiet);
}
