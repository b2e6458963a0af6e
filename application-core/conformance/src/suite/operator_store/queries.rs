//! Store cases for the operator queries that count and list unresolved events.

use super::pause;
use crate::suite::helpers::{
    Worker, commit, commit_one, dispose, event_details, exhaust, park, refused,
};
use crate::suite::{Append, StoreSubject};
use application_core::operator::ports::{EventSummary, Filter, PauseTarget};
use application_core::relay::ports::WriteOutcome;
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{AggregateId, ContractId, LogicalDestinationId, TenantId, TenantScope};

/// The backlog counts all unresolved events, up to the given limit.
pub async fn backlog_counts_unresolved_events(subject: &dyn StoreSubject) {
    let backlog = async |limit| {
        let status = subject.view().outbox(limit).await;
        let status = status.expect("store call");
        let backlog = status.backlog;
        (backlog.unresolved, status.failed_events(), backlog.oldest)
    };
    assert_eq!(backlog(10).await, (0, 0, None));

    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let oldest = event_details(subject, &events[0].id).await.created_at;
    assert_eq!(backlog(10).await, (4, 0, Some(oldest)));
    assert_eq!(backlog(2).await.0, 2);

    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    worker.deliver(1, &read, &[events[0].position]).await;
    let read = worker.read(events[0].lane).await;
    worker.write_one(exhaust(&read, events[1].position)).await;
    worker.write_one(park(&read, &[events[2].position])).await;

    let (unresolved, failed, _) = backlog(10).await;
    assert_eq!(
        (unresolved, failed),
        (3, 1),
        "one event is pending, one is parked and one has failed"
    );

    let status = subject.view().outbox(10).await.expect("store call");
    assert_eq!((status.held, status.aggregates), (0, 1));
}

/// Failed events can be filtered and paged. Each shows how many events it blocks.
pub async fn filters_and_pages_failed_events(subject: &dyn StoreSubject) {
    let tenant = TenantId::parse("acme").expect("valid");
    let mut appends = ["a", "b", "c"].map(Append::order).to_vec();
    appends.push(Append::tag("d"));
    appends.push(Append::order("a"));
    appends[2].tenant_id = Some(tenant.to_string());

    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events[..4] {
        worker.mark_exhausted(event.lane, event.position).await;
    }

    let behind = worker.read(events[4].lane).await;
    worker.write_one(park(&behind, &[events[4].position])).await;
    dispose(subject, &events[1], Disposition::Hold).await.expect("the event has failed");

    let find = async |filter: &Filter| {
        let (mut found, mut after) = (Vec::new(), Some(0));
        while let Some(from) = after {
            let page = subject.view().events(filter, from, 2).await;
            let page = page.expect("store call");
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
    let details = event_details(subject, &events[0].id).await;
    assert_eq!((first.blocks, first.delivery), (1, details.delivery));
    assert_eq!(
        (first.key, first.destination, first.tenant),
        (details.key, details.destination, details.tenant)
    );
    assert_eq!(first.aggregate, details.aggregate);
    assert_eq!(first.failure, Some(refused()));

    let groups = subject.view().groups(None, None).await;
    let groups = groups.expect("store call").groups.into_iter();
    let groups: Vec<_> = groups.map(|one| (one.count, one.blocks)).collect();
    assert_eq!(groups, [(3, 1), (1, 0)], "one cause at each contract");

    let destination = |name| Some(vec![LogicalDestinationId::parse(name).expect("valid")]);
    for (filter, expected) in [
        (Filter { state: Some(State::Hold), ..all.clone() }, vec![1]),
        (
            Filter {
                class: Some(FailureClass::RecordRefused),
                destinations: destination("shop-events"),
                ..all.clone()
            },
            vec![0, 1, 2],
        ),
        (Filter { class: Some(FailureClass::TooOld), ..all.clone() }, vec![]),
        (
            Filter { contract: ContractId::parse("shop.customer.tagged").ok(), ..all.clone() },
            vec![3],
        ),
        (Filter { tenants: Some(vec![TenantScope::of(&tenant)]), ..all.clone() }, vec![2]),
        (Filter { tenants: Some(Vec::new()), ..all.clone() }, vec![]),
        (Filter { aggregate: AggregateId::parse("b").ok(), ..all.clone() }, vec![1]),
        (
            Filter {
                aggregate: AggregateId::parse("b").ok(),
                state: Some(State::Exhausted),
                ..all.clone()
            },
            vec![],
        ),
        (Filter { before: Some(details.created_at), ..all.clone() }, vec![]),
    ] {
        assert_eq!(which(filter.clone()).await, expected, "{filter:?}");
    }
}

/// An ordering key is blocked by a failed event or by a pause.
/// Each is listed once, by its first event.
pub async fn lists_blocked_keys_by_their_first_event(subject: &dyn StoreSubject) {
    let orders = ["a", "b", "a", "b", "c", "a"].map(Append::order);
    let events = commit(subject, &orders).await;
    let unordered = commit_one(subject, Append::tag("d")).await;
    let worker = Worker::alone(subject).await;
    let key = PartitionKey::derive("system", "shop-events", "order", "b");
    let ordering_key = PauseTarget::Aggregate(key.clone());
    assert_eq!(pause(subject, &ordering_key, true).await, Ok(()));

    worker.mark_exhausted(events[0].lane, events[0].position).await;
    worker.mark_exhausted(unordered.lane, unordered.position).await;
    for event in [&events[1], &events[2]] {
        let read = worker.read(event.lane).await;
        let parked = read.events.iter().filter(|one| one.blocked);
        let parked: Vec<_> = parked.map(|one| one.event.position).collect();
        if !parked.is_empty() {
            assert_eq!(worker.write_one(park(&read, &parked)).await, WriteOutcome::Done);
        }
    }

    let aggregates = async |destination: Option<&str>, after, limit| {
        let only = destination.map(|name| [LogicalDestinationId::parse(name).expect("valid")]);
        let only = only.as_ref().map(<[_; 1]>::as_slice);
        let page = subject.view().blocked_aggregates(only, None, after, limit).await;
        let page = page.expect("store call");
        let listed = page.events.into_iter().map(|one| {
            assert_eq!(one.failure.is_some(), one.delivery.state.needs_operator());
            (one.aggregate, one.delivery.state, one.blocks)
        });
        (listed.collect::<Vec<_>>(), page.next)
    };

    let a = ("order a".to_owned(), State::Exhausted, 2);
    let b = ("order b".to_owned(), State::Ready, 1);
    let both = vec![a.clone(), b.clone()];
    assert_eq!(aggregates(None, 0, 10).await, (both.clone(), None));
    assert_eq!(aggregates(Some("shop-events"), 0, 10).await, (both, None));
    assert_eq!(aggregates(Some("customer-events"), 0, 10).await, (vec![], None));

    let (first, next) = aggregates(None, 0, 1).await;
    assert_eq!((first, next), (vec![a], Some(events[0].position)));
    let (second, _) = aggregates(None, events[0].position, 1).await;
    assert_eq!(second, [b]);
    assert_eq!(pause(subject, &ordering_key, false).await, Ok(()));
    assert_eq!(aggregates(None, events[0].position, 10).await, (vec![], None));
}
