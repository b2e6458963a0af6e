//! Rebalances lose and reorder no event, and a stopping member leaves its group promptly. A
//! consumer that cannot write its inbox stops without committing an offset.
//!
//! The fixture's topic has four partitions, and its handler inserts one row, an *effect*, for each
//! event. `fixture.order("a", 1)` sends the event `a-1`, and `mark_bad` makes its handler fail.
//! A *hold* is the stored form of a failed record. The *inbox*, `inbox_consumption`, has the ids of
//! the applied events, and the consumer purges its old rows in the background.

use crate::fixture::{ConsumerFixture, LIMIT, RunningConsumer, eventually};
use crate::log;
use std::time::Duration;

const AGGREGATES: i64 = 20;

#[derive(PartialEq)]
enum Rebalance {
    Cooperative,
    Eager,
}

/// Members join and leave while events arrive. No event is lost, duplicated or reordered.
async fn members_come_and_go(rebalance: Rebalance) {
    let fixture = ConsumerFixture::new().await;
    let mut configuration = fixture.configuration();
    configuration.eager = rebalance == Rebalance::Eager;
    // Small batches, so that a rebalance finds work pending.
    configuration.window_records = 20;

    let mut members: Vec<RunningConsumer> = vec![fixture.consume(configuration.clone())];
    let mut sequence = 0;
    // Returns the number of events written so far.
    let mut write = |events_per_aggregate| {
        for _ in 0..events_per_aggregate {
            sequence += 1;
            for aggregate in 0..AGGREGATES {
                fixture.order(&format!("a{aggregate}"), sequence);
            }
        }
        i64::from(sequence) * AGGREGATES
    };

    // A new member joins in even rounds, and the oldest one leaves in odd rounds.
    for round in 0..6 {
        let written = write(20);
        if round % 2 == 0 {
            members.push(fixture.consume(configuration.clone()));
        } else {
            members.remove(0).stop().await;
        }
        eventually("some effects", async || (fixture.count().await >= written / 2).then_some(()))
            .await;
    }

    let written = write(1);
    fixture.flush();
    fixture.await_applied(written).await;
    fixture.await_caught_up().await;
    for member in members {
        member.stop().await;
    }

    fixture.assert_order().await;
    assert!(fixture.holds().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cooperative_rebalance_loses_and_reorders_nothing() {
    members_come_and_go(Rebalance::Cooperative).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_eager_rebalance_loses_and_reorders_nothing() {
    members_come_and_go(Rebalance::Eager).await;
}

/// A member that stops gracefully releases its partitions without waiting for its session to time
/// out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_member_releases_its_partitions() {
    let fixture = ConsumerFixture::new().await;
    let first = fixture.consume(fixture.configuration());
    first.await_partitions(4).await;
    let second = fixture.consume(fixture.configuration());
    second.await_partitions(2).await;
    first.await_partitions(2).await;
    first.stop().await;

    // The group has the topic's name.
    let admin = fixture.admin();
    let groups = admin.inner().fetch_group_list(Some(&fixture.topic), LIMIT);
    let members = groups.unwrap().groups()[0].members().len();
    assert_eq!(members, 1, "the stopped member has left the group");

    second.await_partitions(4).await;
    second.stop().await;
}

/// A schema error cannot be skipped: the consumer stops without committing an offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stops_when_the_schema_needs_repair() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.flush();
    sqlx::query("ALTER TABLE countersign.inbox_consumption RENAME TO lost")
        .execute(&fixture.pool)
        .await
        .unwrap();
    let error = fixture.consume(fixture.configuration()).await_failure().await;
    assert!(error.to_string().contains("repaired"), "{error:?}");
    assert!(fixture.committed_and_end_offsets().await.values().all(|(next, _)| *next == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stops_without_committing_when_a_hold_cannot_be_stored() {
    let fixture = ConsumerFixture::new().await;
    fixture.mark_bad("a-1").await;
    fixture.order("a", 1);
    fixture.flush();
    sqlx::query("ALTER TABLE countersign.inbox_hold ADD CONSTRAINT unwritable CHECK (false)")
        .execute(&fixture.pool)
        .await
        .unwrap();

    let ended =
        tokio::time::timeout(LIMIT, fixture.consume(fixture.configuration()).await_failure());
    let error = ended.await.expect("the consumer stops");
    assert!(format!("{error:?}").contains("unwritable"), "{error:?}");
    assert!(fixture.committed_and_end_offsets().await.values().all(|(next, _)| *next == 0));
}

/// Leaving a group is slow, so it must not block one of the runtime's threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_is_closed_by_its_own_thread() {
    log::capture();
    let fixture = ConsumerFixture::new().await;
    // The log is shared with other tests. Seven partitions identify this one's lines.
    let mut configuration = fixture.configuration();
    configuration.topic = format!("{}.seven", fixture.topic);
    fixture.create_topic(&configuration.topic, 7).await;

    let consumer = fixture.consume(configuration);
    consumer.await_partitions(7).await;
    consumer.stop().await;

    let logged = log::captured();
    let mut revoked = logged.lines().filter(|line| {
        line.contains("partitions revoked") && line.contains("[0, 1, 2, 3, 4, 5, 6]")
    });
    // A log line names the thread that wrote it.
    let line = revoked.next().expect("the partitions are revoked");
    assert!(line.contains("kafka-consumer"), "{line}");
}

/// A consumer stops promptly even while its inbox purge is blocked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inbox_purge_does_not_delay_shutdown() {
    let fixture = ConsumerFixture::new().await;
    let mut lock_holder = fixture.pool.begin().await.unwrap();
    let lock = "LOCK TABLE countersign.inbox_consumption IN EXCLUSIVE MODE";
    sqlx::query(lock).execute(&mut *lock_holder).await.unwrap();

    let consumer = fixture.consume(fixture.configuration());
    eventually("the purge is blocked", async || {
        let blocked_purges =
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                        AND wait_event_type = 'Lock' AND query LIKE '%DELETE \
                        FROM countersign.inbox_consumption%'";
        let blocked_purges: i64 =
            sqlx::query_scalar(blocked_purges).fetch_one(&fixture.pool).await.unwrap();
        (blocked_purges > 0).then_some(())
    })
    .await;

    // Wait for the group join, so that it does not count towards the stop.
    consumer.await_partitions(4).await;
    // The blocked statement would take nine seconds to time out.
    let stopped = tokio::time::timeout(Duration::from_secs(7), consumer.stop());
    stopped.await.expect("it stops at once");
    lock_holder.rollback().await.unwrap();
}
