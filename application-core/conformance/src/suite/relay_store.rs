//! Cases for the relay's store: leases, fetches and writes.
//!
//! A `Worker` plays the relay on the store under test (`subject`). It names as *busy* the lanes
//! with a batch in flight. It *exhausts* (fails) an event that it gives up, and parks the later
//! events of that ordering key. A write is `Fenced` if the worker has lost the lease, and `Stale`
//! if an operator or another worker has changed the lane since the fetch.
//!
//! The number passed to `open`, `settle` and `deliver` is a batch id. `Append::order("a")` is an
//! event with the ordering key of the order `a`, and `subject.pass` simulates elapsed time.

use super::helpers::{
    LEASE, Worker, commit, commit_one, dispose, event_details, exhaust, find, open,
    other_key_in_lane, park, positions, settle,
};
use super::{Append, StoreSubject};
use crate::fixture::HORIZON;
use application_core::relay::GIVE_UP_AFTER;
use application_core::relay::ports::{FetchedLane, LaneWrite, LeaseRequest, WriteOutcome};
use domain_core::delivery::{Disposition, State};
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use std::time::Duration;

/// Added to `LEASE`, so that the lease has certainly expired.
const MARGIN: Duration = Duration::from_secs(1);
/// The broker offset that `settle` reports for a batch's first event.
const FIRST_OFFSET: i64 = 100;

/// Lanes are divided evenly among the workers, and no lane has two owners.
pub async fn shares_lanes_fairly(subject: &dyn StoreSubject) {
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    let all = first.lease(&[]).await;
    assert_eq!(all.len() == 1, subject.one_lane());
    assert!(second.lease(&[]).await.is_empty(), "leased lanes are not reassigned");

    let kept = first.lease(&[]).await;
    assert_eq!(kept.len(), all.len().div_ceil(2), "a surplus is given back");
    let taken = second.lease(&[]).await;
    assert_eq!(taken, &all - &kept);

    assert!(first.leave(&[]).await.is_empty());
    assert_eq!(second.lease(&[]).await, all, "it is the only live worker");
}

/// A lane with a batch in flight stays with its worker until the batch ends, and the shares then
/// converge.
pub async fn does_not_reassign_a_busy_lane(subject: &dyn StoreSubject) {
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    let all = first.lease(&[]).await;
    second.lease(&[]).await;

    // The first worker is told to read only its share, but keeps the leases of all busy lanes.
    let busy: Vec<_> = all.iter().copied().collect();
    let kept = first.lease(&busy).await;
    assert_eq!(kept.len(), all.len().div_ceil(2), "the others are not read");
    assert!(second.lease(&[]).await.is_empty());

    // The other lanes' batches have ended, so the second worker gets them.
    let busy: Vec<_> = kept.iter().copied().collect();
    assert_eq!(first.lease(&busy).await, kept);
    assert_eq!(second.lease(&[]).await, &all - &kept);
}

/// A worker that leaves, for example because it cannot reach the broker, keeps only the lanes with
/// batches in flight.
pub async fn leaving_worker_keeps_only_busy_lanes(subject: &dyn StoreSubject) {
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    let all = first.lease(&[]).await;
    let busy = *all.first().expect("a lane");
    assert!(first.leave(&[busy]).await.is_empty(), "nothing new is read");
    assert_eq!(second.lease(&[]).await, &all - &[busy].into());
    assert!(first.leave(&[]).await.is_empty());
    assert_eq!(second.lease(&[]).await, all);

    // When the first worker returns, the second gives up half of the lanes.
    first.lease(&[]).await;
    let half = all.len() / 2..=all.len().div_ceil(2);
    assert!(half.contains(&second.lease(&[]).await.len()));
}

/// A fetch is stale once another worker has held the lane. That worker may have sent the fetched
/// events and later ones, so sending them now would break their order.
pub async fn fetch_is_stale_after_another_worker_held_the_lane(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    first.lease(&[]).await;
    let read = first.read(event.lane).await;
    subject.pass(LEASE + MARGIN).await;
    assert!(second.lease(&[]).await.contains(&event.lane));
    second.leave(&[]).await;
    assert!(first.lease(&[]).await.contains(&event.lane));
    let opened = first.write_one(open(1, &read, &[event.position])).await;
    assert_eq!(opened, WriteOutcome::Stale);
}

/// A worker whose lease has expired loses its lanes, and all its writes are fenced.
pub async fn fences_writes_after_the_lease_expires(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let first = Worker::alone(subject).await;
    let read = first.read(event.lane).await;
    assert_eq!(first.write_one(open(1, &read, &[event.position])).await, WriteOutcome::Done);

    subject.pass(LEASE + MARGIN).await;
    let late = [
        settle(1, event.lane, &[event.position]),
        open(2, &read, &[event.position]),
        exhaust(&read, event.position),
        park(&read, &[event.position]),
    ];
    assert_eq!(first.write(&late).await, [WriteOutcome::Fenced; 4], "the lease has expired");

    let second = Worker::new(subject, 2);
    assert!(second.lease(&[]).await.contains(&event.lane));
    assert_eq!(
        first.write(&late).await,
        [WriteOutcome::Fenced; 4],
        "another worker holds the lane"
    );

    let again = second.read(event.lane).await;
    assert_eq!(positions(&again), [event.position], "the event is still pending");
    assert!(!again.events[0].blocked);

    second.deliver(3, &again, &[event.position]).await;
    assert!(second.read(event.lane).await.events.is_empty());
}

/// A restarted process has the same name and a new token, and must not keep its predecessor's lease
/// alive.
pub async fn only_its_own_token_renews_a_lease(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let owner = Worker::alone(subject).await;
    subject.pass(LEASE * 2 / 3).await;
    owner.lease(&[]).await;
    subject.pass(LEASE * 2 / 3).await;
    let read = owner.read(event.lane).await;
    let opened = owner.write_one(open(1, &read, &[event.position])).await;
    assert_eq!(opened, WriteOutcome::Done, "the owner renewed its lease");

    let namesake = LeaseRequest {
        worker: owner.name(),
        workers: 1,
        token: Worker::new(subject, 2).token,
        duration: LEASE,
        busy: vec![event.lane],
        leaving: false,
    };
    let held = subject.relay().lease(&namesake, None).await;
    assert_eq!(held.expect("store call").lanes, []);

    // With the earlier two thirds, more than a lease has passed since the owner's renewal.
    subject.pass(LEASE / 2).await;
    let settled = owner.write_one(settle(1, event.lane, &[event.position]));
    assert_eq!(settled.await, WriteOutcome::Fenced);
}

/// The time before any relay fetched an event counts towards its age.
pub async fn age_counts_from_the_append(subject: &dyn StoreSubject) {
    const HOUR: Duration = Duration::from_hours(1);
    let event = commit_one(subject, Append::order("a")).await;
    for expected in [HOUR, HOUR * 2] {
        subject.pass(HOUR).await;
        let age = Worker::alone(subject).await.read(event.lane).await.events[0].age;
        assert!((expected..expected + LEASE).contains(&age), "{age:?}");
    }
}

/// A fetch returns the envelope exactly as it was committed.
pub async fn fetch_returns_the_exact_envelope(subject: &dyn StoreSubject) {
    let mut append = Append::order("a");
    // Parsing and rewriting the JSON would change the spaces, the trailing zero and the escape.
    append.payload = r#"{ "total" : 1.50, "customer":"Ada \u00e9" }"#.to_owned();
    append.sequence = Some(17);
    append.event_index = 3;
    append.event_id = Some("event-17".to_owned());
    append.tenant_id = Some("acme".to_owned());
    append.prevalidated = false;

    let stored = commit_one(subject, append.clone()).await;
    let read = Worker::alone(subject).await.read(stored.lane).await;
    let [pending] = read.events.as_slice() else {
        panic!("expected one pending event, found {}", read.events.len());
    };

    let event = &pending.event;
    assert_eq!((event.event_id.as_str(), event.position), ("event-17", stored.position));
    assert!(!pending.prevalidated && !pending.blocked && pending.age < LEASE);
    assert_eq!(envelope_sha256(&event.envelope).as_bytes(), &event.envelope_sha256);

    let key = PartitionKey::derive("acme", "shop-events", "order", "a");
    assert_eq!(event.key, key.as_str());
    let document = std::str::from_utf8(&event.envelope).expect("UTF-8");
    let envelope = Envelope::read(document).expect("a valid envelope");
    assert_eq!(envelope.payload, append.payload);
    assert_eq!((envelope.sequence, envelope.index), (17, 3));
    assert_eq!(envelope.tenant_id, Some("acme"));
}

/// An event with a low position is fetched as soon as it commits, even minutes after later events
/// were sent.
pub async fn fetches_a_late_commit(subject: &dyn StoreSubject) {
    if subject.one_lane() {
        return; // With a single writer, commits are in position order.
    }

    let worker = Worker::alone(subject).await;
    let before = commit_one(subject, Append::order("a")).await;
    let mut late = subject.begin().await;
    let late_id = late.append(&Append::order("a")).await.expect("valid");
    let early = other_key_in_lane(subject, &before).await;
    let read = worker.read(before.lane).await;
    worker.deliver(1, &read, &positions(&read)).await;
    assert!(worker.read(before.lane).await.events.is_empty());

    subject.pass(LEASE * 10).await;
    worker.lease(&[]).await;
    late.commit().await.expect("commit");
    let late = find(subject, &late_id).await;
    assert!(late.position < early.position, "positions are drawn at the append");
    assert_eq!(positions(&worker.read(before.lane).await), [late.position]);
}

/// A rolled-back event is never fetched, and its id can be reused.
pub async fn never_fetches_a_rolled_back_event(subject: &dyn StoreSubject) {
    let mut transaction = subject.begin().await;
    let id = transaction.append(&Append::order("a").with_id("gone")).await.expect("valid");
    transaction.rollback().await;
    let event = commit_one(subject, Append::order("a").with_id(&id)).await;
    let read = Worker::alone(subject).await.read(event.lane).await;
    assert_eq!(positions(&read), [event.position]);
}

/// Settling a batch removes exactly the acknowledged events from the lane.
pub async fn settles_only_acknowledged_events(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let position_of = |number: usize| events[number].position;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    assert_eq!(
        positions(&read),
        [position_of(0), position_of(1), position_of(2), position_of(3)],
        "in the order of the appends"
    );

    worker.deliver(1, &read, &[position_of(1), position_of(2)]).await;
    assert_eq!(positions(&worker.read(read.lane).await), [position_of(0), position_of(3)]);
    assert_eq!(event_details(subject, &events[1].id).await.offset, Some(FIRST_OFFSET));
    assert_eq!(event_details(subject, &events[2].id).await.offset, Some(FIRST_OFFSET + 1));

    // A batch without acknowledgements is settled too, and removes no event.
    worker.deliver(2, &read, &[]).await;
    assert_eq!(positions(&worker.read(read.lane).await), [position_of(0), position_of(3)]);
}

/// After a failover or restore, the store can reuse positions that a relay still has in flight.
/// Settling a batch that the store has not seen opened must therefore remove no event.
pub async fn unopened_batch_settles_no_event(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let worker = Worker::alone(subject).await;
    worker.write_one(settle(1, event.lane, &[event.position])).await;
    let read = worker.read(event.lane).await;
    assert_eq!(positions(&read), [event.position]);
    worker.deliver(2, &read, &[event.position]).await;
}

/// A fetch excludes in-flight events and respects its record limit.
pub async fn fetch_skips_in_flight_events_and_obeys_its_limit(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 5].map(Append::order)).await;
    let position_of = |number: usize| events[number].position;
    let worker = Worker::alone(subject).await;
    let (in_flight, limit) = ([position_of(0), position_of(2)], 2);
    let read = worker.read_excluding(events[0].lane, &in_flight, limit).await;
    assert_eq!(positions(&read), [position_of(1), position_of(3)]);
}

/// Many large events are split across fetches.
pub async fn fetch_is_bounded_in_bytes(subject: &dyn StoreSubject) {
    // Together 16 MB, which is more than a store may return in one fetch.
    const EVENTS: usize = 160;
    let mut large = Append::order("a");
    large.payload = format!(r#"{{"text":"{}"}}"#, "x".repeat(100_000));
    let events = commit(subject, &vec![large; EVENTS]).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    assert!(!read.events.is_empty() && read.events.len() < EVENTS, "{}", read.events.len());
}

/// Every write is idempotent, because the relay repeats a commit whose outcome is unknown.
pub async fn writes_are_idempotent(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "b", "b"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let sent = [events[0].position];
    for entry in [open(1, &read, &sent), settle(1, read.lane, &sent)] {
        assert_eq!(worker.write_one(entry.clone()).await, WriteOutcome::Done);
        assert_eq!(worker.write_one(entry).await, WriteOutcome::Done);
    }
    assert_eq!(event_details(subject, &events[0].id).await.delivery.state, State::DeliveryRecorded);

    let read = worker.read(events[1].lane).await;
    for entry in [exhaust(&read, events[1].position), park(&read, &[events[2].position])] {
        assert_eq!(worker.write_one(entry.clone()).await, WriteOutcome::Done);
        let before = event_details(subject, &events[1].id).await;
        assert_eq!(worker.write_one(entry).await, WriteOutcome::Done);
        assert_eq!(event_details(subject, &events[1].id).await, before);
    }
    assert!(worker.read(read.lane).await.events.is_empty());
}

/// Events fetched before an operator action cannot be sent, parked or marked as failed.
pub async fn operator_action_invalidates_earlier_fetches(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let held = dispose(subject, &events[1], Disposition::Hold).await;
    assert_eq!(held.expect("the event is pending").state, State::Hold);

    let stale = [
        open(1, &read, &positions(&read)),
        park(&read, &positions(&read)),
        exhaust(&read, events[0].position),
    ];
    assert_eq!(worker.write(&stale).await, [WriteOutcome::Stale; 3]);

    let again = worker.read(read.lane).await;
    assert_eq!(positions(&again), [events[0].position]);
    worker.deliver(2, &again, &[events[0].position]).await;
}

/// Repeating a write does not undo an operator action that happened in between.
pub async fn repeated_failure_write_does_not_undo_a_requeue(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    let given_up = exhaust(&read, event.position);
    assert_eq!(worker.write_one(given_up.clone()).await, WriteOutcome::Done);
    dispose(subject, &event, Disposition::Requeue).await.expect("the event has failed");
    worker.write_one(given_up).await;
    assert_eq!(event_details(subject, &event.id).await.delivery.state, State::Ready);
    assert_eq!(positions(&worker.read(event.lane).await), [event.position]);
}

/// A failed event blocks later events with its ordering key, including future ones, and no others.
pub async fn failed_event_blocks_only_its_key(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let other = other_key_in_lane(subject, &events[0]).await;
    let worker = Worker::alone(subject).await;
    worker.mark_exhausted(events[0].lane, events[0].position).await;

    // `None` if the fetch does not include the event.
    let is_blocked = |read: &FetchedLane, position: i64| {
        let found = read.events.iter().find(|pending| pending.event.position == position);
        found.map(|pending| pending.blocked)
    };
    let read = worker.read(other.lane).await;
    assert_eq!(is_blocked(&read, events[1].position), Some(true));
    assert_eq!(is_blocked(&read, other.position), Some(false));
    assert_eq!(worker.write_one(park(&read, &[events[1].position])).await, WriteOutcome::Done);

    let newer = commit_one(subject, Append::order("a")).await;
    let read = worker.read(other.lane).await;
    assert!(!positions(&read).contains(&events[1].position), "it is parked");
    assert_eq!(is_blocked(&read, newer.position), Some(true));
    assert_eq!(is_blocked(&read, other.position), Some(false));
}

/// A failed event of an unordered contract blocks no other event.
pub async fn failed_unordered_event_blocks_no_other(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::tag)).await;
    let worker = Worker::alone(subject).await;
    worker.mark_exhausted(events[0].lane, events[0].position).await;
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [events[1].position]);
    assert!(!read.events[0].blocked);
    dispose(subject, &events[0], Disposition::Requeue).await.expect("the event has failed");
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [events[0].position, events[1].position]);
}

/// After a requeue, the key's events are fetched first and in order, and their age is reset.
pub async fn requeued_key_is_sent_first_and_in_order(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let position_of = |number: usize| events[number].position;
    let worker = Worker::alone(subject).await;
    worker.mark_exhausted(events[0].lane, position_of(0)).await;
    let read = worker.read(events[0].lane).await;
    assert_eq!(
        worker.write_one(park(&read, &[position_of(1), position_of(2)])).await,
        WriteOutcome::Done
    );

    let held = dispose(subject, &events[2], Disposition::Hold).await;
    assert_eq!(held.expect("a parked event can be held").state, State::Hold);
    subject.pass(Duration::from_secs(3_600)).await;
    worker.lease(&[]).await;

    dispose(subject, &events[0], Disposition::Requeue).await.expect("the event has failed");
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [position_of(0), position_of(1), position_of(3)]);

    let free: Vec<_> = read.events.iter().map(|pending| !pending.blocked).collect();
    assert_eq!(free, [true, true, false], "the third is held, so the fourth waits for it");
    assert!(read.events[..2].iter().all(|pending| pending.age < LEASE));
    worker.deliver(1, &read, &[position_of(0), position_of(1)]).await;

    dispose(subject, &events[2], Disposition::Skip).await.expect("the event has failed");
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [position_of(3)]);
    assert!(!read.events[0].blocked);
}

/// An event may be resent only until its requeue horizon, `HORIZON` after its append. A requeued
/// event may have been sent before, so it keeps that deadline. Events that were only parked behind
/// it have their age reset.
pub async fn requeued_event_keeps_its_horizon(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 2].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    worker.mark_exhausted(events[0].lane, events[0].position).await;
    let read = worker.read(events[0].lane).await;
    worker.write_one(park(&read, &[events[1].position])).await;
    subject.pass(HORIZON * 9 / 10).await;
    worker.lease(&[]).await;

    dispose(subject, &events[0], Disposition::Requeue).await.expect("its horizon has not passed");
    let read = worker.read(events[0].lane).await;

    // The relay gives up at this fraction of the horizon. The age must leave it no more than the
    // tenth of the horizon that remains.
    let (numerator, denominator) = GIVE_UP_AFTER;
    let time_left = HORIZON * numerator / denominator - read.events[0].age;
    assert!(time_left <= HORIZON / 10, "{time_left:?}");
    assert!(time_left > HORIZON / 10 - LEASE, "{time_left:?}");
    assert!(read.events[1].age < LEASE);
}

/// An acknowledgement after the lease has expired is recorded, but changes no state.
pub async fn late_acknowledgement_changes_no_state(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    assert_eq!(worker.write_one(open(1, &read, &[event.position])).await, WriteOutcome::Done);

    subject.pass(LEASE + MARGIN).await;
    let held = dispose(subject, &event, Disposition::Hold).await;
    assert_eq!(held.expect("no batch is in flight").state, State::Hold);

    let late = settle(1, event.lane, &[event.position]);
    assert_eq!(worker.write_one(late.clone()).await, WriteOutcome::Fenced);
    assert_eq!(worker.write_one(late).await, WriteOutcome::Fenced);

    let details = event_details(subject, &event.id).await;
    assert_eq!((details.delivery.state, details.offset), (State::Hold, Some(FIRST_OFFSET)));
}

/// The entries of one write share a transaction but have separate outcomes.
/// A stale entry does not fail the others.
pub async fn write_entries_have_separate_outcomes(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let position_of = |number: usize| events[number].position;
    // `acts` counts the lane's changes, so another value makes the write stale.
    let mut revision = read.revision;
    revision.acts += 1;

    let stale = LaneWrite::Open {
        batch_id: [2; 16],
        lane: read.lane,
        revision,
        positions: vec![position_of(1)],
    };
    let entries =
        [open(1, &read, &[position_of(0)]), stale, settle(1, read.lane, &[position_of(0)])];
    let expected = [WriteOutcome::Done, WriteOutcome::Stale, WriteOutcome::Done];
    assert_eq!(worker.write(&entries).await, expected);
    assert_eq!(positions(&worker.read(read.lane).await), [position_of(1)]);
}
