//! What operators rely on.

mod audit;
mod bulk;
mod queries;

pub use audit::{
    fifty_equal_commands_act_once, the_audit_is_one_unbroken_chain,
    who_reads_a_payload_is_written_down,
};
pub use bulk::{a_bulk_act_is_seen_before_it_is_done, a_rate_is_kept_after_a_pause_too};
pub use queries::{
    events_in_trouble_are_found_by_what_they_are,
    scopes_that_stand_still_are_told_by_their_first_event, the_backlog_counts_what_is_unresolved,
};

use super::hand::{
    LEASE, Stored, Worker, act, command, commit, commit_one, dispose, open, park, perform,
    positions, refused, request, settle, story,
};
use super::{Append, AppendError, StoreSubject};
use application_core::operator::ports::{
    ActionContext, DeliveryStatus, Fence, OperatorAction, Refusal, Retention,
};
use application_core::relay::ports::WriteOutcome;
use domain_core::authority::{Authority, Epoch};
use domain_core::hashing::PartitionKey;
use domain_core::identity::{EventId, LogicalDestinationId};
use domain_core::trouble::{Disposition, State};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// An event in a state that a living outbox can bring it to.
async fn event_in(subject: &dyn StoreSubject, number: u8, state: State) -> Stored {
    let event = commit_one(subject, Append::order(&format!("a-{number}"))).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    match state {
        State::DeliveryRecorded => worker.deliver(number, &read, &[event.position]).await,
        State::Ready => {}
        State::Exhausted => worker.give_up(event.lane, event.position).await,
        _ => {
            let hold = dispose(subject, &event, Disposition::Hold).await;
            hold.expect("it waits");
        }
    }
    if let State::Skipped | State::Compensated = state {
        let mut request = request(subject, &event, Disposition::Skip).await;
        if state == State::Compensated {
            request.disposition = Disposition::Compensate;
            request.compensating_event = Some(compensation(subject, &event).await);
        }
        let disposed = perform(subject, &OperatorAction::Dispose(request)).await;
        disposed.expect("it is held");
    }
    assert_eq!(story(subject, &event.id).await.standing.state, state);
    event
}

/// An event that was made to take this one's place.
async fn compensation(subject: &dyn StoreSubject, event: &Stored) -> EventId {
    let mut append = Append::order("compensation");
    append.causation_id = Some(event.id.to_string());
    commit_one(subject, append).await.id
}

/// Every state takes the steps of the protocol, and no other.
pub async fn every_step_and_no_other(subject: &dyn StoreSubject) {
    let mut number = 0;
    for state in [
        State::Ready,
        State::DeliveryRecorded,
        State::Exhausted,
        State::Hold,
        State::Skipped,
        State::Compensated,
    ] {
        for disposition in Disposition::ALL {
            number += 1;
            let event = event_in(subject, number, state).await;
            let mut request = request(subject, &event, *disposition).await;
            let other = compensation(subject, &event).await;
            request.compensating_event = Some(other.clone());
            let (before, acts) = (story(subject, &event.id).await, subject.acts().await);
            let disposed = perform(subject, &OperatorAction::Dispose(request.clone())).await;
            let after = story(subject, &event.id).await;
            let step = format!("{disposition} of an event in {state}");
            let Some(expected) = state.after(*disposition) else {
                assert_eq!(disposed, Err(Refusal::State(state)), "{step}");
                assert_eq!(after, before, "{step}");
                assert_eq!(subject.acts().await, acts, "{step}");
                continue;
            };
            let requeued = i64::from(*disposition == Disposition::Requeue);
            let outcome = disposed.expect("there is such a step").outcome;
            let outcome: serde_json::Value = serde_json::from_str(&outcome).expect("JSON");
            let mut wanted =
                request.outcome(before.standing, after.standing, before.failure.as_ref());
            wanted["contract"] = before.contract.0.as_str().into();
            wanted["version"] = before.contract.1.into();
            wanted["destination"] = before.destination.as_str().into();
            wanted["recordKey"] = before.key.as_str().into();
            // A store need not keep schemas.
            wanted["schemaSha256"] = outcome["schemaSha256"].clone();
            assert_eq!(outcome, wanted, "{step}");
            assert_eq!(after.standing.state, expected, "{step}");
            assert_eq!(
                after.standing.generation,
                request.generation + requeued,
                "{step}"
            );
            assert_ne!(after.standing.row_version, request.row_version, "{step}");
            assert_eq!(subject.acts().await, acts + 1, "{step}");
        }
    }
}

/// The story says where an event stands, why, and who waits for it.
pub async fn a_story_says_why_and_who_waits(subject: &dyn StoreSubject) {
    let nobody = EventId::parse("nobody").expect("valid");
    assert_eq!(
        subject
            .view()
            .story(&nobody)
            .await
            .expect("the store answers"),
        None
    );
    let events = commit(subject, &["a"; 3].map(Append::order)).await;
    let fresh = story(subject, &events[0].id).await;
    assert_eq!(fresh.contract, ("shop.order.placed".to_owned(), 1));
    assert!(fresh.aggregate.starts_with("order "), "{}", fresh.aggregate);
    assert_eq!(fresh.created_by.as_deref(), subject.login());
    assert_eq!(
        fresh.key,
        PartitionKey::derive("system", "shop-events", "order", "a").as_str()
    );
    let untouched = DeliveryStatus {
        generation: 1,
        row_version: 0,
        state: State::Ready,
    };
    assert_eq!(
        (fresh.standing, fresh.failure, fresh.blocks),
        (untouched, None, 0)
    );

    let worker = Worker::alone(subject).await;
    worker.give_up(events[0].lane, events[0].position).await;
    let read = worker.read(events[0].lane).await;
    let behind = [events[1].position, events[2].position];
    assert_eq!(
        worker.write_one(park(&read, &behind)).await,
        WriteOutcome::Done
    );
    let given_up = story(subject, &events[0].id).await;
    assert_eq!(given_up.standing.state, State::Exhausted);
    assert_eq!((given_up.failure, given_up.blocks), (Some(refused()), 2));
    assert_eq!(
        story(subject, &events[1].id).await.standing.state,
        State::Ready
    );
}

/// A request that does not fit is refused with its cause, and leaves no trace.
pub async fn a_refused_act_leaves_no_trace(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let standing = story(subject, &event.id).await.standing;
    let acts = subject.acts().await;
    let valid = request(subject, &event, Disposition::Compensate).await;
    let unapproved = ActionContext {
        approval: None,
        ..act()
    };
    let mut cases = vec![(valid.clone(), act(), Refusal::NoCompensation)];
    let mut changed = valid.clone();
    changed.compensating_event = Some(event.id.clone());
    cases.push((changed.clone(), act(), Refusal::NoCompensation));
    changed.compensating_event = EventId::parse("nobody").ok();
    cases.push((changed.clone(), act(), Refusal::NoCompensation));
    let mut foreign = Append::order("foreign");
    foreign.causation_id = Some(event.id.to_string());
    foreign.tenant_id = Some("acme".to_owned());
    changed.compensating_event = Some(commit_one(subject, foreign).await.id);
    cases.push((changed.clone(), act(), Refusal::NoCompensation));
    let anothers = commit_one(subject, Append::order("other")).await;
    changed.compensating_event = Some(anothers.id);
    cases.push((changed, act(), Refusal::NoCompensation));
    let mut changed = valid.clone();
    changed.disposition = Disposition::Skip;
    cases.push((changed.clone(), unapproved, Refusal::NoApproval));
    changed.row_version += 1;
    cases.push((changed.clone(), act(), Refusal::Changed(standing)));
    changed.row_version -= 1;
    changed.generation += 1;
    cases.push((changed.clone(), act(), Refusal::Changed(standing)));
    changed.event_id = EventId::parse("nobody").expect("valid");
    cases.push((changed, act(), Refusal::NoEvent));
    for (request, act, refusal) in cases {
        let deed = OperatorAction::Dispose(request);
        let disposed = subject.operator().perform(&command(), &act, &deed).await;
        assert_eq!(
            disposed.expect("the store answers"),
            Err(refusal),
            "{deed:?}"
        );
    }
    subject.pass(DAY * 8).await;
    let late = dispose(subject, &event, Disposition::Requeue).await;
    assert_eq!(late, Err(Refusal::HorizonPassed));
    assert_eq!(story(subject, &event.id).await.standing, standing);
    assert_eq!(subject.acts().await, acts);
}

/// Of several distinct requests for the same generation, one starts the next generation and the others are rejected.
#[doc(hidden)]
pub async fn one_of_several_concurrent_requeues_wins(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let acts = subject.acts().await;
    let requeue = OperatorAction::Dispose(request(subject, &event, Disposition::Requeue).await);
    let results = futures_util::future::join_all((0..8).map(|_| perform(subject, &requeue))).await;

    let status = story(subject, &event.id).await.standing;
    assert_eq!((status.state, status.generation), (State::Ready, 2));
    let rejections: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert_eq!(rejections, vec![Refusal::Changed(status); 7]);
    assert_eq!(subject.acts().await, acts + 1);
    let read = Worker::alone(subject).await.read(event.lane).await;
    assert_eq!(positions(&read), [event.position]);
}

/// An event in a window that is under way is left alone until the window or its lease has ended.
pub async fn an_event_in_flight_is_left_alone(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let opened = worker.write_one(open(1, &read, &positions(&read))).await;
    assert_eq!(opened, WriteOutcome::Done);
    assert_eq!(
        story(subject, &events[0].id).await.standing.state,
        State::Claimed
    );
    for event in &events {
        let held = dispose(subject, event, Disposition::Hold).await;
        assert!(matches!(held, Err(Refusal::InFlight(_))), "{held:?}");
    }
    let settled = worker
        .write_one(settle(1, read.lane, &[events[0].position]))
        .await;
    assert_eq!(settled, WriteOutcome::Done);
    let recorded = dispose(subject, &events[0], Disposition::Hold).await;
    assert_eq!(recorded, Err(Refusal::State(State::DeliveryRecorded)));
    dispose(subject, &events[1], Disposition::Hold)
        .await
        .expect("its window has ended");

    let event = commit_one(subject, Append::order("b")).await;
    let read = worker.read(event.lane).await;
    worker.write_one(open(2, &read, &[event.position])).await;
    subject.pass(LEASE * 2).await;
    dispose(subject, &event, Disposition::Hold)
        .await
        .expect("the lease has lapsed");
}

/// The same fence twice is told apart.
async fn fence(subject: &dyn StoreSubject, fence: &Fence, raised: bool) -> Result<(), Refusal> {
    let fence = fence.clone();
    perform(subject, &OperatorAction::Fence { fence, raised })
        .await
        .map(|_| ())
}

async fn keeps_back(subject: &dyn StoreSubject, event: &EventId) -> Option<Fence> {
    let history = subject.view().history(event).await;
    history.expect("the store answers").kept_back
}

/// Fences of every kind keep their lanes or scope back, and only those.
pub async fn fences_keep_back_what_they_name(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "b"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let destination = LogicalDestinationId::parse("shop-events").expect("valid");
    for one in [Fence::Everything, Fence::Destination(destination)] {
        let read = worker.read(events[0].lane).await;
        let acts = subject.acts().await;
        assert_eq!(fence(subject, &one, true).await, Ok(()));
        assert_eq!(fence(subject, &one, true).await, Err(Refusal::Unchanged));
        assert_eq!(subject.acts().await, acts + 1);
        let standing = subject.view().outbox(1).await.expect("the store answers");
        assert_eq!(standing.fences, std::slice::from_ref(&one));
        assert_eq!(keeps_back(subject, &events[0].id).await, Some(one.clone()));
        let opened = worker.write_one(open(9, &read, &positions(&read))).await;
        assert_eq!(opened, WriteOutcome::Stale, "{one:?}");
        assert!(
            worker.read(events[0].lane).await.events.is_empty(),
            "{one:?}"
        );
        assert!(
            !worker.lease(&[]).await.contains(&events[0].lane),
            "{one:?}"
        );
        assert_eq!(fence(subject, &one, false).await, Ok(()));
        assert!(worker.lease(&[]).await.contains(&events[0].lane), "{one:?}");
    }
    // A slip in the name would keep nothing back.
    let destination = LogicalDestinationId::parse("shpo-events").expect("valid");
    let slip = Fence::Destination(destination.clone());
    let refused = fence(subject, &slip, true).await;
    assert_eq!(refused, Err(Refusal::NoDestination));
    let refused = perform(subject, &OperatorAction::Rebind { destination }).await;
    assert_eq!(refused, Err(Refusal::NoDestination));
    let key = PartitionKey::derive("system", "shop-events", "order", "a");
    let scope = Fence::Scope(key);
    assert_eq!(fence(subject, &scope, true).await, Ok(()));
    let read = worker.read(events[0].lane).await;
    assert!(read.events[0].blocked, "the scope is fenced");
    assert_eq!(
        keeps_back(subject, &events[0].id).await,
        Some(scope.clone())
    );
    assert_eq!(keeps_back(subject, &events[1].id).await, None);
    assert_eq!(
        worker.write_one(park(&read, &[events[0].position])).await,
        WriteOutcome::Done
    );
    let other = worker.read(events[1].lane).await;
    assert!(!other.events[0].blocked && positions(&other) == [events[1].position]);
    assert_eq!(fence(subject, &scope, false).await, Ok(()));
    let read = worker.read(events[0].lane).await;
    assert!(positions(&read).contains(&events[0].position) && !read.events[0].blocked);
}

pub(super) async fn freeze(
    subject: &dyn StoreSubject,
    frozen: bool,
    wait: Duration,
) -> Result<(), Refusal> {
    let deed = OperatorAction::Admission { frozen, wait };
    perform(subject, &deed).await.map(|_| ())
}

pub(super) async fn epoch(subject: &dyn StoreSubject) -> Epoch {
    let standing = subject.view().outbox(0).await;
    standing.expect("the store answers").epoch
}

/// A freeze waits for whoever has appended, refuses appends, and lets the relay go on.
pub async fn a_freeze_waits_for_open_transactions(subject: &dyn StoreSubject) {
    let mut transaction = subject.begin().await;
    let id = transaction
        .append(&Append::order("a"))
        .await
        .expect("valid");
    let hasty = freeze(subject, true, Duration::from_millis(100)).await;
    assert_eq!(hasty, Err(Refusal::Busy), "somebody has appended");
    assert!(!epoch(subject).await.frozen);
    let patient = freeze(subject, true, Duration::from_secs(20));
    let (frozen, committed) = futures_util::future::join(patient, transaction.commit()).await;
    committed.expect("it had appended before");
    assert_eq!(frozen, Ok(()));
    assert!(epoch(subject).await.frozen);
    let mut transaction = subject.begin().await;
    let refused = transaction.append(&Append::order("b")).await;
    assert_eq!(refused, Err(AppendError::Frozen));
    transaction.rollback().await;
    let event = super::hand::find(subject, &id).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    worker.deliver(1, &read, &[event.position]).await;
    let lifted = freeze(subject, false, Duration::from_secs(20)).await;
    assert_eq!(lifted, Ok(()));
    commit_one(subject, Append::order("b")).await;
}

/// Another authority takes over once, when nothing is left behind, and this outbox sends nothing meanwhile.
pub async fn an_epoch_gives_publication_away(subject: &dyn StoreSubject) {
    let switch = async |expected, authority| {
        let wait = Duration::from_secs(20);
        let deed = OperatorAction::Epoch {
            expected,
            authority,
            wait,
        };
        perform(subject, &deed).await.map(|_| ())
    };
    let patient = Duration::from_secs(20);
    let worker = Worker::alone(subject).await;
    let first = epoch(subject).await;
    assert_eq!(
        (first.authority, first.frozen),
        (Authority::PollingV2, false)
    );
    let early = switch(first.number, Authority::Cdc).await;
    assert_eq!(early, Err(Refusal::NotDrained), "appends go on");
    let event = commit_one(subject, Append::order("a")).await;
    assert_eq!(freeze(subject, true, patient).await, Ok(()));
    let first = epoch(subject).await;
    let early = switch(first.number, Authority::Cdc).await;
    assert_eq!(early, Err(Refusal::NotDrained), "one waits");
    worker.give_up(event.lane, event.position).await;
    let early = switch(first.number, Authority::Cdc).await;
    assert_eq!(early, Err(Refusal::NotDrained), "one is in trouble");
    dispose(subject, &event, Disposition::Skip)
        .await
        .expect("it is in trouble");
    let wrong = switch(first.number + 1, Authority::Cdc).await;
    assert_eq!(wrong, Err(Refusal::Epoch(first)));
    assert_eq!(epoch(subject).await, first);
    assert_eq!(switch(first.number, Authority::Cdc).await, Ok(()));
    let second = epoch(subject).await;
    assert_eq!(
        (second.number, second.authority),
        (first.number + 1, Authority::Cdc)
    );
    assert!(worker.lease(&[]).await.is_empty());
    assert_eq!(switch(second.number, Authority::PollingV2).await, Ok(()));
    assert_eq!(freeze(subject, false, patient).await, Ok(()));
    let event = commit_one(subject, Append::order("a")).await;
    worker.lease(&[]).await;
    assert_eq!(positions(&worker.read(event.lane).await), [event.position]);
}

/// Retention takes what is resolved, old and not held, oldest first.
pub async fn retention_takes_only_what_is_done(subject: &dyn StoreSubject) {
    let hold = async |event_id: &EventId, held| {
        let event_id = event_id.clone();
        perform(subject, &OperatorAction::LegalHold { event_id, held })
            .await
            .map(|_| ())
    };
    let mut events = Vec::new();
    for (number, state) in (1..).zip([
        State::DeliveryRecorded,
        State::Skipped,
        State::DeliveryRecorded,
        State::Exhausted,
        State::Ready,
    ]) {
        events.push(event_in(subject, number, state).await);
    }
    let retention = Retention {
        older_than: DAY * 3,
        limit: 1,
    };
    let remove = async || {
        subject
            .operator()
            .remove_old(&retention)
            .await
            .expect("the store answers")
    };
    assert_eq!(remove().await, 0, "everything is young");
    subject.pass(DAY * 4).await;
    assert_eq!(hold(&events[0].id, true).await, Ok(()));
    assert_eq!(hold(&events[0].id, true).await, Err(Refusal::Unchanged));
    let nobody = EventId::parse("nobody").expect("valid");
    assert_eq!(hold(&nobody, true).await, Err(Refusal::NoEvent));
    let acts = subject.acts().await;
    assert_eq!((remove().await, remove().await, remove().await), (1, 1, 0));
    assert_eq!(
        subject.acts().await,
        acts,
        "audit rows outlive their events"
    );
    for (number, stays) in [true, false, false, true, true].into_iter().enumerate() {
        let story = subject
            .view()
            .story(&events[number].id)
            .await
            .expect("the store answers");
        assert_eq!(story.is_some(), stays, "event {number}");
    }
    assert_eq!(hold(&events[0].id, false).await, Ok(()));
    assert_eq!((remove().await, remove().await), (1, 0));
}
