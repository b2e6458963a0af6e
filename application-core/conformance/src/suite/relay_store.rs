//! What the relay relies on.

use super::hand::{
    LEASE, Worker, commit, commit_one, dispose, find, neighbour, open, park, positions, settle,
    story, trouble,
};
use super::{Append, StoreSubject};
use crate::fixture::HORIZON;
use application_core::relay::GIVE_UP_AFTER;
use application_core::relay::ports::{FetchedLane, LaneWrite, LeaseRequest, WriteOutcome};
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::trouble::{Disposition, State};
use std::time::Duration;

const ONE_MORE: Duration = Duration::from_secs(1);

/// Each worker gets its share of the lanes, and no lane is with two.
pub async fn lanes_are_shared_fairly(subject: &dyn StoreSubject) {
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    let all = first.lease(&[]).await;
    assert_eq!(all.len() == 1, subject.one_lane());
    assert!(
        second.lease(&[]).await.is_empty(),
        "what is held is not taken"
    );
    let kept = first.lease(&[]).await;
    assert_eq!(kept.len(), all.len().div_ceil(2), "a surplus is given back");
    let taken = second.lease(&[]).await;
    assert_eq!(taken, &all - &kept);
    assert!(first.leave(&[]).await.is_empty());
    assert_eq!(second.lease(&[]).await, all, "nobody else is alive");
}

/// A lane with a window under way stays with its worker until that has ended, and another's share comes to rest.
pub async fn a_busy_lane_is_not_given_away(subject: &dyn StoreSubject) {
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    let all = first.lease(&[]).await;
    second.lease(&[]).await;
    let busy: Vec<_> = all.iter().copied().collect();
    let kept = first.lease(&busy).await;
    assert_eq!(kept.len(), all.len().div_ceil(2), "the others are not read");
    assert!(second.lease(&[]).await.is_empty());
    let busy: Vec<_> = kept.iter().copied().collect();
    assert_eq!(first.lease(&busy).await, kept);
    assert_eq!(second.lease(&[]).await, &all - &kept);
}

/// Who reaches no broker has what is under way to end, and keeps nobody from the rest (L7).
pub async fn who_leaves_keeps_only_what_is_busy(subject: &dyn StoreSubject) {
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    let all = first.lease(&[]).await;
    let busy = *all.first().expect("a lane");
    assert!(first.leave(&[busy]).await.is_empty(), "nothing new is read");
    assert_eq!(second.lease(&[]).await, &all - &[busy].into());
    assert!(first.leave(&[]).await.is_empty());
    assert_eq!(second.lease(&[]).await, all);
    first.lease(&[]).await;
    let half = all.len() / 2..=all.len().div_ceil(2);
    assert!(half.contains(&second.lease(&[]).await.len()));
}

/// Else a reading that took long could send once more what the other one sent, after its successors.
pub async fn a_reading_from_before_another_had_the_lane_is_stale(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let (first, second) = (Worker::new(subject, 1), Worker::new(subject, 2));
    first.lease(&[]).await;
    let read = first.read(event.lane).await;
    subject.pass(LEASE + ONE_MORE).await;
    assert!(second.lease(&[]).await.contains(&event.lane));
    second.leave(&[]).await;
    assert!(first.lease(&[]).await.contains(&event.lane));
    let opened = first.write_one(open(1, &read, &[event.position])).await;
    assert_eq!(opened, WriteOutcome::Stale);
}

/// Who is not heard of loses its lanes, and every write it still sends.
pub async fn a_lapsed_lease_changes_nothing(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let first = Worker::alone(subject).await;
    let read = first.read(event.lane).await;
    assert_eq!(
        first.write_one(open(1, &read, &[event.position])).await,
        WriteOutcome::Done
    );
    subject.pass(LEASE + ONE_MORE).await;
    let late = [
        settle(1, event.lane, &[event.position]),
        open(2, &read, &[event.position]),
        trouble(&read, event.position),
        park(&read, &[event.position]),
    ];
    assert_eq!(
        first.write(&late).await,
        [WriteOutcome::Fenced; 4],
        "nobody renewed the lease"
    );
    let second = Worker::new(subject, 2);
    assert!(second.lease(&[]).await.contains(&event.lane));
    assert_eq!(
        first.write(&late).await,
        [WriteOutcome::Fenced; 4],
        "another has the lane"
    );
    let again = second.read(event.lane).await;
    assert_eq!(positions(&again), [event.position], "it still waits");
    assert!(!again.events[0].blocked);
    second.deliver(3, &again, &[event.position]).await;
    assert!(second.read(event.lane).await.events.is_empty());
}

/// A restarted process has the same name and a new token, and must not keep its predecessor's lease alive.
#[doc(hidden)]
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
    let held = subject.relay().lease(&namesake).await;
    assert_eq!(held.expect("the store answers"), []);
    subject.pass(LEASE / 2).await;
    let settled = owner.write_one(settle(1, event.lane, &[event.position]));
    assert_eq!(settled.await, WriteOutcome::Fenced);
}

/// The time before any relay fetched an event counts towards its age.
#[doc(hidden)]
pub async fn age_counts_from_the_append(subject: &dyn StoreSubject) {
    const HOUR: Duration = Duration::from_hours(1);
    let event = commit_one(subject, Append::order("a")).await;
    for expected in [HOUR, HOUR * 2] {
        subject.pass(HOUR).await;
        let age = Worker::alone(subject).await.read(event.lane).await.events[0].age;
        assert!((expected..expected + LEASE).contains(&age), "{age:?}");
    }
}

/// A document is read as its writer committed it.
pub async fn a_reading_holds_the_exact_document(subject: &dyn StoreSubject) {
    let mut append = Append::order("a");
    append.payload = r#"{ "total" : 1.50, "customer":"Ada \u00e9" }"#.to_owned();
    append.sequence = Some(17);
    append.event_index = 3;
    append.event_id = Some("event-17".to_owned());
    append.tenant_id = Some("acme".to_owned());
    append.vouched = false;
    let stored = commit_one(subject, append.clone()).await;
    let read = Worker::alone(subject).await.read(stored.lane).await;
    let [waiting] = read.events.as_slice() else {
        panic!("one event waits, not {}", read.events.len());
    };
    let event = &waiting.event;
    assert_eq!(
        (event.event_id.as_str(), event.position),
        ("event-17", stored.position)
    );
    assert!(!waiting.vouched && !waiting.blocked && waiting.age < LEASE);
    assert_eq!(
        envelope_sha256(&event.envelope).as_bytes(),
        &event.envelope_sha256
    );
    let key = PartitionKey::derive("acme", "shop-events", "order", "a");
    assert_eq!(event.key, key.as_str());
    let document = std::str::from_utf8(&event.envelope).expect("UTF-8");
    let envelope = Envelope::read(document).expect("the one layout");
    assert_eq!(envelope.payload, append.payload);
    assert_eq!((envelope.sequence, envelope.index), (17, 3));
    assert_eq!(envelope.tenant_id, Some("acme"));
}

/// An older event whose transaction ends minutes later is there as soon as it is committed.
pub async fn a_late_commit_is_read_from_the_beginning(subject: &dyn StoreSubject) {
    if subject.one_lane() {
        return; // One transaction writes at a time: nobody is late.
    }
    let worker = Worker::alone(subject).await;
    let before = commit_one(subject, Append::order("a")).await;
    let mut late = subject.begin().await;
    let late_id = late.append(&Append::order("a")).await.expect("valid");
    let early = neighbour(subject, &before).await;
    let read = worker.read(before.lane).await;
    worker.deliver(1, &read, &positions(&read)).await;
    assert!(worker.read(before.lane).await.events.is_empty());
    subject.pass(LEASE * 10).await;
    worker.lease(&[]).await;
    late.commit().await.expect("nothing was refused");
    let late = find(subject, &late_id).await;
    assert!(
        late.position < early.position,
        "positions are drawn at the append"
    );
    assert_eq!(positions(&worker.read(before.lane).await), [late.position]);
}

/// What was rolled back is never read, and its position stays free.
pub async fn a_rollback_leaves_nothing(subject: &dyn StoreSubject) {
    let mut transaction = subject.begin().await;
    let id = transaction
        .append(&Append::order("a").with_id("gone"))
        .await
        .expect("valid");
    transaction.rollback().await;
    let event = commit_one(subject, Append::order("a").with_id(&id)).await;
    let read = Worker::alone(subject).await.read(event.lane).await;
    assert_eq!(positions(&read), [event.position]);
}

/// A settlement ends the wait of exactly the events that it names.
pub async fn a_settlement_is_exact(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let at = |number: usize| events[number].position;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    assert_eq!(
        positions(&read),
        [at(0), at(1), at(2), at(3)],
        "in the order of the appends"
    );
    worker.deliver(1, &read, &[at(1), at(2)]).await;
    assert_eq!(positions(&worker.read(read.lane).await), [at(0), at(3)]);
    assert_eq!(story(subject, &events[1].id).await.offset, Some(100));
    assert_eq!(story(subject, &events[2].id).await.offset, Some(101));
    // A window that came to nothing is settled too, and nothing stops waiting.
    worker.deliver(2, &read, &[]).await;
    assert_eq!(positions(&worker.read(read.lane).await), [at(0), at(3)]);
}

/// A store that was set back, by a fail-over or a restore, gives positions again that a relay still has under way:
/// what it does not know as opened ends nobody's wait.
pub async fn a_window_that_was_never_opened_settles_nothing(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let worker = Worker::alone(subject).await;
    worker
        .write_one(settle(1, event.lane, &[event.position]))
        .await;
    let read = worker.read(event.lane).await;
    assert_eq!(positions(&read), [event.position]);
    worker.deliver(2, &read, &[event.position]).await;
}

/// What is under way is left out, and no more is read than was asked for.
pub async fn a_reading_keeps_to_what_was_asked(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 5].map(Append::order)).await;
    let at = |number: usize| events[number].position;
    let worker = Worker::alone(subject).await;
    let read = worker
        .read_besides(events[0].lane, &[at(0), at(2)], 2)
        .await;
    assert_eq!(positions(&read), [at(1), at(3)]);
}

/// Many large events come in several readings.
pub async fn a_reading_is_bounded_in_bytes(subject: &dyn StoreSubject) {
    const EVENTS: usize = 160;
    let mut large = Append::order("a");
    large.payload = format!(r#"{{"text":"{}"}}"#, "x".repeat(100_000));
    let events = commit(subject, &vec![large; EVENTS]).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    assert!(
        !read.events.is_empty() && read.events.len() < EVENTS,
        "{}",
        read.events.len()
    );
}

/// A commit that was not answered is written again, whatever it was, and changes nothing.
pub async fn a_repeated_write_changes_nothing(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "b", "b"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let sent = [events[0].position];
    for entry in [open(1, &read, &sent), settle(1, read.lane, &sent)] {
        assert_eq!(worker.write_one(entry.clone()).await, WriteOutcome::Done);
        assert_eq!(worker.write_one(entry).await, WriteOutcome::Done);
    }
    assert_eq!(
        story(subject, &events[0].id).await.standing.state,
        State::DeliveryRecorded
    );
    let read = worker.read(events[1].lane).await;
    for entry in [
        trouble(&read, events[1].position),
        park(&read, &[events[2].position]),
    ] {
        assert_eq!(worker.write_one(entry.clone()).await, WriteOutcome::Done);
        let before = story(subject, &events[1].id).await;
        assert_eq!(worker.write_one(entry).await, WriteOutcome::Done);
        assert_eq!(story(subject, &events[1].id).await, before);
    }
    assert!(worker.read(read.lane).await.events.is_empty());
}

/// What was read before an operator acted is neither sent nor parked nor given up.
pub async fn an_act_makes_earlier_readings_stale(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let held = dispose(subject, &events[1], Disposition::Hold).await;
    assert_eq!(held.expect("it waits").state, State::Hold);
    let stale = [
        open(1, &read, &positions(&read)),
        park(&read, &positions(&read)),
        trouble(&read, events[0].position),
    ];
    assert_eq!(worker.write(&stale).await, [WriteOutcome::Stale; 3]);
    let again = worker.read(read.lane).await;
    assert_eq!(positions(&again), [events[0].position]);
    worker.deliver(2, &again, &[events[0].position]).await;
}

/// A repeated write does not undo what an operator decided in between.
pub async fn a_repeated_trouble_does_not_undo_a_requeue(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    let given_up = trouble(&read, event.position);
    assert_eq!(worker.write_one(given_up.clone()).await, WriteOutcome::Done);
    dispose(subject, &event, Disposition::Requeue)
        .await
        .expect("it is in trouble");
    worker.write_one(given_up).await;
    assert_eq!(story(subject, &event.id).await.standing.state, State::Ready);
    assert_eq!(positions(&worker.read(event.lane).await), [event.position]);
}

/// Trouble blocks later events of its scope, those that come later too, and nobody else.
pub async fn trouble_blocks_its_scope_alone(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let other = neighbour(subject, &events[0]).await;
    let worker = Worker::alone(subject).await;
    worker.give_up(events[0].lane, events[0].position).await;
    let blocked = |read: &FetchedLane| {
        let events = read.events.iter();
        Vec::from_iter(events.map(|waiting| (waiting.event.position, waiting.blocked)))
    };
    let read = worker.read(other.lane).await;
    let mut expected = vec![(events[1].position, true), (other.position, false)];
    expected.retain(|(position, _)| positions(&read).contains(position));
    assert_eq!(expected.len(), 2);
    assert!(
        expected.iter().all(|one| blocked(&read).contains(one)),
        "{:?}",
        blocked(&read)
    );
    assert_eq!(
        worker.write_one(park(&read, &[events[1].position])).await,
        WriteOutcome::Done
    );
    let newer = commit_one(subject, Append::order("a")).await;
    let read = worker.read(other.lane).await;
    assert!(
        !positions(&read).contains(&events[1].position),
        "it is parked"
    );
    assert!(blocked(&read).contains(&(newer.position, true)));
    assert!(blocked(&read).contains(&(other.position, false)));
}

/// Where the contract keeps no order, an event in trouble blocks nobody.
pub async fn without_ordering_nobody_is_blocked(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::tag)).await;
    let worker = Worker::alone(subject).await;
    worker.give_up(events[0].lane, events[0].position).await;
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [events[1].position]);
    assert!(!read.events[0].blocked);
    dispose(subject, &events[0], Disposition::Requeue)
        .await
        .expect("it is in trouble");
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [events[0].position, events[1].position]);
}

/// What was kept back goes first and in order, and its time begins anew.
pub async fn a_requeued_scope_goes_first_and_in_order(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let at = |number: usize| events[number].position;
    let worker = Worker::alone(subject).await;
    worker.give_up(events[0].lane, at(0)).await;
    let read = worker.read(events[0].lane).await;
    assert_eq!(
        worker.write_one(park(&read, &[at(1), at(2)])).await,
        WriteOutcome::Done
    );
    let held = dispose(subject, &events[2], Disposition::Hold).await;
    assert_eq!(held.expect("a parked event can be held").state, State::Hold);
    subject.pass(Duration::from_secs(3_600)).await;
    worker.lease(&[]).await;

    dispose(subject, &events[0], Disposition::Requeue)
        .await
        .expect("it is in trouble");
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [at(0), at(1), at(3)]);
    let free: Vec<_> = read.events.iter().map(|waiting| !waiting.blocked).collect();
    assert_eq!(
        free,
        [true, true, false],
        "the third is held, so the fourth waits for it"
    );
    assert!(read.events[..2].iter().all(|waiting| waiting.age < LEASE));
    worker.deliver(1, &read, &[at(0), at(1)]).await;

    dispose(subject, &events[2], Disposition::Skip)
        .await
        .expect("it is in trouble");
    let read = worker.read(events[0].lane).await;
    assert_eq!(positions(&read), [at(3)]);
    assert!(!read.events[0].blocked);
}

/// An event that may have been sent before has the rest of its horizon, however late it is requeued. Those that only
/// waited behind it begin anew.
pub async fn a_requeued_event_is_given_up_at_its_horizon(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a"; 2].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    worker.give_up(events[0].lane, events[0].position).await;
    let read = worker.read(events[0].lane).await;
    worker.write_one(park(&read, &[events[1].position])).await;
    subject.pass(HORIZON * 9 / 10).await;
    worker.lease(&[]).await;

    dispose(subject, &events[0], Disposition::Requeue)
        .await
        .expect("its horizon has not passed");
    let read = worker.read(events[0].lane).await;
    let (numerator, denominator) = GIVE_UP_AFTER;
    let left = HORIZON * numerator / denominator - read.events[0].age;
    assert!(left <= HORIZON / 10, "{left:?}");
    assert!(left > HORIZON / 10 - LEASE, "{left:?}");
    assert!(read.events[1].age < LEASE);
}

/// An acknowledgement that comes after the lease is kept, and changes no state.
pub async fn a_late_acknowledgement_changes_no_state(subject: &dyn StoreSubject) {
    let event = commit_one(subject, Append::order("a")).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    assert_eq!(
        worker.write_one(open(1, &read, &[event.position])).await,
        WriteOutcome::Done
    );
    subject.pass(LEASE + ONE_MORE).await;
    let held = dispose(subject, &event, Disposition::Hold).await;
    assert_eq!(held.expect("nothing is under way").state, State::Hold);
    let late = settle(1, event.lane, &[event.position]);
    assert_eq!(worker.write_one(late.clone()).await, WriteOutcome::Fenced);
    assert_eq!(worker.write_one(late).await, WriteOutcome::Fenced);
    let story = story(subject, &event.id).await;
    assert_eq!(
        (story.standing.state, story.offset),
        (State::Hold, Some(100))
    );
}

/// A turn's entries are one transaction with an answer each: one that is stale leaves the others.
pub async fn each_entry_has_its_answer(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let at = |number: usize| events[number].position;
    let mut revision = read.revision;
    revision.acts += 1;
    let stale = LaneWrite::Open {
        window: [2; 16],
        lane: read.lane,
        revision,
        positions: vec![at(1)],
    };
    let entries = [
        open(1, &read, &[at(0)]),
        stale,
        settle(1, read.lane, &[at(0)]),
    ];
    let expected = [WriteOutcome::Done, WriteOutcome::Stale, WriteOutcome::Done];
    assert_eq!(worker.write(&entries).await, expected);
    assert_eq!(positions(&worker.read(read.lane).await), [at(1)]);
}
