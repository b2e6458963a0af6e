//! Tokens, permissions and limited roles.

use super::path;
use crate::harness::{ApiHarness, BASE, OUTBOX, TOKEN, answer, ask, decision, get, order, post};
use application_core::operator::Principal;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use conformance::suite::Append;
use domain_core::identity::OperatorId;
use domain_core::permission::Permission;
use serde_json::{Value, json};

#[tokio::test]
async fn nobody_gets_in_without_a_token() {
    let harness = ApiHarness::new().await;
    let router = harness.guarded();
    let plain = || Request::get(OUTBOX);
    for request in [
        plain(),
        plain().header("authorization", "Bearer "),
        plain().header("authorization", "Bearer other"),
        plain().header("authorization", format!("Basic {TOKEN}")),
        plain().header("authorization", TOKEN),
        plain()
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("authorization", "Bearer other"),
        Request::get("/no/such/path"),
        Request::post(OUTBOX),
    ] {
        let answer = answer(&router, request.body(Body::empty()).unwrap()).await;
        assert_eq!(answer.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(answer.headers()["www-authenticate"], "Bearer");
        assert_eq!(answer.headers()["content-type"], "application/problem+json");
    }
}

#[tokio::test]
async fn a_token_without_a_role_leaves_no_trace_in_the_audit() {
    let harness = ApiHarness::new().await;
    let nobody = Principal::with_roles(OperatorId::parse("grace").unwrap(), []);
    let router = harness.guarded_for(nobody);
    let act = post(
        &path(&harness.event, "/dispositions"),
        "k",
        &decision("HOLD"),
    );
    assert_eq!(ask(&router, act).await.0, StatusCode::UNAUTHORIZED);
    let (_, audit) = ask(&harness.owner("ada"), get(&format!("{BASE}/audit"))).await;
    assert_eq!(audit["rows"], json!([]), "{audit}");
}

#[tokio::test]
async fn who_may_see_an_event_learns_what_is_missing_and_others_learn_nothing() {
    let harness = ApiHarness::new().await;
    let dispositions = path(&harness.event, "/dispositions");
    let act = |disposition: &str| post(&dispositions, "k", &decision(disposition));
    let reader = harness.with(&[Permission::Read], None);
    let (status, problem) = ask(&reader, act("HOLD")).await;
    assert_eq!(
        (status, &problem["permission"]),
        (StatusCode::FORBIDDEN, &json!("outbox:disposition"))
    );
    let on_call = harness.with(&[Permission::Read, Permission::Dispose], None);
    let (status, problem) = ask(&on_call, act("SKIP_WITH_GAP")).await;
    assert_eq!(
        (status, &problem["permission"]),
        (
            StatusCode::FORBIDDEN,
            &json!("outbox:disposition:destructive")
        )
    );
    let everything = Permission::ALL;
    let unknown = ask(&harness.with(everything, None), get(&path("nobody", ""))).await;
    for stranger in [
        harness.with(&[Permission::Dispose, Permission::Destroy], None),
        harness.with(everything, Some("mail")),
        harness.of_tenant("acme"),
    ] {
        for request in [act("HOLD"), get(&path(&harness.event, ""))] {
            let (status, mut problem) = ask(&stranger, request).await;
            problem["request_id"] = unknown.1["request_id"].clone();
            assert_eq!((status, problem), unknown);
        }
    }
    let other = harness.with(everything, Some("mail"));
    let (_, events) = ask(&other, get(OUTBOX)).await;
    assert_eq!(events["events"], json!([]));
    let (status, _) = ask(
        &other,
        get(&format!(
            "{OUTBOX}?destination=shop-events&limit=7&failure=TOO_OLD"
        )),
    )
    .await;
    assert_eq!(status, StatusCode::OK);
    // Nobody who is limited decides for all.
    let freeze = order(&json!({ "frozen": true }));
    let (status, problem) = ask(
        &other,
        post("/internal/operations/messaging/admission", "k", &freeze),
    )
    .await;
    assert_eq!(
        (status, &problem["code"]),
        (StatusCode::FORBIDDEN, &json!("BEYOND_ROLE"))
    );
}

/// Whoever may see an event still says why, each time, before its payload is shown; and nothing else has it.
#[tokio::test]
async fn a_payload_is_shown_to_whoever_may_and_says_why() {
    let harness = ApiHarness::new().await;
    let mut append = Append::order("b");
    append.payload = r#"{"customer":"hunter2", "total": 1.50}"#.to_owned();
    let mut transaction = harness.store.begin();
    let event = transaction.append(&append).unwrap();
    transaction.commit().unwrap();
    let read = |order: &Value| post(&path(&event, "/payload"), "k", order);
    let why = order(&json!({}));

    let on_call = harness.with(&[Permission::Read, Permission::Dispose], None);
    let (status, problem) = ask(&on_call, read(&why)).await;
    assert_eq!(
        (status, &problem["permission"]),
        (StatusCode::FORBIDDEN, &json!("outbox:payload"))
    );
    for stranger in [
        harness.with(&[Permission::Payload], None),
        harness.of_tenant("acme"),
    ] {
        assert_eq!(ask(&stranger, read(&why)).await.0, StatusCode::NOT_FOUND);
    }
    let owner = harness.owner("ada");
    let (_, problem) = ask(&owner, read(&json!({ "reasonCode": "TEST" }))).await;
    assert_eq!(problem["code"], "INVALID_REQUEST");
    let acts = harness.store.acts();
    for times in 1..3 {
        let answer = answer(&owner, read(&why)).await;
        assert_eq!(answer.headers()["cache-control"], "no-store");
        let shown =
            json!({ "eventId": event, "sensitivity": "internal", "payload": append.payload });
        assert_eq!(*answer.body(), shown);
        assert_eq!(harness.store.acts(), acts + times);
    }
    for other in [path(&event, ""), format!("{BASE}/audit"), OUTBOX.to_owned()] {
        let (_, seen) = ask(&owner, get(&other)).await;
        assert!(!seen.to_string().contains("hunter2"), "{seen}");
        assert_eq!(
            seen.to_string().contains("read_payload"),
            other != OUTBOX,
            "{seen}"
        );
    }
}

#[tokio::test]
async fn fences_are_shown_as_far_as_a_role_reaches() {
    let harness = ApiHarness::new().await;
    let owner = harness.owner("ada");
    let (_, story) = ask(&owner, get(&path(&harness.event, ""))).await;
    let scope = story["recordKey"].as_str().unwrap();
    for (kind, name) in [
        ("EVERYTHING", ""),
        ("DESTINATION", "shop-events"),
        ("SCOPE", scope),
    ] {
        let fence = order(&json!({ "kind": kind, "name": name, "raised": true }));
        let (status, problem) = ask(&owner, post(&format!("{BASE}/fences"), kind, &fence)).await;
        assert_eq!(status, StatusCode::OK, "{problem}");
    }
    for (router, shown) in [
        (owner, 3),
        (harness.with(Permission::ALL, Some("shop-events")), 2),
        (harness.with(Permission::ALL, Some("mail")), 1),
        (harness.of_tenant("acme"), 2),
    ] {
        let (_, standing) = ask(&router, get(&format!("{BASE}/standing"))).await;
        assert_eq!(standing["fences"].as_array().unwrap().len(), shown);
    }
}

#[tokio::test]
async fn an_aggregate_that_stands_still_is_told_to_whom_it_concerns() {
    let harness = ApiHarness::new().await;
    for (router, told) in [
        (harness.owner("ada"), json!([harness.event])),
        (
            harness.with(Permission::ALL, Some("shop-events")),
            json!([harness.event]),
        ),
        (harness.with(Permission::ALL, Some("mail")), json!([])),
        (harness.of_tenant("acme"), json!([])),
    ] {
        let (_, scopes) = ask(&router, get(&format!("{BASE}/scopes"))).await;
        let events = scopes["events"].as_array().unwrap();
        let events: Vec<_> = events.iter().map(|event| &event["eventId"]).collect();
        assert_eq!(json!(events), told);
    }
}

#[tokio::test]
async fn an_event_beyond_a_role_takes_no_place() {
    let harness = ApiHarness::new().await;
    let mut transaction = harness.store.begin();
    let mut append = Append::order("b");
    append.tenant_id = Some("acme".to_owned());
    let event = transaction.append(&append).unwrap();
    append.causation_id = Some(event.clone());
    let other = transaction.append(&append).unwrap();
    transaction.commit().unwrap();
    let acme = harness.of_tenant("acme");
    let mut codes = Vec::new();
    for compensating in ["nobody", &harness.event, &other] {
        let mut order = decision("COMPENSATE");
        order["compensatingEventId"] = json!(compensating);
        let (_, problem) = ask(&acme, post(&path(&event, "/dispositions"), "k", &order)).await;
        codes.push(problem["code"].clone());
    }
    // The last one could, if the event were in trouble.
    assert_eq!(codes[..2], ["NO_COMPENSATION"; 2]);
    assert_ne!(codes[2], "NO_COMPENSATION");
}

#[tokio::test]
async fn too_many_requests_are_told_when_to_go_on() {
    let harness = ApiHarness::new().await;
    let router = harness.guarded();
    for _ in 0..1_000 {
        let answer = answer(&router, get("/internal/operations/messaging/other")).await;
        if answer.status() == StatusCode::TOO_MANY_REQUESTS {
            assert!(answer.headers().contains_key("retry-after"));
            return;
        }
    }
    panic!("nothing was refused");
}
