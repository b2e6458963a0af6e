//! Cases for the [`EventLog`] port, through which consumers read events without a broker.
//!
//! The store under test (`subject`) keeps one log for each destination. A `Worker` plays the relay:
//! it *opens* a batch of one lane, and then *settles* it, which adds the events to the log. The
//! number passed to `open`, `settle_into_log` and `publish` is the batch's id. `subject.pass`
//! simulates elapsed time.

use super::helpers::{LEASE, Stored, Worker, commit, commit_one, event_details, open, settle};
use super::{Append, StoreSubject};
use application_core::inbox::ports::{EventLog, LOG_LEASE, LeaseOutcome, LogPage, ReadLimit};
use application_core::operator::ports::Retention;
use application_core::relay::LogProducer;
use application_core::relay::ports::{LaneWrite, WriteOutcome};
use domain_core::identity::ClaimToken;
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

const DESTINATION: &str = "shop-events";
const UNLIMITED: ReadLimit = ReadLimit { records: 1_000, bytes: usize::MAX };
const DAY: Duration = Duration::from_secs(86_400);

/// Two processes that compete for a consumer group's lease.
const FIRST_READER: ClaimToken = ClaimToken::from_random([1; 16]);
const SECOND_READER: ClaimToken = ClaimToken::from_random([2; 16]);

/// An opened batch is not visible. A settled one has the stored envelope, key and headers.
pub async fn a_log_gains_a_batch_only_when_it_settles(subject: &dyn StoreSubject) {
    let worker = Worker::alone(subject).await;
    let event = commit_one(subject, Append::order("order-1")).await;
    let fetched = worker.read(event.lane).await;
    worker.write_one(open(1, &fetched, &[event.position])).await;
    assert_eq!(read(subject, 0, UNLIMITED).await, LogPage { records: Vec::new(), next: 0 });

    worker.write_one(settle_into_log(1, &event)).await;
    let page = read(subject, 0, UNLIMITED).await;
    let ([record], stored) = (&page.records[..], &fetched.events[0].event) else {
        panic!("expected one record: {page:?}");
    };

    // A log appears as a topic with one partition, named `@` and the destination.
    assert_eq!((&*record.topic, record.partition, record.offset), ("@shop-events", 0, 0));
    assert_eq!(record.value[..], stored.envelope[..]);
    assert_eq!(record.key.as_deref(), Some(stored.key.as_bytes()));
    assert_eq!(record.headers.id.as_deref(), Some(event.id.as_str()));
    assert_eq!(record.headers.contract_id.as_deref(), Some("shop.order.placed"));
    assert_eq!(record.headers.payload_version.as_deref(), Some("1"));
    assert_eq!(event_details(subject, &event.id).await.offset, Some(0));
}

/// The relay repeats a write whose outcome it did not learn.
pub async fn a_repeated_settlement_is_logged_once(subject: &dyn StoreSubject) {
    let worker = Worker::alone(subject).await;
    let event = commit_one(subject, Append::order("order-1")).await;
    publish(&worker, 1, &event).await;

    assert_eq!(worker.write_one(settle_into_log(1, &event)).await, WriteOutcome::Done);
    assert_eq!(end_offset(subject).await, 1);
}

/// The relay sends both entries in one write, and repeats it if it did not learn the outcome.
pub async fn one_write_opens_and_publishes_a_batch_unless_its_fetch_is_stale(
    subject: &dyn StoreSubject,
) {
    let worker = Worker::alone(subject).await;
    let event = commit_one(subject, Append::order("order-1")).await;
    let cycle =
        |batch, fetched| [open(batch, fetched, &[event.position]), settle_into_log(batch, &event)];

    // A lane gets a new revision with each owner.
    let outdated = worker.read(event.lane).await;
    worker.leave(&[]).await;
    let other = Worker::new(subject, 2);
    other.lease(&[]).await;
    other.leave(&[]).await;
    worker.lease(&[]).await;
    assert_eq!(worker.write(&cycle(1, &outdated)).await[0], WriteOutcome::Stale);
    assert_eq!(end_offset(subject).await, 0);

    let fetched = worker.read(event.lane).await;
    for _ in 0..2 {
        assert_eq!(worker.write(&cycle(2, &fetched)).await, [WriteOutcome::Done; 2]);
        assert_eq!(entries(subject, 0).await, [(0, event.id.to_string())]);
    }
    assert!(worker.read(event.lane).await.events.is_empty());
}

/// Neither a batch whose opening a failover has undone nor one whose lease has expired is
/// published, and their event stays pending.
pub async fn a_late_or_unopened_batch_is_not_logged(subject: &dyn StoreSubject) {
    let worker = Worker::alone(subject).await;
    let event = commit_one(subject, Append::order("order-1")).await;
    // Batch 1 was never opened.
    worker.write_one(settle_into_log(1, &event)).await;

    // Batch 2 is settled after the lease has expired, so the store rejects it as `Fenced`.
    worker.write_one(open(2, &worker.read(event.lane).await, &[event.position])).await;
    subject.pass(2 * LEASE).await;
    assert_eq!(worker.write_one(settle_into_log(2, &event)).await, WriteOutcome::Fenced);
    assert_eq!(end_offset(subject).await, 0);

    worker.lease(&[]).await;
    publish(&worker, 3, &event).await;
    assert_eq!(entries(subject, 0).await, [(0, event.id.to_string())]);
}

/// Offsets follow the order of settlement, and another destination's log stays empty.
pub async fn lanes_share_their_destinations_log_in_settlement_order(subject: &dyn StoreSubject) {
    let worker = Worker::alone(subject).await;
    // Enough orders to reach two lanes.
    let appends = Vec::from_iter((0..20).map(|number| Append::order(&format!("order-{number}"))));
    let events = commit(subject, &appends).await;
    let first = &events[0];
    let other = events.iter().find(|event| event.lane != first.lane).expect("a second lane");

    publish(&worker, 1, other).await;
    publish(&worker, 2, first).await;
    assert_eq!(entries(subject, 0).await, [(0, other.id.to_string()), (1, first.id.to_string())]);

    let names = ["unknown".to_owned(), DESTINATION.to_owned()];
    assert_eq!(log(subject).ends(&names).await.expect("store call"), [0, 2]);
}

/// A page ends at either limit, but has at least one event.
pub async fn a_read_obeys_its_limits_and_always_advances(subject: &dyn StoreSubject) {
    publish_orders(subject, 0..4).await;
    let size = read(subject, 0, UNLIMITED).await.records[0].value.len();

    struct Case {
        first: i64,
        limit: ReadLimit,
        count: usize,
        next: i64,
    }

    for Case { first, limit, count, next } in [
        Case { first: 0, limit: ReadLimit { records: 3, ..UNLIMITED }, count: 3, next: 3 },
        // One event is returned even if it exceeds the byte limit.
        Case { first: 1, limit: ReadLimit { bytes: 1, ..UNLIMITED }, count: 1, next: 2 },
        // The event that crosses the byte limit is included.
        Case { first: 0, limit: ReadLimit { bytes: size + 1, ..UNLIMITED }, count: 2, next: 2 },
        // At the end of the log, and beyond it.
        Case { first: 4, limit: UNLIMITED, count: 0, next: 4 },
        Case { first: 9, limit: UNLIMITED, count: 0, next: 9 },
    ] {
        let page = read(subject, first, limit).await;
        assert_eq!((page.records.len(), page.next), (count, next), "from {first}, {limit:?}");
    }
}

/// A reader skips events that retention has deleted, also at the log's end.
pub async fn deleted_events_leave_gaps_and_no_offset_recurs(subject: &dyn StoreSubject) {
    publish_orders(subject, 0..3).await;
    subject.pass(400 * DAY).await;
    let retention = Retention { older_than: DAY, limit: 100 };
    assert_eq!(super::remove_old(subject.operator(), &retention).await.expect("store call"), 3);

    assert_eq!(end_offset(subject).await, 3);
    assert_eq!(read(subject, 0, UNLIMITED).await, LogPage { records: Vec::new(), next: 3 });

    let later = publish_orders(subject, 3..4).await;
    assert_eq!(entries(subject, 0).await, [(3, later[0].id.to_string())]);
}

/// A time before the log selects its first event, and one after it selects its end.
pub async fn finds_the_first_offset_at_a_time(subject: &dyn StoreSubject) {
    for number in 0..3 {
        publish_orders(subject, number..number + 1).await;
        subject.pass(DAY).await;
    }

    // A second before a record selects it, and a second after it selects the next offset.
    let records = read(subject, 0, UNLIMITED).await.records;
    for record in records {
        let millis = record.timestamp.expect("a time");
        for (shift_millis, expected) in [(-1_000, record.offset), (1_000, record.offset + 1)] {
            let time = DatabaseInstant::from_epoch_micros((millis + shift_millis) * 1_000);
            let found = log(subject).offset_at(DESTINATION, time).await.expect("store call");
            assert_eq!(found, expected);
            let until = log(subject).offset_until(DESTINATION, time).await.expect("store call");
            assert_eq!(until, expected);
        }
    }
}

/// A renewal extends the lease, and another token gets it only once it has expired.
pub async fn one_token_holds_a_groups_lease(subject: &dyn StoreSubject) {
    assert!(gets_lease(subject, "billing", FIRST_READER).await);
    assert!(!gets_lease(subject, "billing", SECOND_READER).await);
    assert!(gets_lease(subject, "shipping", SECOND_READER).await);

    // The renewed lease outlasts the original one.
    subject.pass(LOG_LEASE * 3 / 4).await;
    assert!(gets_lease(subject, "billing", FIRST_READER).await);
    subject.pass(LOG_LEASE / 3).await;
    assert!(!gets_lease(subject, "billing", SECOND_READER).await);

    subject.pass(LOG_LEASE).await;
    assert!(gets_lease(subject, "billing", SECOND_READER).await);
    assert!(!gets_lease(subject, "billing", FIRST_READER).await);
}

/// A process that has lost its lease cannot end its successor's.
pub async fn only_its_holder_releases_a_lease(subject: &dyn StoreSubject) {
    assert!(gets_lease(subject, "billing", FIRST_READER).await);
    log(subject).release("billing", SECOND_READER).await.expect("store call");
    assert!(!gets_lease(subject, "billing", SECOND_READER).await);

    log(subject).release("billing", FIRST_READER).await.expect("store call");
    assert!(gets_lease(subject, "billing", SECOND_READER).await);
}

fn log(subject: &dyn StoreSubject) -> &dyn EventLog {
    subject.event_log().expect("the store keeps logs")
}

async fn gets_lease(subject: &dyn StoreSubject, group: &str, reader: ClaimToken) -> bool {
    log(subject).lease(group, reader).await.expect("store call") == LeaseOutcome::Granted
}

async fn end_offset(subject: &dyn StoreSubject) -> i64 {
    log(subject).ends(&[DESTINATION.to_owned()]).await.expect("store call")[0]
}

async fn read(subject: &dyn StoreSubject, first: i64, limit: ReadLimit) -> LogPage {
    log(subject).read(DESTINATION, first, limit).await.expect("store call")
}

/// The offsets and event ids from `first` on.
async fn entries(subject: &dyn StoreSubject, first: i64) -> Vec<(i64, String)> {
    let records = read(subject, first, UNLIMITED).await.records.into_iter();
    records.map(|record| (record.offset, record.headers.id.unwrap_or_default())).collect()
}

/// A settlement as [`LogProducer`] causes it. Its offsets are -1, because the store assigns them.
fn settle_into_log(batch: u8, event: &Stored) -> LaneWrite {
    let mut write = settle(batch, event.lane, &[event.position]);
    if let LaneWrite::Settle { producer, offsets, .. } = &mut write {
        *producer = LogProducer::NAME.into();
        offsets.fill(-1);
    }
    write
}

/// Opens and settles a batch with one event, which adds that event to the log.
async fn publish(worker: &Worker<'_>, batch: u8, event: &Stored) {
    let opening = open(batch, &worker.read(event.lane).await, &[event.position]);
    for write in [opening, settle_into_log(batch, event)] {
        assert_eq!(worker.write_one(write).await, WriteOutcome::Done);
    }
}

/// Appends and publishes one event for each number, which is also the id of its batch.
async fn publish_orders(subject: &dyn StoreSubject, numbers: std::ops::Range<u8>) -> Vec<Stored> {
    let worker = Worker::alone(subject).await;
    let mut events = Vec::new();
    for number in numbers {
        let event = commit_one(subject, Append::order(&format!("order-{number}"))).await;
        publish(&worker, number, &event).await;
        events.push(event);
    }
    events
}
