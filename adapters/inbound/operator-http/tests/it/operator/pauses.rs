//! A paused aggregate is listed and audited under its name, although only its ordering key is
//! stored, and loses that name when it is erased.

use super::console::get_page;
use super::database::{OperatorDatabase, with_database};
use super::erasure::{append, erase, post_action};
use crate::harness::{BASE, action_body, call, get, post};
use axum::Router;
use domain_core::permission::Permission;
use serde_json::{Value, json};

const NAME: &str = "order o-1 of tenant acme";

async fn set_paused(database: &OperatorDatabase, raised: bool) {
    let pause = json!({ "kind": "SCOPE", "name": "o-1", "raised": raised });
    post_action(database, "ada", "/fences", &format!("pause-{raised}"), pause).await;
}

async fn read(router: &Router, path: &str) -> Value {
    let (status, body) = call(router, get(&format!("{BASE}{path}"))).await;
    assert!(status.is_success(), "{path}: {body}");
    body
}

/// The stored names of the actions that a query of the audit log finds.
async fn actions(router: &Router, query: &str) -> Vec<String> {
    let page = read(router, &format!("/audit?{query}")).await;
    let rows = page["rows"].as_array().unwrap();
    rows.iter().map(|row| row["act"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_paused_aggregate_is_listed_and_audited_by_name_until_it_is_erased() {
    with_database(async |database| {
        append(database, "e-1", "o-1", "acme").await;
        let ada = database.operator("ada");
        let auditor = database.role(&[Permission::Audit], None);
        set_paused(database, true).await;

        // No event is parked, because no relay runs.
        let page = get_page(&ada, "/console/scopes").await;
        assert!(page.contains(">o-1</a>") && page.contains("acme"), "{page}");
        for (tenant, expected) in [("acme", json!("order o-1")), ("other", Value::Null)] {
            let list = read(&database.role(&[Permission::Read], Some(tenant)), "/scopes").await;
            assert_eq!(list["paused"][0]["aggregate"], expected, "{list}");
            assert_eq!(list["paused"].is_null(), expected.is_null(), "{list}");
        }

        // The name outlasts the pause.
        set_paused(database, false).await;
        assert!(read(&ada, "/scopes").await["paused"].is_null());
        let page = get_page(&ada, "/console/audit").await;
        assert_eq!(page.matches(&format!(">{NAME}</a>")).count(), 2, "{page}");

        // The auditor's attempts are denied, and audited as such.
        for (path, body) in [
            ("fences", json!({ "kind": "EVERYTHING", "raised": true })),
            ("admission", json!({ "frozen": true })),
        ] {
            call(&auditor, post(&format!("{BASE}/{path}"), path, &action_body(&body))).await;
        }
        for (query, expected) in [
            ("subject=o-1", &["raise_fence", "lift_fence"][..]),
            ("subject=order+o-1", &["raise_fence", "lift_fence"]),
            ("subject=order+o-1+of+tenant+acme", &["raise_fence", "lift_fence"]),
            ("subject=order+o-1+of+tenant+other", &[]),
            ("subject=invoice+o-1", &[]),
            ("action=Pause+publishing", &["raise_fence"]),
            ("action=unpause+Publishing", &["lift_fence"]),
            ("action=denied", &["denied", "denied"]),
            ("action=Denied:+Pause+publishing", &["denied"]),
        ] {
            assert_eq!(actions(&ada, query).await, expected, "{query}");
        }

        // An aggregate's id needs the permission to read events.
        assert!(!read(&auditor, "/audit").await.to_string().contains("o-1"));
        assert!(actions(&auditor, "subject=o-1").await.is_empty());

        erase(database, "erasure-1", json!({ "aggregate": "o-1" })).await;
        assert!(!read(&ada, "/audit").await.to_string().contains("o-1"));
        assert_eq!(actions(&ada, "action=Request+erasure").await, ["request_erasure"]);
    })
    .await;
}
