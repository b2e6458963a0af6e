//! The backlog counts behind the outbox metrics. Counting stops at 10,000 events per lane, but the
//! oldest age is exact. The fixture has two destinations, for customers and for the shop, listed in
//! that order.

use crate::relay::{Worker, append};
use crate::test_db::{Login, run};
use application_core::jobs::ports::FailedCount;
use application_core::relay::ports::LaneWrite;
use domain_core::delivery::State;
use domain_core::failure::{Certainty, Failure, FailureClass};
use sqlx::Executor as _;
use std::time::Duration;

/// Appends more events to one lane than the count's limit.
const OVERFILL_ONE_LANE: &str = "DO $$ BEGIN FOR n IN 1..10010 LOOP \
    PERFORM countersign.append('shop.order.placed', 'order-1', '{\"n\":1}'); END LOOP; END $$";
/// Makes an event outside that lane the oldest, with an age of an hour.
const BACKDATE_IN_OTHER_LANE: &str = "UPDATE countersign.outbox_event SET created_at = created_at - interval '1 hour' WHERE position = \
    (SELECT max(position) FROM countersign.outbox_waiting WHERE lane <> (SELECT lane FROM countersign.outbox_event \
      WHERE position = (SELECT max(position) FROM countersign.outbox_event)))";

#[test]
fn depth_is_counted_to_its_bound_and_the_oldest_age_is_exact() {
    run(async |test_db| {
        let worker = Worker::new(test_db.store(Login::Relay));
        let empty = worker.store.depth().await.expect("a database response");
        assert_eq!((empty.appends, empty.parked), (None, 0));

        let has_no_backlog = |waiting: &outbound_persistence_postgres::Waiting| {
            (waiting.events, waiting.uncounted, waiting.age) == (0, 0, Duration::ZERO)
        };
        assert!(empty.destinations.iter().all(has_no_backlog), "{empty:?}");
        assert_eq!(empty.destinations.len(), 2, "destinations without pending events are listed");

        // This gives `order-1` two events, and `order-2`, which is in another lane, one.
        append(test_db, 1).await;
        append(test_db, 2).await;
        let mut business = test_db.session(Login::Business).await;
        business.execute(OVERFILL_ONE_LANE).await.expect("appended");
        test_db.session(Login::Owner).await.execute(BACKDATE_IN_OTHER_LANE).await.expect("aged");
        let depth = worker.store.depth().await.expect("a database response");
        assert_eq!(depth.appends, Some(3 + 10_010));

        let [customers, shop] = &depth.destinations[..] else {
            panic!("{depth:?}");
        };
        assert!(has_no_backlog(customers), "{customers:?}");
        // The full lane counts as 10,000 and the other as 1. One lane was not counted to its end.
        assert_eq!((shop.events, shop.uncounted), (10_001, 1));

        let hour = Duration::from_secs(3_600);
        assert!(shop.age >= hour && shop.age < 2 * hour, "{shop:?}");
    });
}

#[test]
fn counts_failed_events_by_cause_and_parked_events_separately() {
    run(async |test_db| {
        let worker = Worker::new(test_db.store(Login::Relay));
        let mut business = test_db.session(Login::Business).await;
        for _ in 0..5 {
            let append = "SELECT countersign.append('shop.order.placed', 'order-1', '{}')";
            business.execute(append).await.expect("appended");
        }

        let read = worker.read(&worker.lanes().await).await.expect("a database response");
        let [read] = &read[..] else { panic!("{read:?}") };
        let position = |index: usize| read.events[index].event.position;
        let fail = |index, class| LaneWrite::Trouble {
            lane: read.lane,
            revision: read.revision,
            position: position(index),
            state: State::Exhausted,
            failure: Failure::new(Certainty::NotAccepted, class, "rejected"),
        };

        let park = LaneWrite::Park {
            lane: read.lane,
            revision: read.revision,
            positions: vec![position(3), position(4)],
        };

        // Of the five events, three fail and two are parked behind them, so none stays pending.
        let writes = [
            fail(0, FailureClass::RecordTooLarge),
            fail(1, FailureClass::RecordRefused),
            fail(2, FailureClass::RecordTooLarge),
            park,
        ];
        worker.write(&writes).await.expect("written");
        let mut depth = worker.store.depth().await.expect("a database response");
        depth.failures.sort();

        let count = |class: &str, events| FailedCount {
            destination: "shop-events".to_owned(),
            state: "EXHAUSTED".to_owned(),
            class: class.to_owned(),
            events,
        };
        assert_eq!(depth.failures, [count("RECORD_REFUSED", 1), count("RECORD_TOO_LARGE", 2)]);
        assert_eq!((depth.parked, depth.requeued), (2, 0));
        assert_eq!(depth.destinations[1].events, 0);

        let requeue =
            "UPDATE countersign.outbox_delivery SET state = 'READY', delivery_generation = 2";
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(requeue).await.expect("requeued");
        let depth = worker.store.depth().await.expect("a database response");
        assert_eq!((depth.failures, depth.requeued), (vec![], 3));
    });
}
