//! Tests the relay's prefetching. A fetch loads a batch of events from a lane, and also lists the
//! positions after that batch in `rest`. The list comes from one snapshot, and is valid until the
//! lane's revision changes, as with an operator action. Positions number the events from 1, in the
//! order of their appends.
//!
//! `batch_writes` gives the two writes that open a batch and record it as delivered. `deliver_once`
//! fetches and delivers one batch per lane, and returns their positions.

use crate::relay::Worker;
use crate::test_db::{Login, TestDatabase, run};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{FetchRequest, FetchedLane, RelayStore as _, WriteOutcome};
use sqlx::Executor as _;

const APPEND_ONE: &str = "SELECT countersign.append('shop.order.placed', 'a', '{}')";
const APPEND_THREE: &str =
    "SELECT countersign.append('shop.order.placed', 'a', '{}') FROM generate_series(1, 3)";

/// Fetches two events from the only non-empty lane, and prefetches the remaining positions.
async fn fetch_first(test_db: &TestDatabase) -> (Worker, FetchedLane) {
    let worker = Worker::new(test_db.store(Login::Relay));
    let request = |lane| FetchRequest { lane, records: 2, ahead: 100, ..FetchRequest::default() };
    let requests: Vec<_> = worker.lanes().await.into_iter().map(request).collect();
    let read = worker
        .store
        .read(&requests, Activity::Active)
        .await
        .expect("a database response")
        .lanes
        .remove(0);
    (worker, read)
}

/// Fetches the next two of the positions that `before` has prefetched.
async fn fetch_next(worker: &Worker, before: &FetchedLane) -> FetchedLane {
    let request = FetchRequest {
        lane: before.lane,
        in_flight: positions(before),
        seen: Some(before.revision),
        records: 2,
        ahead: 100,
        rest: Some((before.revision, before.rest.clone())),
    };
    worker
        .store
        .read(&[request], Activity::Active)
        .await
        .expect("a database response")
        .lanes
        .remove(0)
}

fn positions(read: &FetchedLane) -> Vec<i64> {
    read.events.iter().map(|one| one.event.position).collect()
}

/// Reading on from the last position would send the late writer's second event before its first.
#[test]
fn prefetched_events_exclude_late_commits() {
    run(async |test_db| {
        // Both writers use one lane, and must not wait for each other.
        let unlock = "SELECT countersign.set_aggregate_lock('shop.order.placed', 1, false)";
        test_db.session(Login::Owner).await.execute(unlock).await.expect("turned off");

        let mut late = test_db.session(Login::Business).await;
        let mut others = test_db.session(Login::Business).await;
        // The late writer gets positions 1 and 5, and commits only after the first fetch.
        late.execute("BEGIN").await.expect("begun");
        for _ in 0..2 {
            late.execute(APPEND_ONE).await.expect("appended");
            others.execute(APPEND_THREE).await.expect("appended");
        }

        let (mut worker, first) = fetch_first(test_db).await;
        late.execute("COMMIT").await.expect("committed");
        let second = fetch_next(&worker, &first).await;
        let third = fetch_next(&worker, &second).await;
        assert_eq!(third.rest, []);

        for (read, expected) in [(first, [2, 3]), (second, [4, 6]), (third, [7, 8])] {
            assert_eq!(positions(&read), expected);
            let writes = worker.batch_writes(&read);
            assert_eq!(
                worker.write(&writes).await.expect("a database response"),
                [WriteOutcome::Done; 2]
            );
        }
        assert_eq!(worker.deliver_once().await, [[1, 5]]);
    });
}

/// After a failover, one lane's stale fetch and another's fresh one can name the same position.
#[test]
fn returns_an_event_to_every_lane_that_names_its_position() {
    run(async |test_db| {
        test_db.session(Login::Business).await.execute(APPEND_THREE).await.expect("appended");
        let (worker, read) = fetch_first(test_db).await;
        let requests = [read.lane, read.lane + 1].map(|lane| FetchRequest {
            lane,
            records: 2,
            rest: Some((read.revision, read.rest.clone())),
            ..FetchRequest::default()
        });
        let reads = worker
            .store
            .read(&requests, Activity::Active)
            .await
            .expect("a database response")
            .lanes;
        assert_eq!(reads.iter().map(positions).collect::<Vec<_>>(), [[3], [3]]);
    });
}

/// The queue table holds the dead rows, so scanning it is the expensive part.
#[test]
fn prefetched_events_load_without_scanning_the_queue() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(APPEND_THREE).await.expect("appended");
        let (worker, read) = fetch_first(test_db).await;
        owner.execute("BEGIN; LOCK countersign.outbox_waiting").await.expect("locked");
        assert_eq!(positions(&fetch_next(&worker, &read).await), [3]);
    });
}

/// The second change simulates a restore that keeps the fetched events and reuses a prefetched
/// event's position.
#[test]
fn prefetched_events_are_stale_after_an_action_or_restore() {
    for change in [
        "UPDATE countersign.outbox_lane SET revision = revision + 1",
        "DELETE FROM countersign.outbox_waiting WHERE position = 3; DELETE \
         FROM countersign.outbox_event WHERE position = 3;
         SELECT setval('countersign.outbox_position', 2); \
         SELECT countersign.append('shop.order.placed', 'b', '{}')",
    ] {
        run(async |test_db| {
            let mut owner = test_db.session(Login::Owner).await;
            owner.execute(APPEND_THREE).await.expect("appended");
            let (mut worker, read) = fetch_first(test_db).await;
            owner.execute(change).await.expect("changed");
            let read = fetch_next(&worker, &read).await;
            let [open, _] = worker.batch_writes(&read);
            assert_eq!(
                worker.write(&[open]).await.expect("a database response"),
                [WriteOutcome::Stale]
            );
        });
    }
}
