//! What operators rely on.

use super::hand::{
    LEASE, Stored, Worker, act, command, commit, commit_one, dispose, open, park, perform,
    positions, refused, request, settle, story, trouble,
};
use super::{Append, AppendError, StoreSubject};
use application_core::operator::ports::{
    ActionContext, AuditFilter, DeliveryStatus, EventSummary, Fence, Filter, Groups,
    OperatorAction, Refusal, Retention, Selection,
};
use application_core::relay::ports::WriteOutcome;
use domain_core::audit::{AuditCheck, AuditEntry};
use domain_core::authority::{Authority, Epoch};
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::envelope::Envelope;
use domain_core::failure::FailureClass;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{
    AggregateId, CommandId, ContractId, EventId, LogicalDestinationId, OperatorId, TenantId,
    TenantScope,
};
use domain_core::permission::Permission;
use domain_core::trouble::{Disposition, State};
use serde_json::json;
use std::time::{Duration, Instant};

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
            let said = request.outcome(before.standing, after.standing, before.failure.as_ref());
            assert_eq!(outcome, said.to_string(), "{step}");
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

/// The outbox as a whole counts everything that is not resolved, up to what is enough.
pub async fn the_backlog_counts_what_is_unresolved(subject: &dyn StoreSubject) {
    let backlog = async |enough| {
        let standing = subject.view().outbox(enough).await;
        let standing = standing.expect("the store answers");
        let backlog = standing.backlog;
        (backlog.unresolved, standing.in_trouble(), backlog.oldest)
    };
    assert_eq!(backlog(10).await, (0, 0, None));
    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let oldest = story(subject, &events[0].id).await.created_at;
    assert_eq!(backlog(10).await, (4, 0, Some(oldest)));
    assert_eq!(backlog(2).await.0, 2);
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    worker.deliver(1, &read, &[events[0].position]).await;
    let read = worker.read(events[0].lane).await;
    worker.write_one(trouble(&read, events[1].position)).await;
    worker.write_one(park(&read, &[events[2].position])).await;
    let (unresolved, in_trouble, _) = backlog(10).await;
    assert_eq!(
        (unresolved, in_trouble),
        (3, 1),
        "one waits, one is parked, one is in trouble"
    );
    let standing = subject.view().outbox(10).await.expect("the store answers");
    assert_eq!((standing.held, standing.scopes), (0, 1));
}

/// Whoever looks for events in trouble finds those that fit, a page at a time, with what they keep back.
pub async fn events_in_trouble_are_found_by_what_they_are(subject: &dyn StoreSubject) {
    let tenant = TenantId::parse("acme").expect("valid");
    let mut appends = ["a", "b", "c"].map(Append::order).to_vec();
    appends.push(Append::tag("d"));
    appends.push(Append::order("a"));
    appends[2].tenant_id = Some(tenant.to_string());
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events[..4] {
        worker.give_up(event.lane, event.position).await;
    }
    let behind = worker.read(events[4].lane).await;
    worker.write_one(park(&behind, &[events[4].position])).await;
    dispose(subject, &events[1], Disposition::Hold)
        .await
        .expect("it is in trouble");

    let find = async |filter: &Filter| {
        let (mut found, mut after) = (Vec::new(), Some(0));
        while let Some(from) = after {
            let page = subject.view().events(filter, from, 2).await;
            let page = page.expect("the store answers");
            assert!(page.events.len() <= 2 && page.next.is_none_or(|next| next > from));
            found.extend(page.events);
            after = page.next;
        }
        found
    };
    let which = async |filter| {
        let found = find(&filter).await;
        let number = |one: &EventSummary| events.iter().position(|event| event.id == one.event_id);
        found.iter().filter_map(number).collect::<Vec<_>>()
    };
    let all = Filter::default();
    assert_eq!(which(all.clone()).await, [0, 1, 2, 3]);
    let first = find(&all).await.remove(0);
    let told = story(subject, &events[0].id).await;
    assert_eq!((first.blocks, first.standing), (1, told.standing));
    assert_eq!(
        (first.key, first.destination, first.tenant),
        (told.key, told.destination, told.tenant)
    );
    assert_eq!(first.aggregate, told.aggregate);
    assert_eq!(first.failure, Some(refused()));
    let groups = subject.view().groups(None, None).await;
    let groups = groups.expect("the store answers").groups.into_iter();
    let groups: Vec<_> = groups.map(|one| (one.count, one.blocks)).collect();
    assert_eq!(groups, [(3, 1), (1, 0)], "one cause at each contract");
    let destination = |name| Some(vec![LogicalDestinationId::parse(name).expect("valid")]);
    for (filter, expected) in [
        (
            Filter {
                state: Some(State::Hold),
                ..all.clone()
            },
            vec![1],
        ),
        (
            Filter {
                class: Some(FailureClass::RecordRefused),
                destinations: destination("shop-events"),
                ..all.clone()
            },
            vec![0, 1, 2],
        ),
        (
            Filter {
                class: Some(FailureClass::TooOld),
                ..all.clone()
            },
            vec![],
        ),
        (
            Filter {
                contract: ContractId::parse("shop.customer.tagged").ok(),
                ..all.clone()
            },
            vec![3],
        ),
        (
            Filter {
                tenants: Some(vec![TenantScope::of(&tenant)]),
                ..all.clone()
            },
            vec![2],
        ),
        (
            Filter {
                tenants: Some(Vec::new()),
                ..all.clone()
            },
            vec![],
        ),
        (
            Filter {
                aggregate: AggregateId::parse("b").ok(),
                ..all.clone()
            },
            vec![1],
        ),
        (
            Filter {
                aggregate: AggregateId::parse("b").ok(),
                state: Some(State::Exhausted),
                ..all.clone()
            },
            vec![],
        ),
        (
            Filter {
                before: Some(told.created_at),
                ..all.clone()
            },
            vec![],
        ),
    ] {
        assert_eq!(which(filter.clone()).await, expected, "{filter:?}");
    }
}

/// Fifty equal commands at once act once, and all get one answer; the same id for anything else is refused, and a
/// refused command leaves its id free.
pub async fn fifty_equal_commands_act_once(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let (id, act, acts) = (command(), act(), subject.acts().await);
    let mut early = request(subject, &event, Disposition::Requeue).await;
    early.row_version += 1;
    let early = OperatorAction::Dispose(early);
    let refused = subject.operator().perform(&id, &act, &early).await;
    assert!(matches!(refused, Ok(Err(Refusal::Changed(_)))));

    let deed = OperatorAction::Dispose(request(subject, &event, Disposition::Requeue).await);
    let equal = (0..50).map(|_| subject.operator().perform(&id, &act, &deed));
    let answers = futures_util::future::join_all(equal).await;
    let answers = answers.into_iter().map(|answer| {
        answer
            .expect("the store answers")
            .expect("the event waits for a person")
    });
    let answers: Vec<_> = answers.collect();
    assert_eq!(answers.iter().filter(|answer| !answer.again).count(), 1);
    assert!(
        answers
            .iter()
            .all(|answer| answer.outcome == answers[0].outcome)
    );
    assert_eq!(subject.acts().await, acts + 1);
    assert_eq!(story(subject, &event.id).await.standing.generation, 2);

    let mut other = act.clone();
    other.operator = OperatorId::parse("grace").expect("valid");
    for (act, deed) in [(&other, &deed), (&act, &early)] {
        let conflict = subject.operator().perform(&id, act, deed).await;
        assert_eq!(conflict.expect("the store answers"), Err(Refusal::Conflict));
    }
    assert_eq!(subject.acts().await, acts + 1);
}

/// The audit says who did what and why, without a gap, and fits an older export of itself.
pub async fn the_audit_is_one_unbroken_chain(subject: &dyn StoreSubject) {
    let event = event_in(subject, 1, State::Exhausted).await;
    let all = AuditFilter::default();
    let find = async |filter: &AuditFilter, from| {
        let rows = subject.view().audit(filter, from, 15).await;
        rows.expect("the store answers")
    };
    let read = async || {
        let mut rows = find(&all, None).await;
        if let Some(last) = rows.last().map(|last| last.number) {
            rows.extend(find(&all, Some(last)).await);
        }
        rows
    };
    dispose(subject, &event, Disposition::Skip)
        .await
        .expect("it is in trouble");
    let older = read().await;
    let denied = AuditEntry {
        operator: "mallory".to_owned(),
        act: "denied".to_owned(),
        subject: event.id.to_string(),
        details: r#"{"permission":"outbox:disposition","reason":"é\\\""}"#.to_owned(),
        ..AuditEntry::default()
    };
    let notes = (0..20).map(|_| subject.operator().note(&denied));
    for noted in futures_util::future::join_all(notes).await {
        noted.expect("the store answers");
    }
    let newer = read().await;
    assert_eq!((older.len(), newer.len()), (1, 21));
    let latest = AuditFilter {
        newest_first: true,
        ..all.clone()
    };
    let backwards = find(&latest, Some(20)).await;
    assert!(backwards.iter().eq(newer[4..19].iter().rev()));
    let hers = AuditFilter {
        subject: Some(event.id.to_string()),
        operator: Some("ada".to_owned()),
        ..latest
    };
    assert_eq!(find(&hers, None).await, newer[..1]);
    assert_eq!(newer[20].entry, denied);
    let skipped = &newer[0].entry;
    assert_eq!(
        (skipped.act.as_str(), skipped.subject.as_str()),
        ("skip_with_gap", event.id.as_str())
    );
    assert_eq!(skipped.reason.as_deref(), Some("it is a test"));
    assert_eq!(skipped.approval.as_deref(), Some("approval-1"));

    let mut older = older.iter();
    let mut check = AuditCheck::default();
    for row in &newer {
        check.next(row, older.next()).expect("unbroken");
    }
    assert_eq!(check.end(older.next()), Ok(21));
}

/// One decision about many events: nothing happens to a selection before somebody begins it, a second person
/// approves what is destructive, the first few are looked at, and what changed since is left alone.
pub async fn a_bulk_act_is_seen_before_it_is_done(subject: &dyn StoreSubject) {
    let mut appends: Vec<_> = (0..6).map(|n| Append::order(&format!("a-{n}"))).collect();
    appends.push(Append::order("a-0"));
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events[..6] {
        worker.give_up(event.lane, event.position).await;
    }
    let behind = worker.read(events[6].lane).await;
    worker.write_one(park(&behind, &[events[6].position])).await;

    let select = async |disposition, canary| {
        let selection = Selection {
            filter: Filter::default(),
            disposition,
            canary,
            rate: 0,
        };
        let (id, act) = (command(), act());
        let select = OperatorAction::Select(selection);
        let done = subject.operator().perform(&id, &act, &select);
        let done = done.await.expect("the store answers").expect("six fit");
        let outcome: serde_json::Value = serde_json::from_str(&done.outcome).expect("an object");
        let counts = ["matched", "scopes", "waiting"].map(|count| outcome[count].as_u64());
        assert_eq!(counts, [Some(6), Some(6), Some(1)]);
        id
    };
    let step = async |bulk: &CommandId, step, operator: &str| {
        let mut act = act();
        act.operator = OperatorId::parse(operator).expect("valid");
        let bulk = bulk.clone();
        let (id, deed) = (command(), OperatorAction::Bulk { bulk, step });
        let done = subject.operator().perform(&id, &act, &deed);
        done.await.expect("the store answers").map(|_| ())
    };
    let advance = async |most| {
        let done = subject.operator().advance(most).await;
        done.expect("the store answers")
    };
    let standing = async |bulk: &CommandId| {
        let standing = subject.view().bulk(bulk).await;
        standing
            .expect("the store answers")
            .expect("it was selected")
    };

    let skip = select(Disposition::Skip, 0).await;
    assert_eq!(advance(10).await, 0);
    assert_eq!(
        step(&skip, BulkStep::Apply, "ada").await,
        Err(Refusal::NoApproval)
    );
    assert_eq!(step(&skip, BulkStep::Approve, "Ada").await, Ok(()));
    assert_eq!(
        step(&skip, BulkStep::Apply, "ada").await,
        Err(Refusal::NoApproval)
    );
    assert_eq!(step(&skip, BulkStep::Cancel, "ada").await, Ok(()));
    let late = step(&skip, BulkStep::Apply, "grace").await;
    assert_eq!(late, Err(Refusal::Bulk(Some(BulkState::Cancelled))));
    let nothing = step(&command(), BulkStep::Apply, "ada").await;
    assert_eq!(nothing, Err(Refusal::Bulk(None)));

    let requeue = select(Disposition::Requeue, 2).await;
    dispose(subject, &events[4], Disposition::Hold)
        .await
        .expect("it is in trouble");
    let acts = subject.acts().await;
    assert_eq!(step(&requeue, BulkStep::Apply, "ada").await, Ok(()));
    assert_eq!((advance(10).await, advance(10).await), (2, 0));
    assert_eq!(standing(&requeue).await.state, BulkState::Paused);
    assert_eq!(step(&requeue, BulkStep::Resume, "ada").await, Ok(()));
    assert_eq!(
        (advance(3).await, advance(3).await, advance(3).await),
        (3, 1, 0)
    );
    let done = standing(&requeue).await;
    assert_eq!(
        (done.state, done.applied, done.conflicted, done.failed),
        (BulkState::Done, 5, 1, 0)
    );
    assert_eq!(done.refusals.len(), 1);
    assert_eq!(done.refusals[0].0, events[4].id);
    assert_eq!(
        subject.acts().await,
        acts + 2 + 5,
        "each event has its own row"
    );

    let listed = subject.view().bulks(10).await.expect("the store answers");
    let listed: Vec<_> = listed.into_iter().map(|one| (one.id, one.state)).collect();
    assert_eq!(
        listed,
        [(requeue, BulkState::Done), (skip, BulkState::Cancelled)]
    );

    let story = story(subject, &events[0].id).await;
    assert_eq!(
        (story.standing.state, story.standing.generation),
        (State::Ready, 2)
    );
    let read = worker.read(events[0].lane).await;
    let scope: Vec<_> = read
        .events
        .iter()
        .filter(|event| event.event.key == story.key)
        .collect();
    let scope: Vec<_> = scope.iter().map(|event| event.event.position).collect();
    assert_eq!(
        scope,
        [events[0].position, events[6].position],
        "first and in order"
    );
    let groups = subject
        .view()
        .groups(None, None)
        .await
        .expect("the store answers")
        .groups;
    assert_eq!(groups.len(), 1);
    assert_eq!(
        (groups[0].class, groups[0].count),
        (Some(FailureClass::RecordRefused), 1)
    );
    let none = subject.view().groups(None, Some(&[])).await;
    assert_eq!(none.expect("the store answers"), Groups::default());
}

/// What was not done while nobody worked on a selection is not made up for at once.
pub async fn a_rate_is_kept_after_a_pause_too(subject: &dyn StoreSubject) {
    let appends: Vec<_> = (0..9).map(|n| Append::order(&format!("a-{n}"))).collect();
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events {
        worker.give_up(event.lane, event.position).await;
    }
    let selection = Selection {
        filter: Filter::default(),
        disposition: Disposition::Requeue,
        canary: 0,
        rate: 3,
    };
    let bulk = command();
    let apply = OperatorAction::Bulk {
        bulk: bulk.clone(),
        step: BulkStep::Apply,
    };
    for (id, deed) in [
        (bulk, OperatorAction::Select(selection)),
        (command(), apply),
    ] {
        let done = subject.operator().perform(&id, &act(), &deed).await;
        done.expect("the store answers").expect("it is allowed");
    }
    subject.pass(Duration::from_mins(10)).await;
    let begun = Instant::now();
    let first = subject.operator().advance(100).await;
    assert_eq!(first.expect("the store answers"), 6, "two seconds' worth");
    let next = subject.operator().advance(100).await;
    let allowed = 3.0 * begun.elapsed().as_secs_f64();
    assert!(f64::from(next.expect("the store answers")) <= allowed);
}

/// A document is shown as it is sent, and each time the audit says to whom.
pub async fn who_reads_a_payload_is_written_down(subject: &dyn StoreSubject) {
    let mut append = Append::order("a");
    append.payload = r#"{"total": 1.50,"customer":"Zo\u00eb"}"#.to_owned();
    let event = commit_one(subject, append.clone()).await;
    let mut by = act();
    by.permission = Permission::Payload.as_str();
    let acts = subject.acts().await;
    let read = async |event: &EventId| {
        let entry = by.entry("read_payload", event.as_str(), &json!({}));
        let document = subject.operator().document(event, &entry).await;
        document.expect("the store answers")
    };
    for times in 1..3 {
        let document = read(&event.id).await.expect("it is there");
        let document = std::str::from_utf8(&document).expect("UTF-8");
        let envelope = Envelope::read(document).expect("the one layout");
        assert_eq!(envelope.payload, append.payload);
        assert_eq!(subject.acts().await, acts + times);
    }
    let nobody = EventId::parse("nobody").expect("valid");
    assert_eq!(read(&nobody).await, None);
    assert_eq!(subject.acts().await, acts + 2);
    let history = subject.view().history(&event.id).await;
    let decisions = history.expect("the store answers").decisions;
    assert_eq!(decisions.len(), 2);
    assert!(!decisions[0].entry.details.contains("Zo"));
}

/// An aggregate stands still because of an event in trouble, or since an operator keeps it back. Each is told once.
pub async fn scopes_that_stand_still_are_told_by_their_first_event(subject: &dyn StoreSubject) {
    let aggregates = ["a", "b", "a", "b", "c", "a"].map(Append::order);
    let events = commit(subject, &aggregates).await;
    let unordered = commit_one(subject, Append::tag("d")).await;
    let worker = Worker::alone(subject).await;
    let key = PartitionKey::derive("system", "shop-events", "order", "b");
    let scope = Fence::Scope(key.clone());
    assert_eq!(fence(subject, &scope, true).await, Ok(()));
    worker.give_up(events[0].lane, events[0].position).await;
    worker.give_up(unordered.lane, unordered.position).await;
    for event in [&events[1], &events[2]] {
        let read = worker.read(event.lane).await;
        let parked = read.events.iter().filter(|one| one.blocked);
        let parked: Vec<_> = parked.map(|one| one.event.position).collect();
        if !parked.is_empty() {
            assert_eq!(
                worker.write_one(park(&read, &parked)).await,
                WriteOutcome::Done
            );
        }
    }
    let scopes = async |destination: Option<&str>, after, limit| {
        let only = destination.map(|name| [LogicalDestinationId::parse(name).expect("valid")]);
        let only = only.as_ref().map(<[_; 1]>::as_slice);
        let page = subject.view().scopes(only, None, after, limit).await;
        let page = page.expect("the store answers");
        let told = page.events.into_iter().map(|one| {
            assert_eq!(one.failure.is_some(), one.standing.state.is_trouble());
            (one.aggregate, one.standing.state, one.blocks)
        });
        (told.collect::<Vec<_>>(), page.next)
    };
    let a = ("order a".to_owned(), State::Exhausted, 2);
    let b = ("order b".to_owned(), State::Ready, 1);
    let both = vec![a.clone(), b.clone()];
    assert_eq!(scopes(None, 0, 10).await, (both.clone(), None));
    assert_eq!(scopes(Some("shop-events"), 0, 10).await, (both, None));
    assert_eq!(scopes(Some("customer-events"), 0, 10).await, (vec![], None));
    let (first, next) = scopes(None, 0, 1).await;
    assert_eq!((first, next), (vec![a], Some(events[0].position)));
    let (second, _) = scopes(None, events[0].position, 1).await;
    assert_eq!(second, [b]);
    assert_eq!(fence(subject, &scope, false).await, Ok(()));
    assert_eq!(scopes(None, events[0].position, 10).await, (vec![], None));
}
