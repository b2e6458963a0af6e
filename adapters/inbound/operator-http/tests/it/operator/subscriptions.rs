//! How the API and the console explain a subscription's missing workers and dead letters, and an
//! event's failures there, on PostgreSQL.

use super::console::get_page;
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, call, get};
use domain_core::permission::Permission;
use serde_json::json;

/// An active subscription that delivers two contracts to workers.
const SUBSCRIBE: &str = "
    INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id, worker_contracts, workers_since)
    VALUES ('revenue', 'shop.events', 'revenue', '{shop.order.placed,shop.order.paid}', '2026-01-01 00:00Z');
    INSERT INTO countersign.inbox_partition (consumer_id, topic, partition, group_id, truncated, reported_at)
    VALUES ('revenue', 'shop.events', 0, 'revenue', false, now() + interval '1 hour')";
const APPEND: &str = "SELECT countersign.append('shop.order.placed', 'a', '{}'::text, \
                      event_id => 'e-1', tenant_id => 'acme')";
const REPLAY_FORM: &str = "/console/replays/count?consumer=revenue&amp;topic=shop.dead";

async fn assert_shows(database: &OperatorDatabase, path: &str, texts: &[&str]) {
    let page = get_page(&database.operator("ada"), path).await;
    for text in texts {
        assert!(page.contains(text), "{text}\n{page}");
    }
}

#[tokio::test]
async fn names_the_contracts_without_a_worker_and_since_when() {
    with_database(async |database| {
        database.execute(SUBSCRIBE).await.unwrap();
        let stopped = "INSERT INTO countersign.inbox_handler \
                       VALUES ('revenue', 'shop.order.placed', '2026-01-31 03:00Z')";
        database.execute(stopped).await.unwrap();

        // One contract never had a worker, and the other's has stopped.
        assert_eq!(
            database.read("/subscriptions").await["subscriptions"][0]["missingWorkers"],
            json!([
                { "contract": "shop.order.paid", "since": "2026-01-01T00:00:00Z" },
                { "contract": "shop.order.placed", "since": "2026-01-31T03:00:00Z" },
            ])
        );
        let row = [">No worker<", "No worker for shop.order.placed since", "2026-01-31 03:00:00"];
        assert_shows(database, "/console/inbox", &row).await;

        let running = "INSERT INTO countersign.inbox_handler \
                       VALUES ('revenue', '*', now() + interval '1 hour')";
        database.execute(running).await.unwrap();
        let page = get_page(&database.operator("ada"), "/console/inbox").await;
        assert!(page.contains(">Active<") && !page.contains("No worker"), "{page}");
    })
    .await;
}

#[tokio::test]
async fn follows_an_event_from_the_outbox_to_its_dead_letter_and_its_deletion() {
    with_database(async |database| {
        database.execute(&format!("{SUBSCRIBE}; {APPEND}")).await.unwrap();

        // Neither a pending event nor a failed one is waiting for the subscription.
        database.fail_event("failed").await;
        for event in ["e-1", "failed"] {
            let shown = database.read(&format!("/outbox/{event}")).await;
            assert_eq!(shown["subscriptions"][0]["reason"], "NOT_PUBLISHED_YET");
            let page = get_page(&database.operator("ada"), &format!("/console/events/{event}")).await;
            assert!(page.contains(">Not published yet<") && !page.contains("Not consumed"), "{page}");
        }

        // The first dead letter is of another producer, and is recorded as release 0.2.0 does it.
        database.hold_record(1).await;
        let dead_letter = "
            SET ROLE countersign_consumer;
            SELECT countersign.record_dead_letter('revenue', 0, 'foreign', 'UNREADABLE');
            SELECT countersign.record_dead_letter('revenue', 0, 'e-1', 'HANDLER_FAILED', 'answered 422', 422, 'shop.dead');
            DELETE FROM countersign.inbox_hold";
        database.execute(dead_letter).await.unwrap();

        let cause = "(HANDLER_FAILED, HTTP 422) to shop.dead";
        let replay_of_event = format!("{REPLAY_FORM}&amp;events=e-1");
        let attempts = ["attempt failed: no stock", "attempt failed: answered 422"];
        assert_shows(database, "/console/inbox", &["2 dead letters", cause, REPLAY_FORM]).await;
        assert_shows(database, "/console", &["dead-letter topic shop.dead: 2", REPLAY_FORM]).await;
        assert_shows(database, "/console/events/e-1", &[cause, &replay_of_event]).await;
        assert_shows(database, "/console/events/e-1", &attempts).await;

        let form = replay_of_event.replace("&amp;", "&");
        let filled = [r#"value="revenue""#, r#"value="shop.dead""#, r#"value="e-1""#];
        assert_shows(database, &form, &filled).await;
        let status = database.read("/status").await.to_string();
        assert!(status.contains("replay count revenue --topic shop.dead "), "{status}");

        // A role that is limited to the event's tenant sees no subscription.
        let limited = database.role(Permission::ALL, Some("acme"));
        let (status, shown) = call(&limited, get(&format!("{BASE}/outbox/e-1"))).await;
        assert!(status.is_success() && !shown.to_string().contains("revenue"), "{shown}");

        // The attempts go when retention has deleted their event.
        let kept = "SELECT reason FROM countersign.inbox_failed_attempt";
        let sweep = "SET search_path = countersign; SELECT sweep_history_index()";
        database.execute(sweep).await.unwrap();
        assert_eq!(database.texts(kept).await.len(), 2);
        let delete = "DELETE FROM countersign.outbox_event WHERE event_id = 'e-1'";
        database.execute(&format!("{delete}; {sweep}")).await.unwrap();
        assert_eq!(database.texts(kept).await, [""; 0]);
    })
    .await;
}
