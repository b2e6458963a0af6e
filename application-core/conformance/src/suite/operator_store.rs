//! Store cases for operator actions: state transitions, pauses, freezes, changes of authority and
//! retention. `subject.acts()` counts the audit log's rows, and `subject.pass()` simulates elapsed
//! time.
//!
//! A disposition (hold, requeue, skip or compensate) names the event's delivery generation and its
//! row version. The authority is the relay (`PollingV2`) or Debezium (`Cdc`), and a `Worker` plays
//! the relay.

mod audit;
mod bulk;
mod queries;

pub use audit::{
    audit_log_is_an_unbroken_chain, audits_every_payload_read,
    concurrent_identical_commands_act_once,
};
pub use bulk::{
    bulk_action_has_preview_approval_and_canary, bulk_rate_limit_holds_after_idle_time,
};
pub use queries::{
    backlog_counts_unresolved_events, filters_and_pages_failed_events,
    lists_blocked_keys_by_their_first_event,
};

use super::helpers::{
    LEASE, Stored, Worker, action_context, command, commit, commit_one, dispose, event_details,
    open, park, perform, positions, refused, request, settle,
};
use super::{Append, AppendError, StoreSubject};
use application_core::operator::ports::{
    ActionContext, DeliveryStatus, DispositionRequest, OperatorAction, PauseTarget, Refusal,
    Retention,
};
use application_core::relay::ports::WriteOutcome;
use domain_core::authority::{Authority, Epoch};
use domain_core::delivery::{Disposition, State};
use domain_core::hashing::PartitionKey;
use domain_core::identity::{EventId, LogicalDestinationId};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// A timeout for waiting on open transactions that no case reaches.
const LONG_WAIT: Duration = Duration::from_secs(20);

/// Commits an event and brings it to `state` through the ports. `number` identifies its aggregate
/// and its batch, so it must be unique within a case.
async fn event_in(subject: &dyn StoreSubject, number: u8, state: State) -> Stored {
    let event = commit_one(subject, Append::order(&format!("a-{number}"))).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    match state {
        State::DeliveryRecorded => worker.deliver(number, &read, &[event.position]).await,
        State::Ready => {}
        State::Exhausted => worker.mark_exhausted(event.lane, event.position).await,
        _ => {
            let hold = dispose(subject, &event, Disposition::Hold).await;
            hold.expect("the event is pending");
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
    assert_eq!(event_details(subject, &event.id).await.delivery.state, state);

    event
}

/// Commits an event that compensates for this one.
async fn compensation(subject: &dyn StoreSubject, event: &Stored) -> EventId {
    let mut append = Append::order("compensation");
    append.causation_id = Some(event.id.to_string());
    commit_one(subject, append).await.id
}

/// Each state allows exactly the dispositions that the protocol specifies.
pub async fn allows_only_valid_state_transitions(subject: &dyn StoreSubject) {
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

            let (before, audit_rows) =
                (event_details(subject, &event.id).await, subject.acts().await);
            let disposed = perform(subject, &OperatorAction::Dispose(request.clone())).await;
            let after = event_details(subject, &event.id).await;
            let step = format!("{disposition} of an event in {state}");
            let Some(expected) = state.after(*disposition) else {
                assert_eq!(disposed, Err(Refusal::State(state)), "{step}");
                assert_eq!(after, before, "{step}");
                assert_eq!(subject.acts().await, audit_rows, "{step}");
                continue;
            };

            let expected_generation = match disposition {
                Disposition::Requeue => request.generation + 1,
                _ => request.generation,
            };
            let outcome = disposed.expect("the transition is allowed").outcome;
            let outcome: serde_json::Value = serde_json::from_str(&outcome).expect("JSON");
            let mut wanted =
                request.outcome(before.delivery, after.delivery, before.failure.as_ref());
            let (contract, version) = &before.contract;
            wanted["contract"] = contract.as_str().into();
            wanted["version"] = (*version).into();
            wanted["destination"] = before.destination.as_str().into();
            wanted["recordKey"] = before.key.as_str().into();

            // A store need not keep schemas.
            wanted["schemaSha256"] = outcome["schemaSha256"].clone();
            assert_eq!(outcome, wanted, "{step}");
            assert_eq!(after.delivery.state, expected, "{step}");
            assert_eq!(after.delivery.generation, expected_generation, "{step}");
            assert_ne!(after.delivery.row_version, request.row_version, "{step}");
            assert_eq!(subject.acts().await, audit_rows + 1, "{step}");
        }
    }
}

/// An event's details include its state, its failure and the number of events that it blocks.
pub async fn details_show_state_failure_and_blocked_count(subject: &dyn StoreSubject) {
    let unknown = EventId::parse("nobody").expect("valid");
    assert_eq!(subject.view().event_details(&unknown).await.expect("store call"), None);
    let events = commit(subject, &["a"; 3].map(Append::order)).await;
    let fresh = event_details(subject, &events[0].id).await;
    assert_eq!(fresh.contract, ("shop.order.placed".to_owned(), 1));
    assert!(fresh.aggregate.starts_with("order "), "{}", fresh.aggregate);
    assert_eq!(fresh.created_by.as_deref(), subject.login());
    assert_eq!(fresh.key, PartitionKey::derive("system", "shop-events", "order", "a").as_str());

    let untouched = DeliveryStatus { generation: 1, row_version: 0, state: State::Ready };
    assert_eq!((fresh.delivery, fresh.failure, fresh.blocks), (untouched, None, 0));

    let worker = Worker::alone(subject).await;
    worker.mark_exhausted(events[0].lane, events[0].position).await;
    let read = worker.read(events[0].lane).await;
    let behind = [events[1].position, events[2].position];
    assert_eq!(worker.write_one(park(&read, &behind)).await, WriteOutcome::Done);

    let given_up = event_details(subject, &events[0].id).await;
    assert_eq!(given_up.delivery.state, State::Exhausted);
    assert_eq!((given_up.failure, given_up.blocks), (Some(refused()), 2));
    assert_eq!(event_details(subject, &events[1].id).await.delivery.state, State::Ready);
}

/// An invalid request is rejected with its cause, and changes neither the event nor the audit log.
pub async fn rejected_action_changes_nothing(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let status = event_details(subject, &event.id).await.delivery;
    let audit_rows = subject.acts().await;
    let assert_rejected =
        async |request: DispositionRequest, context: &ActionContext, refusal: Refusal| {
            let action = OperatorAction::Dispose(request);
            let disposed = subject.operator().perform(&command(), context, &action).await;
            assert_eq!(disposed.expect("store call"), Err(refusal), "{action:?}");
        };
    let approved = action_context();
    let unapproved = ActionContext { approval: None, ..action_context() };
    let unknown = EventId::parse("nobody").expect("valid");

    // A compensating event must exist, name this event as its cause, and have the same tenant.
    let mut foreign = Append::order("foreign");
    foreign.causation_id = Some(event.id.to_string());
    foreign.tenant_id = Some("acme".to_owned());
    let of_other_tenant = commit_one(subject, foreign).await.id;
    let unrelated = commit_one(subject, Append::order("other")).await.id;
    let itself = event.id.clone();
    let compensate = request(subject, &event, Disposition::Compensate).await;
    for compensating_event in
        [None, Some(itself), Some(unknown.clone()), Some(of_other_tenant), Some(unrelated)]
    {
        let invalid = DispositionRequest { compensating_event, ..compensate.clone() };
        assert_rejected(invalid, &approved, Refusal::NoCompensation).await;
    }

    let skip = DispositionRequest { disposition: Disposition::Skip, ..compensate };
    assert_rejected(skip.clone(), &unapproved, Refusal::NoApproval).await;

    let wrong_version = DispositionRequest { row_version: skip.row_version + 1, ..skip.clone() };
    assert_rejected(wrong_version, &approved, Refusal::Changed(status)).await;

    let wrong_generation = DispositionRequest { generation: skip.generation + 1, ..skip };
    assert_rejected(wrong_generation.clone(), &approved, Refusal::Changed(status)).await;

    let wrong_event = DispositionRequest { event_id: unknown, ..wrong_generation };
    assert_rejected(wrong_event, &approved, Refusal::NoEvent).await;

    // The fixture's contracts allow a requeue for seven days after the append.
    subject.pass(DAY * 8).await;
    let late = dispose(subject, &event, Disposition::Requeue).await;
    assert_eq!(late, Err(Refusal::HorizonPassed));
    assert_eq!(event_details(subject, &event.id).await.delivery, status);
    assert_eq!(subject.acts().await, audit_rows);
}

/// Of several distinct requests for the same generation, one starts the next generation and the
/// others are rejected.
pub async fn one_of_several_concurrent_requeues_wins(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let audit_rows = subject.acts().await;
    let requeue = OperatorAction::Dispose(request(subject, &event, Disposition::Requeue).await);
    let requests = 8;
    let results =
        futures_util::future::join_all((0..requests).map(|_| perform(subject, &requeue))).await;

    let status = event_details(subject, &event.id).await.delivery;
    assert_eq!((status.state, status.generation), (State::Ready, 2));
    let rejections: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert_eq!(rejections, vec![Refusal::Changed(status); requests - 1]);
    assert_eq!(subject.acts().await, audit_rows + 1);

    let read = Worker::alone(subject).await.read(event.lane).await;
    assert_eq!(positions(&read), [event.position]);
}

/// An event in an in-flight batch cannot be changed until the batch is settled or its lease
/// expires.
pub async fn rejects_actions_on_in_flight_events(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "a"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    let opened = worker.write_one(open(1, &read, &positions(&read))).await;
    assert_eq!(opened, WriteOutcome::Done);
    assert_eq!(event_details(subject, &events[0].id).await.delivery.state, State::Claimed);

    for event in &events {
        let held = dispose(subject, event, Disposition::Hold).await;
        assert!(matches!(held, Err(Refusal::InFlight(_))), "{held:?}");
    }

    // The broker acknowledges only the first event, so the second is pending again.
    let settled = worker.write_one(settle(1, read.lane, &[events[0].position])).await;
    assert_eq!(settled, WriteOutcome::Done);
    let recorded = dispose(subject, &events[0], Disposition::Hold).await;
    assert_eq!(recorded, Err(Refusal::State(State::DeliveryRecorded)));
    dispose(subject, &events[1], Disposition::Hold).await.expect("its batch is settled");

    let event = commit_one(subject, Append::order("b")).await;
    let read = worker.read(event.lane).await;
    worker.write_one(open(2, &read, &[event.position])).await;
    subject.pass(LEASE * 2).await;
    dispose(subject, &event, Disposition::Hold).await.expect("the lease has expired");
}

/// Repeating a pause returns [`Refusal::Unchanged`].
async fn pause(subject: &dyn StoreSubject, target: &PauseTarget) -> Result<(), Refusal> {
    let action = OperatorAction::Pause { pause: target.clone(), paused: true };
    perform(subject, &action).await.map(drop)
}

async fn resume(subject: &dyn StoreSubject, target: &PauseTarget) -> Result<(), Refusal> {
    let action = OperatorAction::Pause { pause: target.clone(), paused: false };
    perform(subject, &action).await.map(drop)
}

async fn paused_by(subject: &dyn StoreSubject, event: &EventId) -> Option<PauseTarget> {
    let history = subject.view().history(event).await;
    history.expect("store call").paused_by
}

/// Pausing the outbox, a destination or an ordering key stops exactly the matching events.
pub async fn pause_stops_only_the_matching_events(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "b"].map(Append::order)).await;
    let worker = Worker::alone(subject).await;

    let destination = LogicalDestinationId::parse("shop-events").expect("valid");
    for target in [PauseTarget::Everything, PauseTarget::Destination(destination)] {
        let read = worker.read(events[0].lane).await;
        let audit_rows = subject.acts().await;
        assert_eq!(pause(subject, &target).await, Ok(()));
        assert_eq!(pause(subject, &target).await, Err(Refusal::Unchanged));
        assert_eq!(subject.acts().await, audit_rows + 1);

        let status = subject.view().outbox(1).await.expect("store call");
        assert_eq!(status.pauses, std::slice::from_ref(&target));
        assert_eq!(paused_by(subject, &events[0].id).await, Some(target.clone()));

        // The worker can neither send what it fetched before the pause, nor fetch or keep the lane.
        let opened = worker.write_one(open(9, &read, &positions(&read))).await;
        assert_eq!(opened, WriteOutcome::Stale, "{target:?}");
        assert!(worker.read(events[0].lane).await.events.is_empty(), "{target:?}");
        assert!(!worker.lease(&[]).await.contains(&events[0].lane), "{target:?}");
        assert_eq!(resume(subject, &target).await, Ok(()));
        assert!(worker.lease(&[]).await.contains(&events[0].lane), "{target:?}");
    }

    // A misspelled destination is rejected, because it would pause nothing.
    let destination = LogicalDestinationId::parse("shpo-events").expect("valid");
    let misspelled = PauseTarget::Destination(destination.clone());
    let refused = pause(subject, &misspelled).await;
    assert_eq!(refused, Err(Refusal::NoDestination));

    let refused = perform(subject, &OperatorAction::Rebind { destination }).await;
    assert_eq!(refused, Err(Refusal::NoDestination));

    // Pausing the order `a` leaves the order `b` running. `system` stands for no tenant.
    let key = PartitionKey::derive("system", "shop-events", "order", "a");
    let ordering_key = PauseTarget::Aggregate(key);
    assert_eq!(pause(subject, &ordering_key).await, Ok(()));

    let read = worker.read(events[0].lane).await;
    assert!(read.events[0].blocked, "the ordering key is paused");
    assert_eq!(paused_by(subject, &events[0].id).await, Some(ordering_key.clone()));
    assert_eq!(paused_by(subject, &events[1].id).await, None);
    assert_eq!(worker.write_one(park(&read, &[events[0].position])).await, WriteOutcome::Done);

    let other = worker.read(events[1].lane).await;
    assert!(!other.events[0].blocked && positions(&other) == [events[1].position]);
    assert_eq!(resume(subject, &ordering_key).await, Ok(()));

    let read = worker.read(events[0].lane).await;
    assert!(positions(&read).contains(&events[0].position) && !read.events[0].blocked);
}

pub(super) async fn freeze(subject: &dyn StoreSubject, wait: Duration) -> Result<(), Refusal> {
    perform(subject, &OperatorAction::Admission { frozen: true, wait }).await.map(drop)
}

pub(super) async fn unfreeze(subject: &dyn StoreSubject, wait: Duration) -> Result<(), Refusal> {
    let action = OperatorAction::Admission { frozen: false, wait };
    perform(subject, &action).await.map(|_| ())
}

pub(super) async fn epoch(subject: &dyn StoreSubject) -> Epoch {
    let status = subject.view().outbox(0).await;
    status.expect("store call").epoch
}

/// A freeze waits for open transactions that have appended, then rejects new appends.
/// The relay keeps running.
pub async fn freeze_waits_for_open_transactions(subject: &dyn StoreSubject) {
    let mut transaction = subject.begin().await;
    let id = transaction.append(&Append::order("a")).await.expect("valid");
    let timed_out = freeze(subject, Duration::from_millis(100)).await;
    assert_eq!(timed_out, Err(Refusal::Busy), "an open transaction has appended");
    assert!(!epoch(subject).await.frozen);

    let patient = freeze(subject, LONG_WAIT);
    let (frozen, committed) = futures_util::future::join(patient, transaction.commit()).await;
    committed.expect("it had appended before");
    assert_eq!(frozen, Ok(()));
    assert!(epoch(subject).await.frozen);

    let mut transaction = subject.begin().await;
    let refused = transaction.append(&Append::order("b")).await;
    assert_eq!(refused, Err(AppendError::Frozen));

    transaction.rollback().await;

    // The relay still delivers while appends are frozen.
    let event = super::helpers::find(subject, &id).await;
    let worker = Worker::alone(subject).await;
    let read = worker.read(event.lane).await;
    worker.deliver(1, &read, &[event.position]).await;
    let resumed = unfreeze(subject, LONG_WAIT).await;
    assert_eq!(resumed, Ok(()));

    commit_one(subject, Append::order("b")).await;
}

/// Publication passes to another authority only when the outbox is frozen and drained. The relay
/// gets no lanes until it passes back.
pub async fn switches_authority_only_when_drained(subject: &dyn StoreSubject) {
    let switch = async |expected, authority| {
        let action = OperatorAction::Epoch { expected, authority, wait: LONG_WAIT };
        perform(subject, &action).await.map(|_| ())
    };
    let worker = Worker::alone(subject).await;
    let first = epoch(subject).await;
    assert_eq!((first.authority, first.frozen), (Authority::PollingV2, false));

    let early = switch(first.number, Authority::Cdc).await;
    assert_eq!(early, Err(Refusal::NotDrained), "appends are not frozen");
    let event = commit_one(subject, Append::order("a")).await;
    assert_eq!(freeze(subject, LONG_WAIT).await, Ok(()));

    let first = epoch(subject).await;
    let early = switch(first.number, Authority::Cdc).await;
    assert_eq!(early, Err(Refusal::NotDrained), "an event is pending");

    worker.mark_exhausted(event.lane, event.position).await;
    let early = switch(first.number, Authority::Cdc).await;
    assert_eq!(early, Err(Refusal::NotDrained), "an event has failed");

    dispose(subject, &event, Disposition::Skip).await.expect("the event has failed");
    let wrong = switch(first.number + 1, Authority::Cdc).await;
    assert_eq!(wrong, Err(Refusal::Epoch(first)));
    assert_eq!(epoch(subject).await, first);
    assert_eq!(switch(first.number, Authority::Cdc).await, Ok(()));

    let second = epoch(subject).await;
    assert_eq!((second.number, second.authority), (first.number + 1, Authority::Cdc));
    assert!(worker.lease(&[]).await.is_empty());
    assert_eq!(switch(second.number, Authority::PollingV2).await, Ok(()));
    assert_eq!(unfreeze(subject, LONG_WAIT).await, Ok(()));

    let event = commit_one(subject, Append::order("a")).await;
    worker.lease(&[]).await;
    assert_eq!(positions(&worker.read(event.lane).await), [event.position]);
}

/// Retention deletes old, resolved events that have no legal hold, oldest first.
pub async fn retention_deletes_only_old_resolved_events(subject: &dyn StoreSubject) {
    let place_legal_hold = async |event_id: &EventId| {
        let action = OperatorAction::LegalHold { event_id: event_id.clone(), held: true };
        perform(subject, &action).await.map(drop)
    };
    let remove_legal_hold = async |event_id: &EventId| {
        let action = OperatorAction::LegalHold { event_id: event_id.clone(), held: false };
        perform(subject, &action).await.map(drop)
    };

    let legally_held = event_in(subject, 1, State::DeliveryRecorded).await;
    let skipped = event_in(subject, 2, State::Skipped).await;
    let delivered = event_in(subject, 3, State::DeliveryRecorded).await;
    let failed = event_in(subject, 4, State::Exhausted).await;
    let pending = event_in(subject, 5, State::Ready).await;

    let retention = Retention { older_than: DAY * 3, limit: 1 };
    let remove =
        async || super::remove_old(subject.operator(), &retention).await.expect("store call");
    assert_eq!(remove().await, 0, "no event is old enough");

    subject.pass(DAY * 4).await;
    assert_eq!(place_legal_hold(&legally_held.id).await, Ok(()));
    assert_eq!(place_legal_hold(&legally_held.id).await, Err(Refusal::Unchanged));

    let unknown = EventId::parse("nobody").expect("valid");
    assert_eq!(place_legal_hold(&unknown).await, Err(Refusal::NoEvent));
    let audit_rows = subject.acts().await;
    // Two events can be deleted, and the limit allows one in each run.
    assert_eq!((remove().await, remove().await, remove().await), (1, 1, 0));
    assert_eq!(subject.acts().await, audit_rows, "audit rows outlive their events");

    let is_stored = async |event: &Stored| {
        subject.view().event_details(&event.id).await.expect("store call").is_some()
    };
    for kept in [&legally_held, &failed, &pending] {
        assert!(is_stored(kept).await, "{kept:?}");
    }
    for deleted in [&skipped, &delivered] {
        assert!(!is_stored(deleted).await, "{deleted:?}");
    }
    assert_eq!(remove_legal_hold(&legally_held.id).await, Ok(()));

    // A store may recheck the three events that it has kept in rotation, one in each run.
    assert_eq!(remove().await + remove().await + remove().await + remove().await, 1);
    assert_eq!(remove().await, 0);
}
