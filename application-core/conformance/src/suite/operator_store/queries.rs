//! Store cases for the operator queries that count and list unresolved events.
//!
//! The `subject` is the store under test, and a [`Worker`] plays the relay. An event is unresolved
//! while it is pending, has failed (EXHAUSTED or HOLD), or is parked: set aside behind a failed or
//! paused event of its aggregate. `Append::order("a")` is an event of the aggregate `order a` for
//! the destination `shop-events`. `Append::tag` is an unordered event for `customer-events`.

use super::{pause, resume};
use crate::suite::helpers::{
    Stored, Worker, commit, commit_one, dispose, event_details, exhaust, park, refused,
};
use crate::suite::{Append, StoreSubject};
use application_core::operator::ports::{EventSummary, Filter, OutboxStatus, PauseTarget};
use application_core::relay::ports::WriteOutcome;
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{AggregateId, ContractId, LogicalDestinationId, TenantId, TenantScope};

/// A limit that no case reaches.
const NO_LIMIT: u32 = 10;
/// The cursor of a list's first page. Every event's position is after it.
const START: i64 = 0;

/// The backlog counts all unresolved events, up to the given limit.
pub async fn backlog_counts_unresolved_events(subject: &dyn StoreSubject) {
    let empty = outbox_status(subject, NO_LIMIT).await;
    assert_eq!(empty.backlog.unresolved, 0);
    assert_eq!(empty.backlog.oldest, None);
    assert_eq!(empty.failed_events(), 0);

    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let [delivered, failed, parked, _pending] = &events[..] else { panic!("four events") };
    let appended_at = event_details(subject, &delivered.id).await.created_at;
    let appended = outbox_status(subject, NO_LIMIT).await;
    assert_eq!(appended.backlog.unresolved, 4);
    assert_eq!(appended.backlog.oldest, Some(appended_at));
    assert_eq!(appended.failed_events(), 0);

    let limit = 2;
    assert_eq!(outbox_status(subject, limit).await.backlog.unresolved, u64::from(limit));

    let worker = Worker::alone(subject).await;
    let batch_number = 1;
    let read = worker.read(delivered.lane).await;
    worker.deliver(batch_number, &read, &[delivered.position]).await;
    let read = worker.read(delivered.lane).await;
    worker.write_one(exhaust(&read, failed.position)).await;
    worker.write_one(park(&read, &[parked.position])).await;

    let status = outbox_status(subject, NO_LIMIT).await;
    assert_eq!(status.backlog.unresolved, 3, "one is pending, one is parked and one has failed");
    assert_eq!(status.failed_events(), 1);
    assert_eq!(status.held, 0);
    assert_eq!(status.aggregates, 1);
}

async fn outbox_status(subject: &dyn StoreSubject, limit: u32) -> OutboxStatus {
    subject.view().outbox(limit.into()).await.expect("store call")
}

/// Failed events can be filtered and paged. Each shows how many events it blocks.
pub async fn filters_and_pages_failed_events(subject: &dyn StoreSubject) {
    let failed = FailedEvents::create(subject).await;

    let FailedEvents { blocking, held, of_tenant, tag } = &failed;
    assert_finds(subject, Filter::default(), &[blocking, held, of_tenant, tag]).await;
    check_summary(subject, blocking).await;
    check_groups(subject).await;
    check_filters(subject, &failed).await;
}

/// Four events that the broker has rejected, in the order of their positions.
struct FailedEvents {
    /// Of the aggregate `order a`, whose next event is parked behind it.
    blocking: Stored,
    /// Of `order b`. An operator has put it on HOLD; the others are EXHAUSTED.
    held: Stored,
    /// Of `order c`, and the only one with a tenant.
    of_tenant: Stored,
    /// The only one of another contract and destination.
    tag: Stored,
}

impl FailedEvents {
    const TENANT: &str = "acme";

    async fn create(subject: &dyn StoreSubject) -> Self {
        let mut with_tenant = Append::order("c");
        with_tenant.tenant_id = Some(Self::TENANT.to_owned());
        let appends = [
            Append::order("a"),
            Append::order("b"),
            with_tenant,
            Append::tag("d"),
            Append::order("a"),
        ];
        let events = commit(subject, &appends).await;
        let [blocking, held, of_tenant, tag, parked] = events.try_into().expect("five events");

        let worker = Worker::alone(subject).await;
        for event in [&blocking, &held, &of_tenant, &tag] {
            worker.mark_exhausted(event.lane, event.position).await;
        }
        let read = worker.read(parked.lane).await;
        worker.write_one(park(&read, &[parked.position])).await;
        dispose(subject, &held, Disposition::Hold).await.expect("the event has failed");

        Self { blocking, held, of_tenant, tag }
    }
}

async fn check_summary(subject: &dyn StoreSubject, blocking: &Stored) {
    let summary = find_in_pages(subject, &Filter::default()).await.remove(0);
    let details = event_details(subject, &blocking.id).await;

    assert_eq!(summary.blocks, 1);
    assert_eq!(summary.failure, Some(refused()));
    assert_eq!(summary.delivery, details.delivery);
    assert_eq!(summary.key, details.key);
    assert_eq!(summary.destination, details.destination);
    assert_eq!(summary.tenant, details.tenant);
    assert_eq!(summary.aggregate, details.aggregate);
}

async fn check_groups(subject: &dyn StoreSubject) {
    let (every_destination, every_tenant) = (None, None);
    let groups = subject.view().groups(every_destination, every_tenant).await.expect("store call");

    let [orders, tags] = &groups.groups[..] else { panic!("one cause at each contract") };
    assert_eq!(orders.count, 3);
    assert_eq!(orders.blocks, 1);
    assert_eq!(tags.count, 1);
    assert_eq!(tags.blocks, 0);
}

async fn check_filters(subject: &dyn StoreSubject, failed: &FailedEvents) {
    let FailedEvents { blocking, held, of_tenant, tag } = failed;
    let all = Filter::default;

    assert_finds(subject, Filter { state: Some(State::Hold), ..all() }, &[held]).await;

    let rejected_orders = Filter {
        class: Some(FailureClass::RecordRefused),
        destinations: Some(vec![destination("shop-events")]),
        ..all()
    };
    assert_finds(subject, rejected_orders, &[blocking, held, of_tenant]).await;
    assert_finds(subject, Filter { class: Some(FailureClass::TooOld), ..all() }, &[]).await;

    let contract = ContractId::parse("shop.customer.tagged").ok();
    assert_finds(subject, Filter { contract, ..all() }, &[tag]).await;

    let tenant = TenantScope::of(&TenantId::parse(FailedEvents::TENANT).expect("valid"));
    assert_finds(subject, Filter { tenants: Some(vec![tenant]), ..all() }, &[of_tenant]).await;
    assert_finds(subject, Filter { tenants: Some(Vec::new()), ..all() }, &[]).await;

    let order_b = Filter { aggregate: AggregateId::parse("b").ok(), ..all() };
    assert_finds(subject, order_b.clone(), &[held]).await;
    assert_finds(subject, Filter { state: Some(State::Exhausted), ..order_b }, &[]).await;

    let first_append = event_details(subject, &blocking.id).await.created_at;
    assert_finds(subject, Filter { before: Some(first_append), ..all() }, &[]).await;
}

async fn assert_finds(subject: &dyn StoreSubject, filter: Filter, expected: &[&Stored]) {
    let found = find_in_pages(subject, &filter).await;
    let found = Vec::from_iter(found.iter().map(|event| &event.event_id));
    assert_eq!(found, Vec::from_iter(expected.iter().map(|event| &event.id)), "{filter:?}");
}

/// Lists the matching failed events, in pages that are too small for all of them.
async fn find_in_pages(subject: &dyn StoreSubject, filter: &Filter) -> Vec<EventSummary> {
    const PAGE_SIZE: u32 = 2;

    let mut found = Vec::new();
    let mut cursor = Some(START);
    while let Some(after) = cursor {
        let page = subject.view().events(filter, after, PAGE_SIZE).await.expect("store call");
        assert!(page.events.len() <= PAGE_SIZE as usize);
        assert!(page.next.is_none_or(|next| next > after));
        found.extend(page.events);
        cursor = page.next;
    }
    found
}

/// An ordering key is blocked by a failed event or by a pause.
/// Each is listed once, by its first event.
pub async fn lists_blocked_keys_by_their_first_event(subject: &dyn StoreSubject) {
    let events = commit(subject, &["a", "b", "a", "b", "c", "a"].map(Append::order)).await;
    let [first_of_a, first_of_b, second_of_a, ..] = &events[..] else { panic!("six events") };
    let unordered = commit_one(subject, Append::tag("d")).await;
    let worker = Worker::alone(subject).await;

    // `order b` is paused, and `order a` has a failed event. A failed unordered event blocks
    // nothing.
    let order_b =
        PauseTarget::Aggregate(PartitionKey::derive("system", "shop-events", "order", "b"));
    assert_eq!(pause(subject, &order_b).await, Ok(()));
    worker.mark_exhausted(first_of_a.lane, first_of_a.position).await;
    worker.mark_exhausted(unordered.lane, unordered.position).await;
    park_blocked_events(&worker, first_of_b.lane).await;
    park_blocked_events(&worker, second_of_a.lane).await;

    let a = Blocked { aggregate: "order a".to_owned(), state: State::Exhausted, later_events: 2 };
    let b = Blocked { aggregate: "order b".to_owned(), state: State::Ready, later_events: 1 };
    let both = BlockedPage { listed: vec![a.clone(), b.clone()], next: None };
    let empty = BlockedPage { listed: Vec::new(), next: None };
    let all = BlockedQuery { destination: None, after: START, limit: NO_LIMIT };
    assert_eq!(all.run(subject).await, both);
    assert_eq!(BlockedQuery { destination: Some("shop-events"), ..all }.run(subject).await, both);
    assert_eq!(
        BlockedQuery { destination: Some("customer-events"), ..all }.run(subject).await,
        empty
    );

    let first_page = BlockedQuery { limit: 1, ..all }.run(subject).await;
    assert_eq!(first_page, BlockedPage { listed: vec![a], next: Some(first_of_a.position) });
    let after_a = BlockedQuery { after: first_of_a.position, ..all };
    assert_eq!(BlockedQuery { limit: 1, ..after_a }.run(subject).await.listed, [b]);

    assert_eq!(resume(subject, &order_b).await, Ok(()));
    assert_eq!(after_a.run(subject).await, empty);
}

async fn park_blocked_events(worker: &Worker<'_>, lane: i32) {
    let read = worker.read(lane).await;
    let blocked = read.events.iter().filter(|pending| pending.blocked);
    let positions = Vec::from_iter(blocked.map(|pending| pending.event.position));
    if !positions.is_empty() {
        assert_eq!(worker.write_one(park(&read, &positions)).await, WriteOutcome::Done);
    }
}

#[derive(Clone, Copy)]
struct BlockedQuery {
    destination: Option<&'static str>,
    after: i64,
    limit: u32,
}

#[derive(Debug, PartialEq)]
struct BlockedPage {
    listed: Vec<Blocked>,
    next: Option<i64>,
}

/// A blocked aggregate, with the state of its first event.
#[derive(Debug, Clone, PartialEq)]
struct Blocked {
    aggregate: String,
    state: State,
    later_events: u64,
}

impl BlockedQuery {
    async fn run(self, subject: &dyn StoreSubject) -> BlockedPage {
        let destinations = self.destination.map(|name| vec![destination(name)]);
        let every_tenant = None;
        let view = subject.view();
        let page =
            view.blocked_aggregates(destinations.as_deref(), every_tenant, self.after, self.limit);
        let page = page.await.expect("store call");

        let listed = page.events.into_iter().map(|first| {
            let state = first.delivery.state;
            assert_eq!(first.failure.is_some(), state.needs_operator());
            Blocked { aggregate: first.aggregate, state, later_events: first.blocks }
        });
        BlockedPage { listed: listed.collect(), next: page.next }
    }
}

fn destination(name: &str) -> LogicalDestinationId {
    LogicalDestinationId::parse(name).expect("valid")
}
