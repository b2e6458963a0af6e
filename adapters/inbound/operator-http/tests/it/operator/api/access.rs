//! The API requires a valid token and the action's permission. A role that is limited to some
//! destinations or tenants gets the same response for another's event as for one that does not
//! exist.
//!
//! The harness has one failed event, `harness.event`. Its destination is `shop-events`, and it has
//! no tenant, so a role for the destination `mail` or the tenant `acme` cannot see it. The second
//! argument of `post` is the idempotency key, and `path` builds an event's route with a suffix.

use super::path;
use crate::harness::{
    ApiHarness, BASE, OUTBOX, TOKEN, action_body, call, decision, get, post, respond,
};
use application_core::operator::Principal;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use conformance::suite::Append;
use domain_core::identity::OperatorId;
use domain_core::permission::Permission;
use serde_json::{Value, json};

#[tokio::test]
async fn rejects_requests_without_a_valid_token() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let list_events = || Request::get(OUTBOX);

    for request in [
        list_events(),
        list_events().header("authorization", "Bearer "),
        list_events().header("authorization", "Bearer other"),
        list_events().header("authorization", format!("Basic {TOKEN}")),
        list_events().header("authorization", TOKEN),
        list_events()
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("authorization", "Bearer other"),
        Request::get("/no/such/path"),
        Request::post(OUTBOX),
    ] {
        let response = respond(&router, request.body(Body::empty()).unwrap()).await;
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(response.headers()["www-authenticate"], "Bearer");
        assert_eq!(response.headers()["content-type"], "application/problem+json");
    }
}

#[tokio::test]
async fn a_token_without_a_role_leaves_no_trace_in_the_audit() {
    let harness = ApiHarness::new().await;
    let without_roles = Principal::with_roles(OperatorId::parse("grace").unwrap(), []);
    let router = harness.authenticated_as(without_roles);
    let hold = post(&path(&harness.event, "/dispositions"), "k", &decision("HOLD"));
    assert_eq!(call(&router, hold).await.0, StatusCode::UNAUTHORIZED);
    let (_, audit) = call(&harness.owner("ada"), get(&format!("{BASE}/audit"))).await;
    assert_eq!(audit["rows"], json!([]), "{audit}");
}

#[tokio::test]
async fn names_the_missing_permission_only_to_roles_that_can_see_the_event() {
    let harness = ApiHarness::new().await;
    let dispositions = path(&harness.event, "/dispositions");
    let dispose = |disposition: &str| post(&dispositions, "k", &decision(disposition));

    // A role that can see the event learns which permission it lacks.
    let reader = harness.with_permissions(&[Permission::Read], None);
    let (status, problem) = call(&reader, dispose("HOLD")).await;
    assert_eq!(
        (status, &problem["permission"]),
        (StatusCode::FORBIDDEN, &json!("outbox:disposition"))
    );

    let on_call = harness.with_permissions(&[Permission::Read, Permission::Dispose], None);
    let (status, problem) = call(&on_call, dispose("SKIP_WITH_GAP")).await;
    assert_eq!(
        (status, &problem["permission"]),
        (StatusCode::FORBIDDEN, &json!("outbox:disposition:destructive"))
    );

    // A role that cannot see the event gets the same response as for an unknown id.
    let everything = Permission::ALL;
    let unknown = call(&harness.with_permissions(everything, None), get(&path("nobody", ""))).await;
    for unauthorized in
        [harness.with_permissions(everything, Some("mail")), harness.for_tenant("acme")]
    {
        for request in [dispose("HOLD"), get(&path(&harness.event, ""))] {
            let (status, mut problem) = call(&unauthorized, request).await;
            problem["request_id"] = unknown.1["request_id"].clone();
            assert_eq!((status, problem), unknown);
        }
    }

    // Such a role lists no events, and may filter by a destination outside its limits.
    let other = harness.with_permissions(everything, Some("mail"));
    let (_, events) = call(&other, get(OUTBOX)).await;
    assert_eq!(events["events"], json!([]));

    let (status, _) =
        call(&other, get(&format!("{OUTBOX}?destination=shop-events&limit=7&failure=TOO_OLD")))
            .await;
    assert_eq!(status, StatusCode::OK);

    // A limited role may not freeze the whole outbox.
    let freeze = action_body(&json!({ "frozen": true }));
    let (status, problem) =
        call(&other, post("/internal/operations/messaging/admission", "k", &freeze)).await;
    assert_eq!((status, &problem["code"]), (StatusCode::FORBIDDEN, &json!("BEYOND_ROLE")));
}

#[tokio::test]
async fn the_permission_to_dispose_acts_alone() {
    let harness = ApiHarness::new().await;
    let hold = |event: &str| post(&path(event, "/dispositions"), "k", &decision("HOLD"));
    let elsewhere = harness.with_permissions(&[Permission::Dispose], Some("mail"));
    assert_eq!(call(&elsewhere, hold(&harness.event)).await.0, StatusCode::NOT_FOUND);

    let router = harness.with_permissions(&[Permission::Dispose], None);
    let (status, outcome) = call(&router, hold(&harness.event)).await;
    assert_eq!(status, StatusCode::OK, "{outcome}");
}

#[tokio::test]
async fn a_role_that_cannot_read_is_told_so_whether_or_not_the_object_exists() {
    let harness = ApiHarness::new().await;
    let router = harness.with_permissions(&[Permission::Payload, Permission::Control], None);
    let legal_hold = action_body(&json!({ "held": true }));

    for id in [harness.event.as_str(), "nobody"] {
        for (request, missing) in [
            (get(&path(id, "")), "outbox:read"),
            (get(&format!("{BASE}/bulk/{id}")), "outbox:read"),
            (get(&format!("{BASE}/scheduled/{id}")), "outbox:read"),
            (post(&path(id, "/payload"), "k", &action_body(&json!({}))), "outbox:read"),
            (post(&path(id, "/legal-hold"), "k", &legal_hold), "outbox:read"),
            (post(&path(id, "/dispositions"), "k", &decision("HOLD")), "outbox:disposition"),
        ] {
            let (status, problem) = call(&router, request).await;
            assert_eq!((status, &problem["permission"]), (StatusCode::FORBIDDEN, &json!(missing)));
        }
    }
}

/// Every read is audited, and the event details, the event list and the audit log never include the
/// payload.
#[tokio::test]
async fn reading_a_payload_needs_the_permission_and_a_reason() {
    let harness = ApiHarness::new().await;
    let mut append = Append::order("b");
    append.payload = r#"{"customer":"hunter2", "total": 1.50}"#.to_owned();
    let mut transaction = harness.store.begin();
    let event = transaction.append(&append).unwrap();
    transaction.commit().unwrap();
    let read = |body: &Value| post(&path(&event, "/payload"), "k", body);
    let reason = action_body(&json!({}));

    // Without the permission the read is forbidden. A role that cannot see the event gets a 404.
    let on_call = harness.with_permissions(&[Permission::Read, Permission::Dispose], None);
    let (status, problem) = call(&on_call, read(&reason)).await;
    assert_eq!((status, &problem["permission"]), (StatusCode::FORBIDDEN, &json!("outbox:payload")));

    assert_eq!(call(&harness.for_tenant("acme"), read(&reason)).await.0, StatusCode::NOT_FOUND);

    // The reason and the reference are required.
    let owner = harness.owner("ada");
    let (_, problem) = call(&owner, read(&json!({ "reasonCode": "TEST" }))).await;
    assert_eq!(problem["code"], "INVALID_REQUEST");

    // Each read adds an audit row, even with the same idempotency key.
    let action_count = harness.store.acts();
    for times in 1..3 {
        let response = respond(&owner, read(&reason)).await;
        assert_eq!(response.headers()["cache-control"], "no-store");
        let shown =
            json!({ "eventId": event, "sensitivity": "internal", "payload": append.payload });
        assert_eq!(*response.body(), shown);
        assert_eq!(harness.store.acts(), action_count + times);
    }

    // No other route has the payload. The event's details and the audit log mention its reads.
    for other in [path(&event, ""), format!("{BASE}/audit"), OUTBOX.to_owned()] {
        let (_, body) = call(&owner, get(&other)).await;
        assert!(!body.to_string().contains("hunter2"), "{body}");
        assert_eq!(body.to_string().contains("read_payload"), other != OUTBOX, "{body}");
    }
}

#[tokio::test]
async fn lists_only_the_pauses_visible_to_the_role() {
    let harness = ApiHarness::new().await;
    let owner = harness.owner("ada");
    let (_, details) = call(&owner, get(&path(&harness.event, ""))).await;
    let scope = details["recordKey"].as_str().unwrap();
    for (kind, name) in [("EVERYTHING", ""), ("DESTINATION", "shop-events"), ("SCOPE", scope)] {
        let pause = action_body(&json!({ "kind": kind, "name": name, "raised": true }));
        let (status, problem) = call(&owner, post(&format!("{BASE}/fences"), kind, &pause)).await;
        assert_eq!(status, StatusCode::OK, "{problem}");
    }

    // The pause of the whole outbox is visible to every role, and only the owner sees all three.
    for (router, shown) in [
        (owner, 3),
        (harness.with_permissions(Permission::ALL, Some("shop-events")), 2),
        (harness.with_permissions(Permission::ALL, Some("mail")), 1),
        (harness.for_tenant("acme"), 2),
    ] {
        let (_, summary) = call(&router, get(&format!("{BASE}/standing"))).await;
        assert_eq!(summary["fences"].as_array().unwrap().len(), shown);
    }
}

#[tokio::test]
async fn lists_only_the_blocked_aggregates_visible_to_the_role() {
    let harness = ApiHarness::new().await;
    for (router, expected) in [
        (harness.owner("ada"), json!([harness.event])),
        (harness.with_permissions(Permission::ALL, Some("shop-events")), json!([harness.event])),
        (harness.with_permissions(Permission::ALL, Some("mail")), json!([])),
        (harness.for_tenant("acme"), json!([])),
    ] {
        let (_, aggregates) = call(&router, get(&format!("{BASE}/scopes"))).await;
        let events = aggregates["events"].as_array().unwrap();
        let events: Vec<_> = events.iter().map(|event| &event["eventId"]).collect();
        assert_eq!(json!(events), expected);
    }
}

#[tokio::test]
async fn rejects_a_compensating_event_that_the_role_cannot_see() {
    let harness = ApiHarness::new().await;
    let mut transaction = harness.store.begin();
    let mut append = Append::order("b");
    append.tenant_id = Some("acme".to_owned());
    let event = transaction.append(&append).unwrap();
    append.causation_id = Some(event.clone());
    let other = transaction.append(&append).unwrap();
    transaction.commit().unwrap();

    // The replacement is an unknown event, one outside the tenant, and then the tenant's own.
    let acme = harness.for_tenant("acme");
    let mut codes = Vec::new();
    for compensating in ["nobody", &harness.event, &other] {
        let mut body = decision("COMPENSATE");
        body["compensatingEventId"] = json!(compensating);
        let (_, problem) = call(&acme, post(&path(&event, "/dispositions"), "k", &body)).await;
        codes.push(problem["code"].clone());
    }

    // The role can see the last event, so that request passes this check, whatever else it is
    // rejected for.
    assert_eq!(codes[..2], ["NO_COMPENSATION"; 2]);
    assert_ne!(codes[2], "NO_COMPENSATION");
}

#[tokio::test]
async fn rate_limited_responses_have_retry_after() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    for _ in 0..1_000 {
        let response = respond(&router, get("/internal/operations/messaging/other")).await;
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            assert!(response.headers().contains_key("retry-after"));
            return;
        }
    }
    panic!("no request was rate limited");
}
