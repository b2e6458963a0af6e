//! Each process (member) of a subscription saves running totals of applied events and failed
//! attempts per minute. The history sums the members over 60 minutes, with the current one at index
//! 59, and older counts are deleted.

use crate::test_db::{Login, TestDatabase, run};
use application_core::inbox::ports::{CheckpointStore as _, DeliveryCount};
use application_core::operator::ports::SubscriptionAdmin as _;
use application_core::store::StoreError;
use conformance::suite::inbox::consumer;
use sqlx::{Executor as _, PgConnection};
use std::sync::Arc;
use std::time::Duration;

/// Saves the totals of a minute that started `age` minutes ago.
async fn save(
    test_db: &TestDatabase,
    name: &str,
    member: i64,
    age: u64,
    (applied, failed): (u64, u64),
) -> Result<(), StoreError> {
    let store = test_db.store(Login::Consumer);
    let inbox = store.inbox(consumer(name), Arc::new(|tx, _| Box::pin(async { Ok(tx) })), 1, 1);
    let count =
        DeliveryCount { minute: 100 - age, age: Duration::from_secs(age * 60), applied, failed };
    inbox.save_delivery_counts(member, &[count]).await
}

async fn names(owner: &mut PgConnection) -> Vec<String> {
    let read = "SELECT consumer_id FROM countersign.inbox_delivery_count ORDER BY 1";
    sqlx::query_scalar(read).fetch_all(owner).await.expect("counts")
}

#[test]
fn sums_members_and_ignores_repeated_and_late_writes() {
    run(async |test_db| {
        for (name, member, age, totals) in [
            ("a", 1, 0, (5, 1)),
            ("a", 1, 0, (7, 1)),
            ("a", 1, 0, (7, 1)),
            ("a", 1, 0, (6, 0)),
            ("a", 2, 0, (10, 2)),
            ("a", 2, 30, (0, 4)),
            ("b", 1, 0, (1, 0)),
        ] {
            save(test_db, name, member, age, totals).await.unwrap();
        }

        let history = test_db.store(Login::Operator).delivery_history().await.unwrap();
        let mut expected = [(0, 0); 60];
        (expected[29], expected[59]) = ((0, 4), (17, 3));
        assert_eq!(history["a"], expected);
        assert_eq!(history["b"][59], (1, 0));
    });
}

#[test]
fn members_maintenance_and_retirement_delete_counts() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        for (name, age) in [("a", 55), ("b", 0), ("c", 61)] {
            save(test_db, name, 1, age, (1, 0)).await.unwrap();
        }
        assert_eq!(names(&mut owner).await, ["a", "b"]);

        let later = "UPDATE countersign.inbox_delivery_count SET started_at = started_at - interval '6 minutes';
                     SELECT countersign.maintain(false)";
        owner.execute(later).await.unwrap();
        assert_eq!(names(&mut owner).await, ["b"]);

        owner.execute("SELECT countersign.retire_subscription('b', NULL)").await.unwrap();
        assert!(names(&mut owner).await.is_empty());
    });
}
