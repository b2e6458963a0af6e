//! Listing and resolving held inbox records, and the permissions that this needs.

use crate::harness::{ApiHarness, action_body, call, get, post};
use application_core::inbox::ports::Inbox as _;
use axum::http::StatusCode;
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::permission::Permission;
use inbound_operator_http::api::Code;
use serde_json::{Value, json};

const INBOX: &str = "/internal/operations/messaging/inbox";
/// The id of the record that `hold` stores: `CONSUMER:TOPIC:PARTITION:OFFSET`.
const RECORD: &str = "revenue:shop.events:0:1";

/// Holds event `e-1` for the consumer `revenue`, as after a handler failure. Its row version is 1.
async fn hold(harness: &ApiHarness) {
    let max_stored_records = 100;
    let inbox = harness.store.inboxes.inbox(&consumer("revenue"), max_stored_records);
    let failure = Trouble::new(TroubleClass::HandlerFailed, "no stock");
    let offset = 1;
    let record = event("e-1", "k", offset).record;
    inbox.hold(&record, &failure).await.unwrap();
}

/// The body of a request to retry or skip a record that has the row version `version`.
fn decision(disposition: &str, version: i64) -> Value {
    action_body(&json!({ "disposition": disposition, "rowVersion": version }))
}

#[tokio::test]
async fn lists_and_releases_a_held_record() {
    let harness = ApiHarness::new().await;
    hold(&harness).await;
    let router = harness.authenticated();

    // The list and the record's own route describe it alike. `trouble` is its failure.
    let (status, held) = call(&router, get(INBOX)).await;
    assert_eq!(status, StatusCode::OK, "{held}");

    let record = &held["records"][0];
    assert_eq!(
        (&record["record"], &record["eventId"], &record["trouble"], &record["rowVersion"]),
        (&json!(RECORD), &json!("e-1"), &json!("HANDLER_FAILED: no stock"), &json!(1))
    );

    let (_, single) = call(&router, get(&format!("{INBOX}/{RECORD}"))).await;
    assert_eq!(single, *record);

    let decide = |record: &str, key: &str, decision: &Value| {
        let path = format!("{INBOX}/{record}/dispositions");
        post(&path, key, decision)
    };

    // A stale version, a skip without approval, an action only for events, and two unknown records.
    // A rejection does not use up the idempotency key, so all share one.
    for (request, code) in [
        (decide(RECORD, "a", &decision("RETRY", 2)), Code::CHANGED),
        (decide(RECORD, "a", &decision("SKIP_WITH_GAP", 1)), Code::NO_APPROVAL),
        (decide(RECORD, "a", &decision("HOLD", 1)), Code::INVALID_REQUEST),
        (decide("revenue:shop.events:0:2", "a", &decision("RETRY", 1)), Code::NOT_FOUND),
        (decide("nonsense", "a", &decision("RETRY", 1)), Code::NOT_FOUND),
    ] {
        let (status, problem) = call(&router, request).await;
        let found = (status, problem["code"].as_str().unwrap_or_default());
        assert_eq!(found, (code.status(), code.as_str()), "{problem}");
    }

    // A valid retry succeeds, and repeating it returns the same response.
    let retry = || decide(RECORD, "a", &decision("RETRY", 1));
    let (status, done) = call(&router, retry()).await;
    assert_eq!((status, &done["how"]), (StatusCode::OK, &json!("RETRY")), "{done}");
    assert_eq!(call(&router, retry()).await, (status, done));

    let (_, held) = call(&router, get(INBOX)).await;
    let [held] = &held["records"].as_array().unwrap()[..] else { panic!("{held}") };
    assert_eq!(held["released"], true, "no consumer has retried it yet");
}

#[tokio::test]
async fn skipping_a_record_needs_the_same_permissions_as_an_event() {
    let harness = ApiHarness::new().await;
    hold(&harness).await;
    let skip = || {
        let mut skip = decision("SKIP_WITH_GAP", 1);
        skip["approval"] = json!("CHG-1");
        post(&format!("{INBOX}/{RECORD}/dispositions"), "a", &skip)
    };

    // A skip also needs `Destroy`, and a role that is not limited to a destination.
    let read = [Permission::Read];
    let dispose = [Permission::Read, Permission::Dispose];
    for (router, code) in [
        (harness.with_permissions(&read, None), Code::MISSING_PERMISSION),
        (harness.with_permissions(&dispose, None), Code::MISSING_PERMISSION),
        (harness.with_permissions(Permission::ALL, Some("shop-events")), Code::BEYOND_ROLE),
    ] {
        let (_, problem) = call(&router, skip()).await;
        assert_eq!(problem["code"], code.as_str(), "{problem}");
    }

    // Several destinations can share a topic, so a role limited to one may not list its records.
    let limited = harness.with_permissions(Permission::ALL, Some("shop-events"));
    let (_, problem) = call(&limited, get(INBOX)).await;
    assert_eq!(problem["code"], Code::BEYOND_ROLE.as_str());

    let (status, _) = call(&harness.with_permissions(Permission::ALL, None), skip()).await;
    assert_eq!(status, StatusCode::OK);
}
