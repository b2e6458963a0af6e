//! Each process (member) of a subscription saves running totals of applied events and failed
//! attempts per minute. The history sums the members over 60 minutes, with the current one at index
//! 59, and older counts are deleted.

use crate::test_db::{Login, TestDatabase, run};
use application_core::inbox::ports::{CheckpointStore as _, DeliveryCount};
use application_core::operator::ports::{DeliveryCounts, SubscriptionAdmin as _};
use application_core::store::StoreError;
use conformance::suite::inbox::consumer;
use sqlx::{Executor as _, PgConnection};
use std::sync::Arc;
use std::time::Duration;

/// One member's running totals for a minute that started `age` minutes ago.
#[derive(Clone, Copy)]
struct Report {
    subscription: &'static str,
    member: i64,
    age: u64,
    applied: u64,
    failed: u64,
}

impl Report {
    /// The first member's report of one applied event in the current minute.
    fn of(subscription: &'static str) -> Self {
        Self { subscription, member: 1, age: 0, applied: 1, failed: 0 }
    }
}

async fn save(test_db: &TestDatabase, report: Report) -> Result<(), StoreError> {
    let Report { subscription, member, age, applied, failed } = report;
    let store = test_db.store(Login::Consumer);
    let inbox =
        store.inbox(consumer(subscription), Arc::new(|tx, _| Box::pin(async { Ok(tx) })), 1, 1);
    // `minute` identifies the minute. The current one has the arbitrary number 100.
    let count =
        DeliveryCount { minute: 100 - age, age: Duration::from_secs(age * 60), applied, failed };
    inbox.save_delivery_counts(member, &[count]).await
}

/// The subscription of each stored count.
async fn names(owner: &mut PgConnection) -> Vec<String> {
    let read = "SELECT consumer_id FROM countersign.inbox_delivery_count ORDER BY 1";
    sqlx::query_scalar(read).fetch_all(owner).await.expect("counts")
}

#[test]
fn sums_members_and_ignores_repeated_and_late_writes() {
    run(async |test_db| {
        let first = Report { applied: 5, failed: 1, ..Report::of("a") };
        let newer = Report { applied: 7, failed: 1, ..first };
        let late = Report { applied: 6, failed: 0, ..first };
        let other_member = Report { member: 2, applied: 10, failed: 2, ..first };
        let earlier_minute = Report { age: 30, applied: 0, failed: 4, ..other_member };
        for report in [first, newer, newer, late, other_member, earlier_minute, Report::of("b")] {
            save(test_db, report).await.unwrap();
        }

        let history = test_db.store(Login::Operator).delivery_history().await.unwrap();
        let mut expected = [DeliveryCounts::default(); 60];
        expected[29] = DeliveryCounts { applied: 0, failed: 4 };
        expected[59] = DeliveryCounts { applied: 17, failed: 3 };
        assert_eq!(history["a"], expected);
        assert_eq!(history["b"][59], DeliveryCounts { applied: 1, failed: 0 });
    });
}

#[test]
fn members_maintenance_and_retirement_delete_counts() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        // The count of `c` is over an hour old, so it is not kept.
        for (name, age) in [("a", 55), ("b", 0), ("c", 61)] {
            save(test_db, Report { age, ..Report::of(name) }).await.unwrap();
        }
        assert_eq!(names(&mut owner).await, ["a", "b"]);

        // Six minutes later, the count of `a` is too old, and maintenance deletes it.
        let later = "UPDATE countersign.inbox_delivery_count SET started_at = started_at - interval '6 minutes';
                     SELECT countersign.maintain(false)";
        owner.execute(later).await.unwrap();
        assert_eq!(names(&mut owner).await, ["b"]);

        owner.execute("SELECT countersign.retire_subscription('b', NULL)").await.unwrap();
        assert!(names(&mut owner).await.is_empty());
    });
}
