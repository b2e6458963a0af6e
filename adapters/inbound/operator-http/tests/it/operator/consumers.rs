//! How the API and the console show held records, on PostgreSQL. A webhook's response can quote the
//! payload (here `hunter2`), so reading it needs the payload permission. Also lists receive-only
//! consumers, which call `countersign.receive` and have no subscription.

use super::console::{FORM, get_page, respond, signed_in};
use super::database::with_database;
use crate::harness::{BASE, action_body, call, get, post};
use axum::http::{Request, StatusCode};
use domain_core::permission::Permission;
use serde_json::json;

/// The URL-encoded id (`CONSUMER:TOPIC:PARTITION:OFFSET`) of the record that `hold_record(1)`
/// stores. Its event id is `e-1`.
const RECORD: &str = "revenue%3Ashop.events%3A0%3A1";
const RECORD_TWO_FAILED_ATTEMPTS: &str = r#"UPDATE countersign.inbox_hold SET failures =
    '[{"at": "2026-01-31T03:00:00Z", "reason": "timed out"},
      {"at": "2026-01-31T03:01:00Z", "status": 422, "reason": "answered 422", "excerpt": "<b>hunter2"}]'"#;

#[tokio::test]
async fn responses_need_the_payload_permission_and_are_audited() {
    with_database(async |database| {
        database.hold_record(1).await;
        database.execute(RECORD_TWO_FAILED_ATTEMPTS).await.unwrap();

        let (page, form) =
            (format!("/console/inbox/{RECORD}"), format!("/console/inbox/{RECORD}/responses"));
        let (owner, reader) = (database.operator("ada"), database.role(&[Permission::Read], None));

        // Both see the attempt's reason, but only the owner may read its response.
        for (router, allowed) in [(&owner, true), (&reader, false)] {
            let shown = get_page(router, &page).await;
            assert_eq!(shown.contains(&format!("href=\"{form}\"")), allowed, "{shown}");
            assert!(shown.contains("answered 422") && !shown.contains("hunter2"), "{shown}");

            let read = respond(router, signed_in(Request::post(&form)), FORM).await;
            assert_eq!(read.status() == StatusCode::FORBIDDEN, !allowed, "{}", read.body());
            assert_eq!(
                read.body().contains("<pre>&lt;b&gt;hunter2</pre>"),
                allowed,
                "{}",
                read.body()
            );
            assert_eq!(read.headers()["cache-control"], "no-store");
        }

        // Only the successful read is audited as one, and no other route quotes the response.
        assert_eq!(
            database.audited("read_failed_attempts").await,
            ["ada revenue:shop.events:0:1 {}"]
        );

        for path in ["/inbox", &format!("/inbox/{RECORD}"), "/audit"] {
            assert!(!database.read(path).await.to_string().contains("hunter2"), "{path}");
        }

        // A worker's failure has the status 0, and an error instead of a response.
        for (status, heading) in [("422", "<h1>Responses</h1>"), ("0", "<h1>Errors</h1>")] {
            database.execute(&RECORD_TWO_FAILED_ATTEMPTS.replacen("422", status, 1)).await.unwrap();
            let read = respond(&owner, signed_in(Request::post(&form)), FORM).await;
            assert!(read.body().contains(heading), "{}", read.body());
        }
    })
    .await;
}

#[tokio::test]
async fn a_held_record_without_headers_takes_its_aggregate_and_contract_from_the_outbox() {
    with_database(async |database| {
        database.hold_record(1).await;
        // Remove everything from which the record itself could tell its aggregate and contract.
        let plain = "UPDATE countersign.inbox_hold \
                     SET record_value = '{}', contract_id = NULL, payload_version = NULL";
        database.execute(&format!("{plain}; {RECORD_TWO_FAILED_ATTEMPTS}")).await.unwrap();
        let details = async || database.read("/inbox").await["records"][0]["details"].take();
        let latest = json!([{ "at": "2026-01-31T03:01:00Z", "status": 422, "reason": "answered 422", "excerpt": null }]);
        assert_eq!(details().await, json!({ "aggregate": null, "contract": null, "inOutbox": false, "failures": latest }));

        let page = get_page(&database.operator("ada"), "/console/inbox").await;
        assert!(!page.contains("/console/events/e-1"), "{page}");

        // Once the outbox has an event with the record's id, the details come from there.
        let append = "SELECT countersign.append('shop.order.placed', 'a', '{}'::text, event_id \
                      => 'e-1')";
        database.execute(append).await.unwrap();
        assert_eq!(
            details().await,
            json!({ "aggregate": "order a", "contract": "shop.order.placed.v1", "inOutbox": true, "failures": latest })
        );
    })
    .await;
}

#[tokio::test]
async fn does_not_offer_to_retry_a_record_that_is_being_retried() {
    with_database(async |database| {
        database.hold_record(1).await;
        let (router, page) = (database.operator("ada"), format!("/console/inbox/{RECORD}"));
        let retry = format!("href=\"{page}/retry\"");
        assert!(get_page(&router, &page).await.contains(&retry));
        let request = action_body(&json!({ "disposition": "RETRY", "rowVersion": 1 }));
        let (status, outcome) =
            call(&router, post(&format!("{BASE}/inbox/{RECORD}/dispositions"), "k", &request))
                .await;
        assert!(status.is_success(), "{outcome}");
        assert!(!get_page(&router, &page).await.contains(&retry));
    })
    .await;
}

#[tokio::test]
async fn lists_consumers_without_a_subscription_by_their_latest_receipt() {
    with_database(async |database| {
        // `billing` has a subscription, so it is not listed. Each receipt is dated one second
        // earlier for each letter after `a` in its event id, so `m` is 12 seconds before `a`.
        let receive = "
            INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id) VALUES ('billing', 'shop.events', 'billing');
            SELECT countersign.receive_in_transaction(consumer, event, '') FROM (VALUES ('search', 'z'), ('billing', 'b'), ('mail', 'm'), ('search', 'a'))
                AS receipts (consumer, event);
            UPDATE countersign.inbox_receipt SET received_at = '2026-01-31T03:00:00Z'::timestamptz - (ascii(event_id) - 97) * interval '1 s'";

        database.execute(receive).await.unwrap();
        assert_eq!(
            database.read("/subscriptions").await["receiveOnly"],
            json!([
                { "name": "mail", "lastReceiptAt": "2026-01-31T02:59:48Z", "lastEventId": "m" },
                { "name": "search", "lastReceiptAt": "2026-01-31T03:00:00Z", "lastEventId": "a" },
            ])
        );

        let limited = database.role(Permission::ALL, Some("acme"));
        assert_eq!(call(&limited, get(&format!("{BASE}/subscriptions"))).await.1["code"], "BEYOND_ROLE");
    })
    .await;
}

#[tokio::test]
async fn record_lists_ignore_unknown_parameters_and_clamp_the_limit() {
    // With the first record, 1,001 are held and 1,001 are retrying: one more than the largest
    // page of each list. `_` stands for an unknown parameter.
    let copy_record = "INSERT INTO countersign.inbox_hold (consumer_id, effect_generation, topic, \
            partition, record_offset, scope, record_value, envelope_sha256, tenant_scope, reason, \
            trouble, retry_at) \
        SELECT consumer_id, 0, topic, partition, n, int8send(n), record_value, envelope_sha256, \
            tenant_scope, reason, CASE WHEN n <= 1001 THEN trouble END, \
            CASE WHEN n > 1001 THEN now() + interval '1 hour' END \
        FROM countersign.inbox_hold, generate_series(2, 2002) AS n";

    with_database(async |database| {
        database.hold_record(1).await;
        database.execute(copy_record).await.unwrap();

        for list in ["inbox", "inbox/retries"] {
            for (query, rows) in [
                ("_=1", 1_000),
                ("_=1&_=2&limit=7", 7),
                ("limit=5000", 1_000),
                ("limit=99999999999", 1_000),
                ("limit=0", 1),
                ("limit=-1", 1),
            ] {
                let page = database.read(&format!("/{list}?{query}")).await;
                assert_eq!(page["records"].as_array().map(Vec::len), Some(rows), "{list}?{query}");
            }

            let mistyped = get(&format!("{BASE}/{list}?failure=MISTYPED"));
            let (status, _) = call(&database.operator("ada"), mistyped).await;
            assert_eq!(status, StatusCode::BAD_REQUEST);
        }
    })
    .await;
}
