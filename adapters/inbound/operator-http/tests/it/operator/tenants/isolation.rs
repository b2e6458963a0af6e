//! A role that is limited to `acme` gets the same responses from two databases that differ only in
//! the data of `globex`.

use super::super::console::{respond, signed_in};
use super::{OperatorDatabase, about_globex, append, backdate, lose, start_relay, with_database};
use crate::harness::{BASE, action_body, call, get, post};
use application_core::status::ports::ReportedFinding;
use axum::Router;
use axum::http::{Request, StatusCode};
use domain_core::permission::Permission;
use inbound_operator_http::About;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The ids for each parameter of a path: one of each tenant, where they have such an object.
const IDS: [(&str, &[&str]); 9] = [
    ("{eventId}", &["acme-1", "acme-held", "globex-held", "globex-later"]),
    ("{bulkId}", &["globex-bulk"]),
    ("{erasureId}", &["globex-erasure"]),
    ("{record}", &["revenue:shop.events:0:1"]),
    ("{contract}", &["shop.order.placed"]),
    ("{destination}", &["shop-events"]),
    ("{name}", &["revenue"]),
    ("{id}", &["globex-replay"]),
    ("{reportId}", &["globex-report"]),
];

/// The console's pages that none of `acme`'s pages links to.
const UNLINKED_PAGES: [&str; 13] = [
    "/console/audit",
    "/console/bulk/globex-bulk",
    "/console/erasures/globex-erasure",
    "/console/events/globex-held",
    "/console/events?tenant=globex",
    "/console/history?aggregate=shared-1",
    "/console/inbox",
    "/console/inbox/revenue:shop.events:0:1",
    "/console/recovery",
    "/console/replays",
    "/console/scheduled/globex-later",
    "/console/search?q=globex-held",
    "/console/search?q=shared-1",
];

#[tokio::test]
async fn no_response_depends_on_another_tenants_data() {
    let (alone, shared) = tokio::join!(responses(false), responses(true));

    assert_eq!(Vec::from_iter(alone.keys()), Vec::from_iter(shared.keys()));
    let different = alone.iter().filter(|(request, response)| **response != shared[*request]);
    let different =
        different.map(|(request, response)| format!("{request}:\n{response}\n{}", shared[request]));
    let different = Vec::from_iter(different);
    assert!(different.is_empty(), "{}", different.join("\n\n"));

    // The role does see its own data.
    assert!(alone["GET /standing"].contains(r#""unresolved":2"#), "{}", alone["GET /standing"]);
    assert!(alone["/console/events/acme-held"].starts_with("200"));
}

/// The responses to `acme`'s role, by request.
async fn responses(has_globex: bool) -> BTreeMap<String, String> {
    let mut responses = BTreeMap::new();
    with_database(async |database| {
        let findings = if has_globex { add_globex(database).await } else { Vec::new() };
        append(database, "acme", "shared-1", "acme-1").await;
        append(database, "acme", "own-1", "acme-held").await;
        database.hold_event("acme-held").await;
        start_relay(database, &findings).await;

        let acme = database.role(Permission::ALL, Some("acme"));
        responses.extend(pages(&acme).await);
        responses.extend(routes(&acme, "get").await);
        responses.extend(routes(&acme, "post").await);
    })
    .await;
    responses
}

/// Adds old pending events, a failed, a missing and a scheduled one, a pause, previews and a held
/// record. Returns the findings that a relay would have.
async fn add_globex(database: &OperatorDatabase) -> Vec<ReportedFinding> {
    for (order, id) in [("shared-1", "globex-1"), ("g-2", "globex-2"), ("g-3", "globex-held")] {
        append(database, "globex", order, id).await;
    }
    database.hold_event("globex-held").await;
    backdate(database, "globex-%").await;
    lose(database, "globex-1").await;
    database.hold_record(1).await;
    let schedule = "SELECT countersign.schedule('2100-01-01 00:00Z'::timestamptz, 'shop.order.placed', 'shared-1', '{}'::text,
                                                event_id => 'globex-later', tenant_id => 'globex')";
    database.execute(schedule).await.unwrap();

    for (path, key, body) in [
        ("/fences", "idle", json!({ "kind": "SCOPE", "name": "a".repeat(64), "raised": true })),
        ("/fences", "pause", json!({ "kind": "SCOPE", "name": "g-2", "raised": true })),
        (
            "/bulk",
            "globex-bulk",
            json!({ "disposition": "REMEDIATE_AND_REQUEUE", "events": { "tenants": ["globex"] } }),
        ),
        ("/erasures", "globex-erasure", json!({ "tenant": "globex" })),
    ] {
        let request = post(&format!("{BASE}{path}"), key, &action_body(&body));
        let (status, outcome) = call(&database.operator("ada"), request).await;
        assert!(status.is_success(), "{path}: {outcome}");
    }

    let whole =
        |code, about| ReportedFinding::new(code, &About::Whole(about), "globex".to_owned(), 7_200);
    vec![
        about_globex("CONTRACT_FAILING"),
        about_globex("RECORD_REFUSED"),
        about_globex("A_LATER_RELEASES_CODE"),
        whole("TROUBLE", "outbox"),
        whole("BACKLOG_AGE", "backlog"),
        whole("BACKLOG_EVENTS", "backlog"),
        whole("DELIVERY_STALLED", "scheduled events"),
    ]
}

/// Requests every route of the OpenAPI description that has this method.
async fn routes(router: &Router, method: &str) -> Vec<(String, String)> {
    let description = serde_json::to_value(inbound_operator_http::api::description()).unwrap();
    let described = description["paths"].as_object().unwrap().iter();

    let mut responses = Vec::new();
    for (template, _) in described.filter(|(_, item)| item.get(method).is_some()) {
        let template = template.strip_prefix(BASE).unwrap();
        let paths = match IDS.iter().find(|(parameter, _)| template.contains(parameter)) {
            Some((parameter, ids)) => {
                ids.iter().map(|id| template.replace(parameter, id)).collect()
            }
            None => vec![template.to_owned()],
        };

        for path in paths {
            assert!(!path.contains('{'), "add the parameter of {path} to IDS");
            let url = format!("{BASE}{path}");
            let key = format!("key-{}", responses.len());
            let request = match method {
                "get" => get(&url),
                _ => post(&url, &key, &action_body(&members(template))),
            };

            let (status, mut body) = call(router, request).await;
            assert_ne!(status, StatusCode::TOO_MANY_REQUESTS);
            // A tail's cursor consists of the server's transaction ids.
            if template == "/history/tail" {
                body["next_cursor"].take();
            }
            let name = format!("{} {path}", method.to_uppercase());
            responses.push((name, masked(&format!("{status} {body}"))));
        }
    }
    responses
}

/// The members of a valid request to the actions that a tenant's role can take.
fn members(template: &str) -> Value {
    match template {
        "/bulk" => json!({ "disposition": "REMEDIATE_AND_REQUEUE" }),
        "/bulk/{bulkId}/steps" | "/erasures/{erasureId}/steps" => json!({ "step": "CANCEL" }),
        "/erasures" => json!({ "aggregate": "shared-1", "tenant": "acme" }),
        "/fences" => json!({ "kind": "SCOPE", "name": "shared-1", "raised": true }),
        "/outbox/{eventId}/dispositions" => {
            json!({ "disposition": "REMEDIATE_AND_REQUEUE", "deliveryGeneration": 1, "rowVersion": 1 })
        }
        "/outbox/{eventId}/legal-hold" => json!({ "held": true }),
        "/republications" => json!({ "events": { "aggregate": "shared-1" } }),
        _ => json!({}),
    }
}

/// Reads every console page that can be reached from the overview, except the runbooks. Of the
/// links that differ only in their query, it follows the first.
async fn pages(router: &Router) -> Vec<(String, String)> {
    let mut unread = Vec::from(UNLINKED_PAGES.map(str::to_owned));
    unread.push("/console".to_owned());

    let mut seen = BTreeSet::new();
    let mut pages = Vec::new();
    while let Some(path) = unread.pop() {
        let (head, page) = respond(router, signed_in(Request::get(&path)), "").await.into_parts();
        assert_ne!(head.status, StatusCode::TOO_MANY_REQUESTS);

        let links = page
            .split("<a ")
            .filter_map(|tag| tag.split_once("href=\"")?.1.split(['"', '#']).next());
        let links =
            links.filter(|link| link.starts_with("/console") && !link.contains("/runbooks"));
        let new_links =
            links.filter(|link| seen.insert(link.split('?').next().unwrap().to_owned()));
        unread.extend(new_links.map(|link| link.replace("&amp;", "&")));

        pages.push((
            path,
            masked(&format!("{} {:?} {page}", head.status, head.headers.get("location"))),
        ));
    }
    pages
}

/// Replaces the values that differ between any two runs: recent times, short ages, generated ids
/// and positions in the outbox. The times and ages of `globex` are years old, and stay.
fn masked(text: &str) -> String {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-:._".contains(c);
    let mut masked = String::new();
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
        masked += &rest[..start];
        rest = &rest[start..];
        let (word, after) = rest.split_at(rest.find(|c| !is_part(c)).unwrap_or(rest.len()));

        let has = |at: usize, separator: u8| word.as_bytes().get(at) == Some(&separator);
        let is_time = word.starts_with(|c: char| c.is_ascii_digit())
            && ((has(4, b'-') && has(7, b'-') && !word.starts_with("2020")) || has(2, b':'));
        let is_age = word.parse().is_ok_and(|seconds: u32| seconds < 600)
            && (masked.ends_with("econds\":")
                || after.starts_with(" s<")
                || after.starts_with(" s "));
        let is_id = word.len() >= 32 || masked.ends_with("\"position\":");
        masked += if is_time || is_age || is_id { "*" } else { word };
        rest = after;
    }
    masked + rest
}
