//! The operator API's responses, HTTP statuses and error codes.

mod access;

use crate::harness::{ApiHarness, BASE, OUTBOX, TOKEN, call, decision, get, post, respond};
use application_core::operator::{Principal, Reach, Role};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use conformance::fixture::LOGIN;
use conformance::suite::Append;
use domain_core::identity::{LogicalDestinationId, OperatorId};
use domain_core::permission::Permission;
use inbound_operator_http::api::{Code, description};
use serde_json::{Value, json};

fn path(event: &str, suffix: &str) -> String {
    format!("{OUTBOX}/{event}{suffix}")
}

#[tokio::test]
async fn bad_requests_have_their_code_and_change_nothing() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let dispositions = path(&harness.event, "/dispositions");
    let action_count = harness.store.acts();
    let without = |name: &str| {
        let mut fields = decision("HOLD");
        fields.as_object_mut().unwrap().remove(name);
        fields
    };

    let with = |name: &str, value: Value| {
        let mut fields = decision("HOLD");
        fields[name] = value;
        fields
    };

    let act = |body: &Value| post(&dispositions, "k", body);
    let raw = |kind: &str, body: String| {
        Request::post(&dispositions)
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("content-type", kind)
            .header("idempotency-key", "k")
            .body(Body::from(body))
            .unwrap()
    };

    let list = |query: &str| get(&format!("{OUTBOX}?{query}"));
    let json = "application/json";
    let mut zipped = raw(json, "{}".to_owned());
    zipped.headers_mut().insert("content-encoding", "gzip".parse().unwrap());

    let replay = json!({ "consumer": "billing", "topic": "shop.events", "begin": 7, "anew": false, "rate": 0,
                         "reasonCode": "TEST", "reason": "a test", "reference": "INC-1" });

    // Each case is a request, its error code, and a text that its validation errors must contain.
    for (request, code, named) in [
        // A start offset without a partition, and a leap second that never occurred.
        (post(&format!("{BASE}/replays"), "k", &replay), Code::INVALID_REQUEST, "/partition"),
        (list("before=2026-05-10T23:59:60Z"), Code::INVALID_REQUEST, "/before"),
        // Missing, invalid and unknown fields. A reason has at most 1,000 bytes.
        (act(&without("reference")), Code::INVALID_REQUEST, "reference"),
        (act(&without("rowVersion")), Code::INVALID_REQUEST, "rowVersion"),
        (act(&without("deliveryGeneration")), Code::INVALID_REQUEST, "deliveryGeneration"),
        (act(&with("disposition", json!("DELETE"))), Code::INVALID_REQUEST, "/disposition"),
        (act(&with("rowVersion", json!("1"))), Code::INVALID_REQUEST, "/rowVersion"),
        (act(&with("rowVersion", json!(-1))), Code::INVALID_REQUEST, "/rowVersion"),
        (act(&with("rowVersion", json!(1.5))), Code::INVALID_REQUEST, "/rowVersion"),
        (
            act(&with("rowVersion", json!(9_223_372_036_854_775_808_u64))),
            Code::INVALID_REQUEST,
            "range",
        ),
        (act(&with("reason", json!("a\r\nSet-Cookie: b"))), Code::INVALID_REQUEST, "/reason"),
        (act(&with("reason", json!("\u{1b}[31mred"))), Code::INVALID_REQUEST, "/reason"),
        (act(&with("reason", json!("  "))), Code::INVALID_REQUEST, "/reason"),
        (act(&with("reason", json!("x".repeat(1_001)))), Code::INVALID_REQUEST, "/reason"),
        (act(&with("reason", json!("ä".repeat(501)))), Code::INVALID_REQUEST, "1002 bytes"),
        (act(&with("horizon", json!("9999d"))), Code::INVALID_REQUEST, "horizon"),
        // Bodies that are not one plain JSON object of at most 64 KiB.
        (act(&json!([])), Code::INVALID_REQUEST, "object"),
        (raw(json, String::new()), Code::INVALID_REQUEST, "body"),
        (raw(json, "{\"a\":1,\"\\u0061\":1}".to_owned()), Code::INVALID_REQUEST, "twice"),
        (raw(json, "[".repeat(100_000)), Code::TOO_LARGE, ""),
        (raw(json, "[".repeat(10_000)), Code::INVALID_REQUEST, "deep"),
        (raw("text/plain", "{}".to_owned()), Code::NOT_JSON, ""),
        (zipped, Code::NOT_JSON, ""),
        // Invalid idempotency keys.
        (post(&dispositions, "", &decision("HOLD")), Code::KEY_MISSING, ""),
        (post(&dispositions, "a b", &decision("HOLD")), Code::KEY_MISSING, ""),
        (post(&dispositions, &"k".repeat(129), &decision("HOLD")), Code::KEY_MISSING, ""),
        // Invalid query parameters. This list has neither pending nor delivered events.
        (list("limit=-1"), Code::INVALID_REQUEST, "/limit"),
        (list("limit=0"), Code::INVALID_REQUEST, "/limit"),
        (list("state=READY"), Code::INVALID_REQUEST, "/state"),
        (list("state=DELIVERY_RECORDED"), Code::INVALID_REQUEST, "/state"),
        (list("limit=9223372036854775808"), Code::INVALID_REQUEST, "/limit"),
        (list("limit=1&limit=2"), Code::INVALID_REQUEST, "twice"),
        (list("sort=1;DROP%20TABLE%20x"), Code::INVALID_REQUEST, "sort"),
        (list("state=EXHAUSTED'--"), Code::INVALID_REQUEST, "/state"),
        (list("cursor=-1"), Code::INVALID_REQUEST, "/cursor"),
        (list("before=yesterday"), Code::INVALID_REQUEST, "/before"),
        // Unknown or malformed ids, control characters, and unknown routes and methods.
        (get(&path("nobody", "")), Code::NOT_FOUND, ""),
        (get(&path("..%2f..%2fetc%2fpasswd", "")), Code::NOT_FOUND, ""),
        (get(&path("%ff", "")), Code::NOT_FOUND, ""),
        (get(&path("%00", "")), Code::NOT_FOUND, ""),
        (get(&format!("{BASE}/inbox/a:b%00:1:1")), Code::NOT_FOUND, ""),
        (get(&format!("{BASE}/audit?operator=%00")), Code::INVALID_REQUEST, "/operator"),
        (get(&format!("{BASE}/audit?subject=a%1b")), Code::INVALID_REQUEST, "/subject"),
        (get("/internal/operations/messaging/other"), Code::NOT_FOUND, ""),
        (get("/"), Code::NOT_FOUND, ""),
        (get(&dispositions), Code::NO_SUCH_METHOD, ""),
        (post(OUTBOX, "k", &json!({})), Code::NO_SUCH_METHOD, ""),
    ] {
        let request_line = format!("{} {}", request.method(), request.uri());
        let (status, problem) = call(&router, request).await;
        let found = (status, problem["code"].as_str().unwrap_or_default());
        assert_eq!(found, (code.status(), code.as_str()), "{request_line} {named}: {problem}");
        assert!(problem["errors"].to_string().contains(named), "{request_line} {named}: {problem}");
        assert_eq!(problem["request_id"].as_str().unwrap().len(), 32);
    }
    assert_eq!(harness.store.acts(), action_count);

    // One response lists every validation error: three invalid fields, an unknown one, and the
    // missing `deliveryGeneration`, `reasonCode` and `reference`.
    let wrong = json!({ "disposition": "x", "rowVersion": -1, "reason": "", "more": 1 });
    let (_, problem) = call(&router, act(&wrong)).await;
    assert_eq!(problem["errors"].as_array().unwrap().len(), 7, "{problem}");
}

#[tokio::test]
async fn rejects_stale_invalid_and_conflicting_dispositions() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let dispositions = path(&harness.event, "/dispositions");
    let with = |disposition: &str, name: &str, value: Value| {
        let mut body = decision(disposition);
        body[name] = value;
        body
    };

    struct Case {
        body: Value,
        code: Code,
        /// A JSON pointer into the problem.
        at: &'static str,
        value: Value,
    }

    for Case { body, code, at, value } in [
        Case {
            body: with("HOLD", "rowVersion", json!(7)),
            code: Code::CHANGED,
            at: "/current/rowVersion",
            value: json!(1),
        },
        Case {
            body: with("HOLD", "deliveryGeneration", json!(2)),
            code: Code::CHANGED,
            at: "/current/deliveryGeneration",
            value: json!(1),
        },
        Case {
            body: decision("ACCEPT_LEGACY"),
            code: Code::NO_SUCH_STEP,
            at: "/current/state",
            value: json!("EXHAUSTED"),
        },
        Case {
            body: with("SKIP_WITH_GAP", "approval", Value::Null),
            code: Code::NO_APPROVAL,
            at: "/permission",
            value: Value::Null,
        },
        Case {
            body: decision("COMPENSATE"),
            code: Code::NO_COMPENSATION,
            at: "/permission",
            value: Value::Null,
        },
        Case {
            body: with("COMPENSATE", "compensatingEventId", json!(harness.event)),
            code: Code::NO_COMPENSATION,
            at: "/permission",
            value: Value::Null,
        },
    ] {
        let (status, problem) = call(&router, post(&dispositions, "k", &body)).await;
        assert_eq!((status, &problem["code"]), (code.status(), &json!(code.as_str())), "{problem}");
        assert_eq!(*problem.pointer(at).unwrap_or(&Value::Null), value, "{problem}");
    }

    // A rejected request does not use up its idempotency key. After a success, the same request
    // gets the stored response, and a different one is rejected.
    let (status, first) =
        call(&router, post(&dispositions, "k", &decision("REMEDIATE_AND_REQUEUE"))).await;
    assert_eq!((status, &first["state"]), (StatusCode::OK, &json!("READY")));

    let again =
        respond(&router, post(&dispositions, "k", &decision("REMEDIATE_AND_REQUEUE"))).await;
    assert_eq!(
        (again.body(), &again.headers()["idempotency-replayed"]),
        (&first, &"true".parse().unwrap())
    );

    let (status, _) = call(&router, post(&dispositions, "k", &decision("SKIP_WITH_GAP"))).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY);

    // An action on an in-flight event conflicts, and the response has the time to retry. The
    // requeue has started delivery generation 2.
    harness.send(&harness.event).await;
    let body = with("HOLD", "deliveryGeneration", json!(2));
    let response = respond(&router, post(&dispositions, "k2", &body)).await;
    assert_eq!(response.status(), StatusCode::CONFLICT, "{}", response.body());
    assert!(response.headers().contains_key("retry-after"));
    assert!(response.body()["current"]["inFlightUntil"].is_string());
}

#[tokio::test]
async fn concurrent_identical_requests_apply_once_and_get_the_same_response() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let (path, body) = (path(&harness.event, "/dispositions"), decision("SKIP_WITH_GAP"));
    let action_count = harness.store.acts();
    let tasks = (0..50).map(|_| {
        let (router, request) = (router.clone(), post(&path, "once", &body));
        tokio::spawn(async move { call(&router, request).await })
    });
    let tasks: Vec<_> = tasks.collect();

    let mut responses = Vec::new();
    for task in tasks {
        responses.push(task.await.unwrap());
    }
    let (status, first_body) = &responses[0];
    assert_eq!(*status, StatusCode::OK, "{first_body}");
    assert!(responses.iter().all(|response| *response == responses[0]));
    assert_eq!(harness.store.acts(), action_count + 1);
}

#[tokio::test]
async fn a_compensated_event_names_its_replacement() {
    let harness = ApiHarness::new().await;
    let owner = harness.owner("ada");
    let mut transaction = harness.store.begin();
    let mut append = Append::order("b");
    append.causation_id = Some(harness.event.clone());

    let other = transaction.append(&append).unwrap();
    transaction.commit().unwrap();
    let mut body = decision("COMPENSATE");
    body["compensatingEventId"] = json!(other);
    let act = post(&path(&harness.event, "/dispositions"), "k", &body);
    assert_eq!(call(&owner, act).await.0, StatusCode::OK);

    let (_, details) = call(&owner, get(&path(&harness.event, ""))).await;
    assert_eq!(details["compensatingEventId"], json!(other));
    assert_eq!(details["appendedBy"], LOGIN);
}

#[tokio::test]
async fn events_are_found_by_the_id_of_their_aggregate() {
    let harness = ApiHarness::new().await;
    let owner = harness.owner("ada");
    // The list has only failed events, and the harness's is of aggregate `a`.
    for (aggregate, found) in [("a", 1), ("b", 0)] {
        let list = get(&format!("{OUTBOX}?aggregate={aggregate}"));
        let (_, page) = call(&owner, list).await;
        assert_eq!(page["events"].as_array().unwrap().len(), found);
    }
}

#[tokio::test]
async fn status_caps_the_count_of_unresolved_events() {
    let harness = ApiHarness::new().await;
    let mut transaction = harness.store.begin();
    for _ in 0..10_000 {
        transaction.append(&Append::order("b")).unwrap();
    }
    transaction.commit().unwrap();

    // With the harness's three events there are 10,003.
    let (_, summary) = call(&harness.owner("ada"), get(&format!("{BASE}/standing"))).await;
    assert_eq!(summary["unresolved"], 10_000);
}

/// Each role sees the health findings that affect it.
#[tokio::test]
async fn status_includes_the_findings_visible_to_the_role() {
    let harness = ApiHarness::new().await;
    let path = format!("{BASE}/standing");
    let ada = harness.authenticated();
    let (_, summary) = call(&ada, get(&path)).await;
    assert_eq!(
        summary["findings"][0],
        json!({
            "code": "BROKER_UNAVAILABLE", "about": "brokers", "text": "brokers is unavailable", "seconds": 190,
            "runbook": "runbooks/BROKER_UNAVAILABLE.md",
        })
    );
    assert_eq!(summary["findings"].as_array().unwrap().len(), 3);
    assert_eq!(summary["recordsHeld"], 0);

    // A limited role does not see findings about other destinations or subscriptions.
    let role = Role {
        permissions: [Permission::Read].into(),
        destinations: Reach::Only([LogicalDestinationId::parse("shop-events").unwrap()].into()),
        tenants: Reach::All,
    };

    let grace = Principal::with_roles(OperatorId::parse("grace").unwrap(), [&role]);
    let (_, summary) = call(&harness.authenticated_as(grace), get(&path)).await;
    let findings = summary["findings"].as_array().unwrap();
    assert_eq!(findings.len(), 1, "{summary}");
    assert_eq!(findings[0]["about"], "brokers");
    assert_eq!(summary.get("recordsHeld"), None);

    // A CLI command that connects directly to the store has no process findings.
    let (_, summary) = call(&harness.owner("ada"), get(&path)).await;
    assert_eq!(summary["findings"], json!([]));
}

/// OpenAPI requires this, and client generators name their methods after the ids.
#[test]
fn every_operation_has_its_own_id() {
    let paths = description().paths.paths.into_values();
    let operations = paths.flat_map(|path| [path.get, path.post]).flatten();
    let mut seen = std::collections::BTreeSet::new();
    for id in operations.map(|operation| operation.operation_id.unwrap()) {
        assert!(seen.insert(id.clone()), "two operations have the id {id}");
    }
}

/// Fails when a route is added or removed, or its permissions change.
#[test]
fn every_path_declares_its_permission() {
    let description = serde_json::to_value(description()).unwrap();
    let mut declared = Vec::new();
    for (path, item) in description["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let requirements =
                operation["security"].as_array().unwrap_or_else(|| panic!("{path} declares none"));
            let scopes = requirements.last().unwrap()["token"].as_array().unwrap();
            let scopes: Vec<_> = scopes.iter().map(|scope| scope.as_str().unwrap()).collect();
            assert!(
                scopes.iter().all(|scope| Permission::from_name(scope).is_some()),
                "{path} {scopes:?}"
            );
            assert!(!scopes.is_empty(), "{path}");

            let path = path.strip_prefix("/internal/operations/messaging").unwrap();
            declared.push(format!("{method} {path}: {}", scopes.join(" ")));
        }
    }

    declared.sort();
    assert_eq!(
        declared,
        [
            "get /audit: outbox:audit",
            "get /bulk/{bulkId}: outbox:read",
            "get /bulk: outbox:read",
            "get /causes: outbox:read",
            "get /erasures/{erasureId}/offsets: outbox:read",
            "get /erasures/{erasureId}: outbox:read",
            "get /erasures: outbox:read",
            "get /history/tail: outbox:read",
            "get /history: outbox:read",
            "get /inbox/retries: outbox:read",
            "get /inbox/{record}: outbox:read",
            "get /inbox: outbox:read",
            "get /outbox/{eventId}/actions: outbox:read",
            "get /outbox/{eventId}: outbox:read",
            "get /outbox: outbox:read",
            "get /reconciliation/discrepancies: outbox:read",
            "get /reconciliation: outbox:read",
            "get /replays/{id}: outbox:read",
            "get /replays: outbox:read",
            "get /scheduled/{eventId}: outbox:read",
            "get /scheduled: outbox:read",
            "get /scopes: outbox:read",
            "get /standing: outbox:read",
            "get /status: outbox:read",
            "get /subscriptions: outbox:read",
            "get /throughput/subscriptions: outbox:read",
            "get /throughput: outbox:read",
            "get /verifications/{reportId}/events: outbox:read",
            "get /verifications/{reportId}: outbox:read",
            "get /verifications: outbox:read",
            "post /admission: outbox:control",
            "post /bulk/{bulkId}/export: outbox:read outbox:payload",
            "post /bulk/{bulkId}/steps: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /bulk: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /contracts/{contract}/compensations: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /contracts/{contract}/retire: outbox:control",
            "post /contracts/{contract}/unretire: outbox:control",
            "post /database/claim: outbox:control",
            "post /database/detach: outbox:control",
            "post /database/restore-scheduled: outbox:control",
            "post /destinations/{destination}/accept-cluster: outbox:control",
            "post /epoch: outbox:control",
            "post /erasures/{erasureId}/steps: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /erasures: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /fences: outbox:control",
            "post /handovers/{destination}/force: outbox:control",
            "post /inbox/selections: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /inbox/{record}/attempts: outbox:read outbox:payload",
            "post /inbox/{record}/dispositions: outbox:disposition outbox:disposition:destructive",
            "post /inbox/{record}/hold: outbox:disposition",
            "post /outbox/{eventId}/dispositions: outbox:disposition outbox:disposition:destructive",
            "post /outbox/{eventId}/legal-hold: outbox:read outbox:control",
            "post /outbox/{eventId}/payload: outbox:read outbox:payload",
            "post /rebindings: outbox:control",
            "post /reconciliation/acknowledge: outbox:disposition",
            "post /reconciliation/repair: outbox:disposition",
            "post /replays/{id}/steps: outbox:disposition outbox:disposition:destructive",
            "post /replays: outbox:disposition outbox:disposition:destructive",
            "post /republications: outbox:read outbox:disposition",
            "post /scheduled/{eventId}/cancel: outbox:read outbox:disposition:destructive",
            "post /scheduled/{eventId}/payload: outbox:read outbox:payload",
            "post /scheduled/{eventId}/send-now: outbox:read outbox:disposition",
            "post /selections: outbox:read outbox:disposition outbox:disposition:destructive",
            "post /subscriptions/{name}/pause: outbox:control",
            "post /subscriptions/{name}/reset: outbox:control",
            "post /subscriptions/{name}/retire: outbox:control outbox:disposition:destructive",
            "post /subscriptions/{name}/retry: outbox:disposition",
            "post /subscriptions/{name}/unpause: outbox:control",
            "post /verifications: outbox:read outbox:disposition",
        ]
    );
}

#[test]
fn error_code_reference_is_up_to_date() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/operator-codes.md");
    let mut expected = "# Operator error codes\n\n\
        The operator API, the CLI and the console report these codes. \
        A code never changes its meaning, but the message\n\
        (`detail`) can be more specific than the one below. \
        Over HTTP, an error is an RFC 9457 `application/problem+json`\n\
        document, with these members where they apply:\n\n\
        | Member | Content |\n|---|---|\n\
        | `errors` | Validation errors, each starting with the offending field, \
        query parameter or header |\n\
        | `permission` | The missing permission |\n\
        | `current` | The object's current state and version |\n\
        | `request_id` | The request's id in the server's log |\n\n\
        Errors that are worth retrying have a `Retry-After` header.\n\n\
        | Code | HTTP status | Message |\n|---|---|---|\n"
        .to_owned();

    for code in Code::ALL {
        expected +=
            &format!("| `{}` | {} | {} |\n", code.as_str(), code.status().as_u16(), code.about());
    }

    if std::env::var_os("COUNTERSIGN_UPDATE").is_some() {
        return std::fs::write(page, &expected).unwrap();
    }
    assert!(
        std::fs::read_to_string(page).unwrap_or_default() == expected,
        "docs/reference/operator-codes.md is out of date: COUNTERSIGN_UPDATE=1 cargo test -p inbound-operator-http writes it"
    );
}
