//! An erasure takes an aggregate as the console prints it, and its pages describe its current
//! state.

use super::console::{get_page, respond, signed_in};
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, post};
use application_core::history::ports::erasure::ErasureStore;
use axum::http::Request;
use domain_core::permission::Permission;
use serde_json::{Value, json};

pub(super) async fn append(database: &OperatorDatabase, id: &str, aggregate: &str, tenant: &str) {
    let append = format!(
        "SELECT countersign.append('shop.order.placed', '{aggregate}', '{{}}'::text, \
                                   event_id => '{id}', tenant_id => '{tenant}')"
    );
    database.execute(&append).await.unwrap();
}

/// Takes an action through the API, and asserts that it succeeds.
pub(super) async fn post_action(
    database: &OperatorDatabase,
    operator: &str,
    path: &str,
    key: &str,
    members: Value,
) {
    let request = post(&format!("{BASE}{path}"), key, &action_body(&members));
    let (status, outcome) = call(&database.operator(operator), request).await;
    assert!(status.is_success(), "{path}: {outcome}");
}

pub(super) async fn erase(database: &OperatorDatabase, id: &str, subject: Value) {
    preview(database, id, subject).await;
    start(database, id).await;
    advance(database).await;
}

async fn preview(database: &OperatorDatabase, id: &str, subject: Value) -> Value {
    post_action(database, "ada", "/erasures", id, subject).await;
    advance(database).await;
    database.read(&format!("/erasures/{id}")).await
}

async fn start(database: &OperatorDatabase, id: &str) {
    let steps = format!("/erasures/{id}/steps");
    post_action(database, "bob", &steps, "approve", json!({ "step": "APPROVE" })).await;

    let apply = json!({ "step": "APPLY", "discardUndelivered": true });
    post_action(database, "ada", &steps, "apply", apply).await;
}

/// Does the work of the background job.
async fn advance(database: &OperatorDatabase) {
    while ErasureStore::advance(&*database.store, None).await.unwrap() {}
}

#[tokio::test]
async fn erases_an_aggregate_that_is_named_with_its_type() {
    with_database(async |database| {
        for (id, aggregate) in [("e-1", "o-1"), ("e-2", "o-2"), ("e-3", "order o-2")] {
            append(database, id, aggregate, "acme").await;
        }
        let schedule = "SELECT countersign.schedule('2100-01-01T00:00:00Z', 'shop.order.placed', 'o-3', '{}'::text)";
        database.execute(schedule).await.unwrap();

        // Each case has the request's aggregate and type, and the preview's with its events.
        for (id, [aggregate, aggregate_type], expected) in [
            ("typed", [json!("order o-1"), Value::Null], json!(["o-1", "order", 1])),
            ("twice", [json!("order o-1"), json!("order")], json!(["o-1", "order", 1])),
            ("scheduled", [json!("order o-3"), Value::Null], json!(["o-3", "order", 1])),
            ("literal", [json!("order o-2"), Value::Null], json!(["order o-2", null, 1])),
            ("other", [json!("invoice o-1"), Value::Null], json!(["invoice o-1", null, 0])),
            ("differs", [json!("order o-1"), json!("invoice")], json!(["order o-1", "invoice", 0])),
        ] {
            let subject = json!({ "aggregate": aggregate, "aggregateType": aggregate_type });
            let found = preview(database, id, subject).await;
            let found = json!([found["aggregate"], found["aggregateType"], found["preview"]["events"]]);
            assert_eq!(found, expected, "{id}");
        }

        // A tenant in the text limits the erasure, but cannot replace the request's own.
        append(database, "e-4", "o-2", "globex").await;
        for (id, tenant, expected) in [
            ("qualified", Value::Null, json!(["globex", 1])),
            ("foreign", json!("acme"), json!(["acme", 0])),
        ] {
            let subject = json!({ "aggregate": "order o-2 of tenant globex", "tenant": tenant });
            let found = preview(database, id, subject).await;
            assert_eq!(json!([found["tenant"], found["preview"]["events"]]), expected, "{id}");
        }

        // The preview's advice names the form's field, and ends when the erasure starts.
        let ada = database.operator("ada");
        let advise = r#"UPDATE countersign.outbox_erasure SET remaining = countersign.awaited_notes('{"billing": 1}', true)"#;
        database.execute(advise).await.unwrap();
        let page = get_page(&ada, "/console/erasures/typed").await;
        assert!(page.contains("or apply with &quot;Discard undelivered events&quot;"), "{page}");

        start(database, "typed").await;
        let running = database.read("/erasures/typed").await;
        assert_eq!(json!([running["state"], running["remaining"]]), json!(["RUNNING", []]));

        // Only a role that could see the event learns of its erasure.
        advance(database).await;
        for (tenant, is_shown) in [("acme", true), ("other", false)] {
            let role = database.role(&[Permission::Read], Some(tenant));
            let page = respond(&role, signed_in(Request::get("/console/events/e-1")), "").await;
            assert_eq!(page.status(), 404);
            for part in ["<h1>Erased event</h1>", "href=\"/console/erasures/typed\""] {
                assert_eq!(page.body().contains(part), is_shown, "{}", page.body());
            }
        }

        let found = respond(&ada, signed_in(Request::get("/console/search?q=e-1")), "").await;
        assert_eq!(found.headers()["location"], "/console/events/e-1");

        // A step that comes too late is rejected in words.
        let cancel = signed_in(Request::post("/console/erasures/typed/cancel"));
        let page = respond(&ada, cancel, "key=late&reference=INC-1&reason=late").await.into_body();
        assert!(page.contains("does not allow this action") && !page.contains("is DONE"), "{page}");
    })
    .await;
}
