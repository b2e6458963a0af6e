//! A subscription's *members*, the processes that consume its partitions, store why they are
//! stalled as text. Whichever release wrote that text, it must be read as the same kind of stall.

use crate::test_db::{Login, TestDatabase, run};
use application_core::inbox::ports::{OPEN_TRANSACTION, PAUSED, StallKind, THROTTLED};
use application_core::operator::ports::SubscriptionAdmin as _;
use application_core::status::ports::StatusStore as _;
use sqlx::Executor as _;

/// The phrases of a pause, an open transaction and a `Retry-After`, as 0.1.9 writes them.
const RELEASED_PHRASES: [&str; 3] = [
    "paused by an operator",
    "another producer has an open Kafka transaction",
    "the receiver asked for a pause",
];

/// Stores the reports of two members of the subscription `a`. `None` means not stalled.
async fn report(test_db: &TestDatabase, reasons: [Option<&str>; 2]) {
    let mut owner = test_db.session(Login::Owner).await;
    let subscribe = "INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id) VALUES ('a', 't', 'g')
                         ON CONFLICT DO NOTHING;
                     DELETE FROM countersign.inbox_partition";
    owner.execute(subscribe).await.expect("subscribed");

    let report = "INSERT INTO countersign.inbox_partition (consumer_id, topic, partition, group_id, truncated, reason)
                  SELECT 'a', 't', number, 'g', false, reason FROM unnest($1::text[]) WITH ORDINALITY AS r (reason, number)";
    owner.execute(sqlx::query(report).bind(reasons)).await.expect("reported");
}

#[test]
fn the_current_phrases_are_the_released_ones() {
    assert_eq!([PAUSED, OPEN_TRANSACTION, THROTTLED], RELEASED_PHRASES);
}

#[test]
fn a_pause_is_confirmed_once_every_member_has_reported_it() {
    run(async |test_db| {
        let [paused, ..] = RELEASED_PHRASES;
        report(test_db, [None, None]).await;
        let pause = "SELECT countersign.set_subscription_pause('a', true)";
        test_db.session(Login::Operator).await.execute(pause).await.expect("paused");

        let operator = test_db.store(Login::Operator);
        for (second_member, state, finding_start) in [
            (None, "PAUSE_PENDING", "the pause is pending"),
            (Some(paused), "PAUSED", "an operator has paused"),
        ] {
            report(test_db, [Some(paused), second_member]).await;

            let status = operator.statuses().await.expect("read").remove(0);
            assert_eq!(
                (status.state.as_str(), status.reason, status.stalls),
                (state, None, vec![])
            );
            let finding =
                operator.subscription_health().await.expect("read")[0].findings().remove(0);
            assert!(finding.text.starts_with(finding_start), "{}", finding.text);
        }
    });
}

#[test]
fn each_members_reason_has_its_own_kind() {
    use StallKind::{OpenTransaction, Other, Throttled};

    run(async |test_db| {
        let [_, open, throttled] = RELEASED_PHRASES;
        let open = format!("{open} at offset 7 of partition 0; and a later clause");
        let throttled = format!("partition 1: {throttled} (answered 429); delivery resumes");

        // The first member always reports an open transaction.
        for (second_member, kinds) in [
            (None, vec![OpenTransaction]),
            (Some("the database is unavailable"), vec![OpenTransaction, Other]),
            (Some(&*throttled), vec![OpenTransaction, Throttled]),
        ] {
            report(test_db, [Some(&open), second_member]).await;

            let status = test_db.store(Login::Reader).statuses().await.expect("read").remove(0);
            assert_eq!((status.state.as_str(), status.stalls), ("STALLED", kinds));
        }
    });
}
