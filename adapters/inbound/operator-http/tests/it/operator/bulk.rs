//! Through the API: failed events are grouped by cause, a bulk action is previewed and then
//! applied, a bulk skip needs a second operator, and the audit log's hash chain can be verified
//! page by page.
//!
//! The harness has one event, for `shop-events`, that failed with `RECORD_TOO_LARGE`.

use crate::harness::{ApiHarness, BASE, action_body, call, get, post};
use application_core::operator::ports::OperatorStore as _;
use axum::Router;
use axum::http::StatusCode;
use domain_core::audit::AuditCheck;
use domain_core::permission::Permission;
use library_operator_api::audit::AuditPage;
use serde_json::{Value, json};

/// Creates the bulk action `id`, which only selects its events until it is applied.
async fn preview(router: &Router, id: &str, members: &Value) -> (StatusCode, Value) {
    call(router, post(&format!("{BASE}/bulk"), id, &action_body(members))).await
}

/// Takes a step of the bulk action `id`, with `key` as the idempotency key.
async fn step(router: &Router, id: &str, step: &str, key: &str) -> (StatusCode, Value) {
    let path = format!("{BASE}/bulk/{id}/steps");
    call(router, post(&path, key, &action_body(&json!({ "step": step })))).await
}

/// Does the work of the background job, ten events at a time, until none is left.
async fn finish_bulk_actions(harness: &ApiHarness) {
    while harness.store.advance(10).await.unwrap() > 0 {}
}

async fn get_json(router: &Router, path: &str) -> Value {
    let (status, body) = call(router, get(&format!("{BASE}{path}"))).await;
    assert_eq!(status, StatusCode::OK, "{path}: {body}");
    body
}

#[tokio::test]
async fn a_cause_has_a_runbook_and_a_filter_for_its_events() {
    let harness = ApiHarness::new().await;
    let causes = get_json(&harness.owner("ada"), "/causes").await;
    let cause = &causes["causes"][0];
    assert_eq!(causes["more"], false);
    assert_eq!(causes["causes"].as_array().unwrap().len(), 1);
    // `blocks` counts the events that are recorded as parked behind the cause's failed events.
    assert_eq!((&cause["events"], &cause["blocks"]), (&json!(1), &json!(0)));
    assert_eq!(cause["runbook"], "runbooks/RECORD_TOO_LARGE.md");

    let text = |name: &str| cause[name].as_str().unwrap();
    let (failure, destination, contract) = (text("failure"), text("destination"), text("contract"));
    let found = format!("/outbox?failure={failure}&destination={destination}&contract={contract}");
    let found = get_json(&harness.owner("ada"), &found).await;
    assert_eq!(found["events"][0]["eventId"], json!(harness.event));

    let elsewhere = harness.with_permissions(Permission::ALL, Some("mail"));
    assert_eq!(get_json(&elsewhere, "/causes").await["causes"], json!([]));
}

#[tokio::test]
async fn previews_and_applies_a_bulk_requeue() {
    let harness = ApiHarness::new().await;
    let on_call =
        harness.with_permissions(&[Permission::Read, Permission::Dispose], Some("shop-events"));
    let requeue = json!({ "disposition": "REMEDIATE_AND_REQUEUE", "events": { "failure": "RECORD_TOO_LARGE" } });
    let (status, selected) = preview(&on_call, "one", &requeue).await;
    assert_eq!((status, &selected["matched"]), (StatusCode::OK, &json!(1)));

    let progress = get_json(&on_call, "/bulk/one").await;
    assert_eq!(progress["state"], "PREVIEWED");
    assert_eq!(get_json(&on_call, "/bulk").await["selections"], json!([progress]));

    // The filter is narrowed to the role's destinations.
    assert_eq!(progress["events"]["destinations"], json!(["shop-events"]));

    // Another operator sees a bulk action only if their role covers its whole filter.
    let elsewhere = harness.with_permissions(Permission::ALL, Some("mail"));
    assert_eq!(get_json(&elsewhere, "/bulk").await["selections"], json!([]));
    assert_eq!(step(&elsewhere, "one", "APPLY", "k").await.0, StatusCode::NOT_FOUND);
    assert_eq!(preview(&elsewhere, "none", &requeue).await.0, StatusCode::NOT_FOUND);

    let reader = harness.with_permissions(&[Permission::Read], None);
    let (status, problem) = step(&reader, "one", "APPLY", "k").await;
    assert_eq!(
        (status, &problem["permission"]),
        (StatusCode::FORBIDDEN, &json!("outbox:disposition"))
    );

    // It starts once: the same idempotency key succeeds again, and a new one conflicts.
    assert_eq!(step(&on_call, "one", "APPLY", "two").await.0, StatusCode::OK);
    assert_eq!(
        step(&on_call, "one", "APPLY", "two").await.0,
        StatusCode::OK,
        "a repeated request is idempotent"
    );

    let (status, problem) = step(&on_call, "one", "APPLY", "three").await;
    assert_eq!((status, &problem["current"]["state"]), (StatusCode::CONFLICT, &json!("RUNNING")));

    finish_bulk_actions(&harness).await;
    let progress = get_json(&on_call, "/bulk/one").await;
    assert_eq!((&progress["state"], &progress["applied"]), (&json!("DONE"), &json!(1)));
}

#[tokio::test]
async fn a_bulk_skip_needs_a_second_operators_approval() {
    let harness = ApiHarness::new().await;
    let (ada, eve) = (harness.owner("ada"), harness.owner("eve"));
    let skip = json!({ "disposition": "SKIP_WITH_GAP" });
    assert_eq!(preview(&ada, "one", &skip).await.0, StatusCode::OK);

    let on_call = harness.with_permissions(&[Permission::Read, Permission::Dispose], None);
    const ACCEPTED: &str = "";
    for (router, step_name, code) in [
        (&ada, "APPLY", "NO_APPROVAL"),
        (&on_call, "APPROVE", "MISSING_PERMISSION"),
        // Ada may approve, but her own approval does not let her apply.
        (&ada, "APPROVE", ACCEPTED),
        (&ada, "APPLY", "NO_APPROVAL"),
        (&eve, "APPROVE", ACCEPTED),
        (&ada, "APPLY", ACCEPTED),
    ] {
        // The number of audited actions keeps a repeated step from reusing an accepted key.
        let key = format!("{}{}", step_name, harness.store.acts());
        let (_, response) = step(router, "one", step_name, &key).await;
        assert_eq!(response["code"].as_str().unwrap_or_default(), code, "{response}");
    }

    finish_bulk_actions(&harness).await;
    let details = get_json(&ada, &format!("/outbox/{}", harness.event)).await;
    assert_eq!(details["state"], "SKIPPED");
    assert!(details["history"].to_string().contains("approved by eve"), "{details}");

    // The audit log finds the skip by its ticket, with its approver. Other filters find nothing.
    let skips = get_json(&ada, "/audit?action=skip&reference=INC-1").await;
    let number = &skips["rows"][0]["number"];
    assert_eq!(skips["approvals"], json!([{ "number": number, "approvedBy": "eve" }]));

    for other in ["reference=INC-2", "since=2999-01-01T00:00:00Z"] {
        let none = get_json(&ada, &format!("/audit?action=skip&{other}")).await;
        assert_eq!(none["rows"], json!([]), "{other}");
    }
}

#[tokio::test]
async fn the_audit_is_read_page_by_page_and_can_be_verified() {
    let harness = ApiHarness::new().await;
    let ada = harness.owner("ada");
    let reader = harness.with_permissions(&[Permission::Read], None);
    let freeze = |frozen: bool| action_body(&json!({ "frozen": frozen }));
    // Each round writes two audit rows: Ada's freeze or unfreeze, and the reader's denial.
    for number in 0..5 {
        let (path, key) = (format!("{BASE}/admission"), format!("k{number}"));
        assert_eq!(call(&ada, post(&path, &key, &freeze(number % 2 == 0))).await.0, StatusCode::OK);
        assert_eq!(call(&reader, post(&path, &key, &freeze(true))).await.0, StatusCode::FORBIDDEN);
    }

    // Verify the hash chain. `None` means that there is no older export to compare the rows with.
    let mut check = AuditCheck::default();
    let mut next = Some("0".to_owned());
    while let Some(cursor) = next {
        let page = get_json(&ada, &format!("/audit?limit=3&cursor={cursor}")).await;
        let page: AuditPage = serde_json::from_value(page).unwrap();
        for line in page.rows {
            check.next(&line.row().unwrap(), None).unwrap();
        }
        next = page.next_cursor;
    }
    assert_eq!(check.end(None), Ok(10), "denials are audited too");

    // The tenth row is the reader's, so Ada's newest is the ninth.
    let last = get_json(&ada, "/audit?first=newest&operator=ada&subject=outbox&limit=1").await;
    assert_eq!(last["rows"][0]["number"], 9);

    // Reading the log needs its own permission, and a role without limits.
    for (router, code) in [
        (&reader, "MISSING_PERMISSION"),
        (&harness.with_permissions(Permission::ALL, Some("shop-events")), "BEYOND_ROLE"),
    ] {
        let (_, problem) = call(router, get(&format!("{BASE}/audit"))).await;
        assert_eq!(problem["code"], code);
    }
}
