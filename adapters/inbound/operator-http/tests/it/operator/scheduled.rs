//! Finding, reading and sending scheduled events, on PostgreSQL and without a relay.

use super::console::get_page;
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, get, post};
use axum::Router;
use domain_core::permission::Permission;
use serde_json::{Value, json};

const PAYLOAD: &str = r#"{"customer": "hunter2"}"#;
/// Moves the scheduled events that are due into the outbox.
const RELEASE: &str = "SELECT countersign.release_scheduled()";

/// Schedules an event for the year 2100 under the key `remind ada@example.org`, and returns its id.
async fn schedule(database: &OperatorDatabase, tenant: &str) -> String {
    let schedule = format!(
        "SELECT countersign.schedule_by_key('remind ada@example.org', '2100-01-01 00:00Z', 'shop.order.placed', 'a', '{PAYLOAD}',
                                            tenant_id => '{tenant}')"
    );
    database.texts(&schedule).await.remove(0)
}

/// Requests an action on the scheduled event `id`, and returns the result or the error document.
async fn post_action(router: &Router, id: &str, action: &str) -> Value {
    let (path, key) = (format!("{BASE}/scheduled/{id}/{action}"), uuid::Uuid::new_v4().to_string());
    call(router, post(&path, &key, &action_body(&json!({})))).await.1
}

#[tokio::test]
async fn a_key_and_a_payload_are_visible_only_within_a_role_and_never_audited() {
    with_database(async |database| {
        let (own, other) = (schedule(database, "acme").await, schedule(database, "globex").await);
        let acme = database.role(Permission::ALL, Some("acme"));

        // A key must match exactly, and a tenant's role finds only that tenant's event.
        let by_key = "/scheduled?scheduleKey=remind+ada%40example.org";
        assert_eq!(database.read(by_key).await["count"], 2);
        assert_eq!(database.read("/scheduled?scheduleKey=remind").await["count"], 0);

        let (_, found) = call(&acme, get(&format!("{BASE}{by_key}"))).await;
        assert_eq!(found["events"], json!([database.read(&format!("/scheduled/{own}")).await]));

        // That role can neither read nor send the other tenant's event.
        assert_eq!(
            call(&acme, get(&format!("{BASE}/scheduled/{other}"))).await.1["code"],
            "NOT_FOUND"
        );
        assert_eq!(post_action(&acme, &other, "payload").await["code"], "NOT_FOUND");
        assert_eq!(post_action(&acme, &other, "send-now").await["code"], "BEYOND_ROLE");

        // Each action needs its own permission, and also the one to read.
        let reader = database.role(&[Permission::Read], None);
        for (action, permission) in
            [("payload", "outbox:payload"), ("send-now", "outbox:disposition")]
        {
            assert_eq!(post_action(&reader, &own, action).await["permission"], permission);
        }

        let without_read = database.role(&[Permission::Dispose, Permission::Destroy], None);
        for action in ["send-now", "cancel"] {
            assert_eq!(post_action(&without_read, &own, action).await["permission"], "outbox:read");
        }
        assert_eq!(post_action(&acme, &own, "payload").await["payload"], PAYLOAD);

        // The audit log has the read, by the role's operator `grace`, and the send, but neither the
        // key nor the payload.
        let audited = database.audited("read_payload").await;
        assert!(
            matches!(&audited[..], [row] if row.starts_with(&format!("grace {own} "))),
            "{audited:?}"
        );

        post_action(&database.operator("ada"), &own, "send-now").await;
        let audit = database.read("/audit").await.to_string();
        assert!(audit.contains("send_scheduled_now"), "{audit}");
        assert!(!audit.contains("example.org") && !audit.contains("hunter2"), "{audit}");

        // The database returns no document to a transaction that has not audited the read.
        let unaudited = format!(
            "SET ROLE countersign_operator; DO $$ BEGIN ASSERT \
             countersign.scheduled_document('{own}') IS NULL; END $$"
        );
        database.execute(&unaudited).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn send_now_keeps_the_envelope_and_is_refused_for_a_due_sent_or_suspended_event() {
    with_database(async |database| {
        let (sent, suspended) =
            (schedule(database, "acme").await, schedule(database, "globex").await);
        let router = database.operator("ada");
        // Each event's id and bytes, with `sent` first.
        let envelopes = async |table| {
            let read = format!(
                "SELECT event_id || envelope_bytes::text FROM countersign.{table} \
                 ORDER BY event_id <> '{sent}'"
            );
            database.texts(&read).await
        };

        let offers_send_now = async |id| {
            get_page(&router, &format!("/console/scheduled/{id}")).await.contains("/send-now\"")
        };

        // The first send makes the event due, and a second changes nothing.
        let before = envelopes("outbox_scheduled").await;
        assert!(offers_send_now(&sent).await);
        assert_eq!(
            post_action(&router, &sent, "send-now").await["contract"],
            "shop.order.placed.v1"
        );
        assert!(!offers_send_now(&sent).await);
        assert_eq!(post_action(&router, &sent, "send-now").await["code"], "UNCHANGED");

        // It enters the outbox with the same bytes, and is then no longer scheduled.
        database.execute(RELEASE).await.unwrap();
        assert_eq!(envelopes("outbox_event").await, before[..1]);
        assert_eq!(post_action(&router, &sent, "send-now").await["code"], "NOT_FOUND");

        // Detaching the outbox suspends the events that are still scheduled.
        database.execute("SELECT countersign.detach_outbox()").await.unwrap();
        assert!(!offers_send_now(&suspended).await);
        assert_eq!(post_action(&router, &suspended, "send-now").await["code"], "NO_SUCH_STEP");

        let event = database.read(&format!("/scheduled/{suspended}")).await;
        assert_eq!([&event["state"], &event["dueAt"]], ["SUSPENDED", "2100-01-01T00:00:00Z"]);
        assert_eq!(database.audited("send_scheduled_now").await.len(), 1);
    })
    .await;
}
