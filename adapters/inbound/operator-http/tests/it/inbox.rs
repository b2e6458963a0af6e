//! Records that consumers hold, and who may decide about them.

use crate::harness::{ApiHarness, ask, get, order, post};
use application_core::inbox::ports::Inbox as _;
use axum::http::StatusCode;
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::permission::Permission;
use inbound_operator_http::api::Code;
use serde_json::{Value, json};

const INBOX: &str = "/internal/operations/messaging/inbox";
const RECORD: &str = "revenue:shop.events:0:1";

async fn hold(harness: &ApiHarness) {
    let inbox = harness.store.inboxes.inbox(&consumer("revenue"), 100);
    let trouble = Trouble::new(TroubleClass::HandlerFailed, "no stock");
    let record = event("e-1", "k", 1).record;
    inbox.hold(&record, &trouble).await.unwrap();
}

fn decision(disposition: &str, version: i64) -> Value {
    order(&json!({ "disposition": disposition, "rowVersion": version }))
}

#[tokio::test]
async fn a_held_record_is_seen_and_let_go() {
    let harness = ApiHarness::new().await;
    hold(&harness).await;
    let router = harness.guarded();
    let (status, held) = ask(&router, get(INBOX)).await;
    assert_eq!(status, StatusCode::OK, "{held}");
    let record = &held["records"][0];
    assert_eq!(
        (
            &record["record"],
            &record["eventId"],
            &record["trouble"],
            &record["rowVersion"]
        ),
        (
            &json!(RECORD),
            &json!("e-1"),
            &json!("HANDLER_FAILED: no stock"),
            &json!(1)
        )
    );
    let (_, alone) = ask(&router, get(&format!("{INBOX}/{RECORD}"))).await;
    assert_eq!(alone, *record);

    let decide = |record: &str, key: &str, decision: &Value| {
        let path = format!("{INBOX}/{record}/dispositions");
        post(&path, key, decision)
    };
    for (request, code) in [
        (decide(RECORD, "a", &decision("RETRY", 2)), Code::CHANGED),
        (
            decide(RECORD, "a", &decision("SKIP_WITH_GAP", 1)),
            Code::NO_APPROVAL,
        ),
        (
            decide(RECORD, "a", &decision("HOLD", 1)),
            Code::INVALID_REQUEST,
        ),
        (
            decide("revenue:shop.events:0:2", "a", &decision("RETRY", 1)),
            Code::NOT_FOUND,
        ),
        (
            decide("nonsense", "a", &decision("RETRY", 1)),
            Code::NOT_FOUND,
        ),
    ] {
        let (status, problem) = ask(&router, request).await;
        let found = (status, problem["code"].as_str().unwrap_or_default());
        assert_eq!(found, (code.status(), code.as_str()), "{problem}");
    }
    let retry = || decide(RECORD, "a", &decision("RETRY", 1));
    let (status, done) = ask(&router, retry()).await;
    assert_eq!(
        (status, &done["how"]),
        (StatusCode::OK, &json!("RETRY")),
        "{done}"
    );
    assert_eq!(ask(&router, retry()).await, (status, done));
    let (_, held) = ask(&router, get(INBOX)).await;
    let [held] = &held["records"].as_array().unwrap()[..] else {
        panic!("{held}")
    };
    assert_eq!(held["released"], true, "nobody has tried it yet");
}

#[tokio::test]
async fn it_needs_the_same_permissions_as_an_event() {
    let harness = ApiHarness::new().await;
    hold(&harness).await;
    let skip = || {
        let mut skip = decision("SKIP_WITH_GAP", 1);
        skip["approval"] = json!("CHG-1");
        post(&format!("{INBOX}/{RECORD}/dispositions"), "a", &skip)
    };
    let read = [Permission::Read];
    let dispose = [Permission::Read, Permission::Dispose];
    for (router, code) in [
        (harness.with(&read, None), Code::MISSING_PERMISSION),
        (harness.with(&dispose, None), Code::MISSING_PERMISSION),
        (
            harness.with(Permission::ALL, Some("shop-events")),
            Code::BEYOND_ROLE,
        ),
    ] {
        let (_, problem) = ask(&router, skip()).await;
        assert_eq!(problem["code"], code.as_str(), "{problem}");
    }
    // A topic's records belong to everybody who sends there.
    let limited = harness.with(Permission::ALL, Some("shop-events"));
    let (_, problem) = ask(&limited, get(INBOX)).await;
    assert_eq!(problem["code"], Code::BEYOND_ROLE.as_str());
    let (status, _) = ask(&harness.with(Permission::ALL, None), skip()).await;
    assert_eq!(status, StatusCode::OK);
}
