//! The bytes that reset and force-handover return and store, as recorded from release 0.1.6 with
//! the operator renamed.
//!
//! Each action has a descriptor and a released `SubscriptionAction` variant, and both must produce
//! these bytes.

use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, call, post};
use application_core::operator::actions::{ActionKind, Invocation};
use application_core::operator::{Justification, Principal, submit};
use serde_json::json;

/// Gives each action something to do. The subscription `billing` has stopped, because it found the
/// Kafka cluster `new` instead of `old`, and a reset accepts that. The destination `shop-events`
/// waits for that consumer group in a *handover*, and forcing the handover ends the wait.
const STOPPED_SUBSCRIPTION_AND_HANDOVER: &str = "
    INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id, cluster_id, found_cluster_id)
    VALUES ('billing', 'shop.events', 'billing', 'old', 'new');
    INSERT INTO countersign.outbox_handover VALUES ('shop-events', 1, 'shop.events', 6, '{billing}')";

/// The actions' audit rows, followed by the updates that stream them to clients.
const STORED_ROWS: &str = "
    (SELECT concat_ws(' ', command_id, operator, permission, reason_code, reason, reference, approval, act, subject, details)
       FROM countersign.outbox_audit WHERE command_id IS NOT NULL ORDER BY number)
    UNION ALL
    (SELECT concat_ws(' ', command_id, session, kind, name, data) FROM countersign.command_update ORDER BY sequence)";

/// The recording has a line for each response, and then one for each of the [`STORED_ROWS`].
async fn assert_matches_recording(database: &OperatorDatabase, responses: Vec<String>) {
    let recorded: Vec<_> = include_str!("released_requests.txt").lines().collect();
    assert_eq!([responses, database.texts(STORED_ROWS).await].concat(), recorded);
}

#[tokio::test]
async fn the_routes_return_and_store_the_released_bytes() {
    with_database(async |database| {
        database.execute(STOPPED_SUBSCRIPTION_AND_HANDOVER).await.unwrap();
        let body = json!({ "reasonCode": "OPERATOR", "reason": "moved", "reference": "INC-1" });
        let mut responses = Vec::new();
        for (key, path) in
            [("k1", "subscriptions/billing/reset"), ("k2", "handovers/shop-events/force")]
        {
            let request = post(&format!("{BASE}/{path}"), key, &body);
            let (_, response) = call(&database.operator("ada"), request).await;
            responses.push(response.to_string());
        }
        assert_matches_recording(database, responses).await;
    })
    .await;
}

#[tokio::test]
async fn the_rust_api_returns_and_stores_the_released_bytes() {
    with_database(async |database| {
        database.execute(STOPPED_SUBSCRIPTION_AND_HANDOVER).await.unwrap();
        let operators = inbound_operator_http::Api::new(&database.store);
        let ada = Principal::owner("ada".parse().unwrap());
        let why = Justification {
            reason_code: "OPERATOR".parse().unwrap(),
            reason: "moved".parse().unwrap(),
            reference: "INC-1".parse().unwrap(),
            approval: None,
        };

        let mut responses = Vec::new();
        // Each closure supplies its action's only argument: the subscription or the destination.
        for (key, action) in [
            ("k1", Invocation::new(ActionKind::ResetSubscription, |_| Some("billing")).unwrap()),
            ("k2", Invocation::new(ActionKind::ForceHandover, |_| Some("shop-events")).unwrap()),
        ] {
            let key = key.parse().unwrap();
            let done = submit(&*operators, &ada, &key, why.clone(), action).await;
            responses.push(done.unwrap().unwrap().outcome);
        }
        assert_matches_recording(database, responses).await;
    })
    .await;
}
