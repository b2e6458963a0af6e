//! Error messages name the offending field or object, and the accepted values.

use crate::harness::{ApiHarness, BASE, OUTBOX, action_body, call, decision, get, post};
use serde_json::{Value, json};

#[tokio::test]
async fn a_validation_error_names_the_field_and_its_limit() {
    let router = ApiHarness::new().await.authenticated();
    let action =
        |path: &str, fields: Value| post(&format!("{BASE}/{path}"), "k", &action_body(&fields));
    let list = |query: &str| get(&format!("{OUTBOX}?{query}"));
    let bulk = |events: Value| action("bulk", json!({ "disposition": "HOLD", "events": events }));
    let replay = |name: &str, value: Value| {
        action("replays", json!({ "consumer": "billing", "topic": "t", name: value }))
    };

    for (request, expected) in [
        (list("limit=0"), "/limit: must be an integer from 1 to 1000"),
        (list("limit=1&limit=2"), "/limit: given twice"),
        (list("state=READY"), "/state: must be one of EXHAUSTED, HOLD,"),
        (list("cursor=x"), "/cursor: must be the `next_cursor` of the previous page"),
        (list("destination=A"), "/destination: must be 1 to 96 lowercase letters"),
        (list("before=today"), "/before: must be a date or a time"),
        (list("aggregate="), "/aggregate: "),
        (list("sort%20by=1"), "/sort by: unknown field; the valid fields are aggregate, before,"),
        (action("admission", json!({})), "/frozen: missing; must be true or false"),
        (
            action("admission", json!({ "frozen": true, "waitSeconds": 21 })),
            "/waitSeconds: must be an integer from 0 to 20",
        ),
        (
            action("admission", json!({ "frozen": true, "reference": "secret value" })),
            "/reference: must be a ticket or URL, such as INC-7 or #4711",
        ),
        (
            action("admission", json!({ "frozen": true, "reason": " " })),
            "/reason: must be a single, non-blank line of at most 1000 characters",
        ),
        (action("admission", json!({ "frozen": true, "reason": "ä".repeat(501) })), "/reason: "),
        (
            action("fences", json!({ "kind": "EVERYTHING", "name": "a", "raised": true })),
            "/name: must be empty for the whole outbox",
        ),
        (bulk(json!({ "tenant": "a" })), "/events/tenant: unknown field; the valid fields are"),
        (bulk(json!({ "tenants": [1] })), "/events/tenants/0: must be a string"),
        (bulk(json!({ "destinations": ["secret value"] })), "/events/destinations: "),
        (
            bulk(json!({ "aggregate": "a\n" })),
            "/events/aggregate: must not contain control characters",
        ),
        (
            action(
                "inbox/selections",
                json!({ "disposition": "RETRY", "records": { "failure": "secret value" } }),
            ),
            "/records/failure: must be one of UNREADABLE,",
        ),
        (replay("topic", json!("a b")), "/topic: must be 1 to 249 letters"),
        (replay("events", json!(vec!["e"; 101])), "/events: must be an array of at most 100 items"),
        (replay("rate", json!(1_u64 << 32)), "/rate: out of range; must be an integer of at most"),
        (replay("payloadVersion", json!(1.0)), "/payloadVersion: out of range"),
    ] {
        let (_, problem) = call(&router, request).await;
        assert_eq!(problem["code"], "INVALID_REQUEST", "{expected}: {problem}");
        let errors = problem["errors"].as_array().unwrap();
        assert!(
            errors.len() == 1 && errors[0].as_str().unwrap().starts_with(expected),
            "{expected}: {problem}"
        );
        assert!(!problem.to_string().contains("secret"), "{problem}");
    }
}

#[tokio::test]
async fn an_error_names_its_object_or_header() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let dispositions = format!("{OUTBOX}/{}/dispositions", harness.event);

    for (request, expected) in [
        (get(&format!("{OUTBOX}/nobody")), "The event does not exist"),
        (get(&format!("{BASE}/bulk/none")), "The bulk action does not exist"),
        (get(&format!("{BASE}/inbox/malformed")), "The held record does not exist"),
        (get(&format!("{BASE}/replays/none")), "The replay does not exist"),
        (get(&format!("{BASE}/other")), "No route has this path"),
        (post(&dispositions, "a b", &decision("HOLD")), "The `Idempotency-Key` header"),
        (
            post(&dispositions, "k", &decision("ACCEPT_LEGACY")),
            "The action is not allowed for an event in EXHAUSTED. This state allows: REMEDIATE_AND_REQUEUE,",
        ),
    ] {
        let (_, problem) = call(&router, request).await;
        assert!(problem["detail"].as_str().unwrap().starts_with(expected), "{expected}: {problem}");
    }
}
