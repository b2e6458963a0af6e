//! Tenants in the API and the console. `acme` and `globex` both have an order `shared-1`.

mod isolation;

use super::console::get_page;
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, get, post};
use application_core::relay::ports::{LeaseRequest, RelayStore as _};
use application_core::status::ports::{Process, ReportedFinding, StatusStore as _};
use domain_core::identity::ClaimToken;
use domain_core::permission::Permission;
use inbound_operator_http::About;
use serde_json::{Value, json};
use std::time::Duration;

/// Appends the first event of a tenant's order. The default sequence would be its position.
async fn append(database: &OperatorDatabase, tenant: &str, order: &str, id: &str) {
    let append = format!(
        "SELECT countersign.append('shop.order.placed', '{order}', '{{}}'::text, sequence => 1, event_id => '{id}',
                                   tenant_id => '{tenant}')"
    );
    database.execute(&append).await.unwrap();
}

/// Makes the events whose ids match a `LIKE` pattern several years old.
async fn backdate(database: &OperatorDatabase, ids: &str) {
    let update = format!(
        "UPDATE countersign.outbox_event SET created_at = '2020-01-01 00:00Z' WHERE event_id LIKE '{ids}'"
    );
    database.execute(&update).await.unwrap();
}

/// Lists an event as missing from its topic, as reconciliation does.
async fn lose(database: &OperatorDatabase, id: &str) {
    let insert = format!(
        "INSERT INTO countersign.outbox_discrepancy (position, destination, consumer_id, kind, event_id)
         SELECT position, 'shop-events', '', 'NOT_IN_TOPIC', event_id FROM countersign.outbox_event WHERE event_id = '{id}'"
    );
    database.execute(&insert).await.unwrap();
}

/// Registers a live relay of every destination, with these findings.
async fn start_relay(database: &OperatorDatabase, findings: &[ReportedFinding]) {
    let store = database.owners_store();
    let token = ClaimToken::from_random([1; 16]);
    let lease = LeaseRequest {
        worker: "relay-1".to_owned(),
        workers: 1,
        token,
        duration: Duration::from_mins(10),
        busy: Vec::new(),
        leaving: false,
    };
    store.lease(&lease, None).await.unwrap();

    let process = Process { token, name: lease.worker, version: "1" };
    store.report(&process, findings).await.unwrap();
}

/// A finding about `shop-events` that quotes an event of `globex`.
fn about_globex(code: &str) -> ReportedFinding {
    let about = About::Destination("shop-events".parse().unwrap());
    ReportedFinding::new(code, &about, "/globexField is missing in 7 events".to_owned(), 7_200)
}

async fn acmes_status(database: &OperatorDatabase) -> Value {
    let acme = database.role(&[Permission::Read], Some("acme"));
    call(&acme, get(&format!("{BASE}/status"))).await.1
}

fn codes(status: &Value) -> Vec<&str> {
    let problems = status["problems"].as_array().unwrap().iter();
    problems.map(|problem| problem["code"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_tenant_is_told_when_its_own_events_are_late_or_missing() {
    with_database(async |database| {
        append(database, "globex", "shared-1", "globex-1").await;
        append(database, "acme", "shared-1", "acme-1").await;
        start_relay(database, &[about_globex("RECORD_REFUSED")]).await;

        let status = acmes_status(database).await;
        assert_eq!(status["healthy"], true, "{status}");
        let mut destinations = status["destinations"].as_array().unwrap().iter();
        assert_eq!(destinations.find(|line| line["name"] == "shop-events").unwrap()["pending"], 1);

        backdate(database, "acme-1").await;
        assert_eq!(codes(&acmes_status(database).await), ["BACKLOG_AGE"]);

        lose(database, "acme-1").await;
        lose(database, "globex-1").await;
        let status = acmes_status(database).await;
        assert_eq!(codes(&status), ["EVENTS_MISSING", "BACKLOG_AGE"]);
        assert!(status["problems"][0]["text"].as_str().unwrap().starts_with("missing events: 1."));
        assert!(!status.to_string().contains("globex"), "{status}");
    })
    .await;
}

#[tokio::test]
async fn a_tenant_sees_an_outage_but_not_a_cause_in_another_tenants_event() {
    with_database(async |database| {
        let brokers = About::Whole("brokers");
        let outage =
            ReportedFinding::new("BROKER_UNAVAILABLE", &brokers, "no answer".to_owned(), 5);
        let stall = ReportedFinding { stops_relay: true, ..about_globex("RECORD_REFUSED") };
        start_relay(database, &[outage, stall]).await;

        let status = acmes_status(database).await;
        assert_eq!(codes(&status), ["BROKER_UNAVAILABLE", "DELIVERY_STALLED"]);
        assert!(!status.to_string().contains("globex"), "{status}");
    })
    .await;
}

#[tokio::test]
async fn pages_name_the_tenant_of_an_aggregate_and_keep_it_in_links() {
    with_database(async |database| {
        for tenant in ["acme", "globex"] {
            let id = format!("{tenant}-1");
            append(database, tenant, "shared-1", &id).await;
            database.hold_event(&id).await;
        }

        let router = database.operator("ada");
        for path in ["/history?aggregate=shared-1", "/events", "/scopes", "/events/globex-1"] {
            let page = get_page(&router, &format!("/console{path}")).await;
            let link = "href=\"/console/history?aggregate=shared-1&amp;tenant=globex\"";
            assert!(page.contains(link) && page.contains("of tenant globex"), "{path}: {page}");
        }

        let history = get_page(&router, "/console/history?aggregate=shared-1&tenant=globex").await;
        assert!(history.contains("globex-1") && !history.contains("acme"), "{history}");
    })
    .await;
}

#[tokio::test]
async fn a_pause_chooses_between_aggregates_of_one_id_by_the_tenant() {
    with_database(async |database| {
        append(database, "acme", "shared-1", "acme-1").await;
        append(database, "globex", "shared-1", "globex-1").await;
        let router = database.operator("ada");
        let pause = async |tenant: Option<&str>| {
            let mut body = json!({ "kind": "SCOPE", "name": "shared-1", "raised": true });
            if let Some(tenant) = tenant {
                body["tenant"] = tenant.into();
            }
            call(&router, post(&format!("{BASE}/fences"), "k", &action_body(&body))).await
        };

        let (_, problem) = pause(None).await;
        let detail = problem["errors"][0].as_str().unwrap();
        assert!(detail.contains("order shared-1 of tenant acme"), "{detail}");
        assert!(detail.contains("order shared-1 of tenant globex"), "{detail}");

        let (status, outcome) = pause(Some("globex")).await;
        assert!(status.is_success(), "{outcome}");
        assert!(database.read("/outbox/acme-1").await["keptBack"].is_null());
        assert_eq!(database.read("/outbox/globex-1").await["keptBack"]["tenant"], "globex");
        assert!(get_page(&router, "/console").await.contains("order shared-1 of tenant globex"));

        // The name that the console prints works too.
        let body =
            json!({ "kind": "SCOPE", "name": "order shared-1 of tenant acme", "raised": true });
        call(&router, post(&format!("{BASE}/fences"), "printed", &action_body(&body))).await;
        assert_eq!(database.read("/outbox/acme-1").await["keptBack"]["tenant"], "acme");
    })
    .await;
}

#[tokio::test]
async fn the_tabs_count_the_filtered_events_and_keep_the_filter() {
    with_database(async |database| {
        for (tenant, id) in [("acme", "a-1"), ("globex", "g-1"), ("globex", "g-2")] {
            append(database, tenant, id, id).await;
            database.hold_event(id).await;
        }

        let page = get_page(&database.operator("ada"), "/console/events?tenant=acme").await;
        let tab = "state=HOLD&amp;tenant=acme\">On hold <span class=\"count\" data-still>1<";
        assert!(page.contains(tab), "{page}");
    })
    .await;
}
