//! The console's lists and search. An action applies only to the selected rows, in the versions
//! that were displayed: `row.ID=1.7` selects an event at delivery generation 1 and row version 7.
//!
//! The harness has one failed event, of the aggregate `order a`, in version `1.1`. `FORM` is a form
//! body with the idempotency key `k`, the ticket `INC-1` and the reason `it is a test`. A held
//! record's id is `CONSUMER:TOPIC:PARTITION:OFFSET`.

use super::{FORM, get_page, respond, signed_in};
use crate::harness::ApiHarness;
use application_core::inbox::ports::Inbox as _;
use application_core::operator::ports::OperatorView as _;
use application_core::operator::{Principal, Reach, Role};
use axum::http::{Request, StatusCode};
use conformance::suite::Append;
use conformance::suite::inbox::{consumer, event};
use domain_core::delivery::State;
use domain_core::identity::{EventId, LogicalDestinationId, OperatorId};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::permission::Permission;

/// Fails the first event of another aggregate, and returns its id.
async fn fail_another(harness: &ApiHarness, aggregate: &str) -> String {
    let mut transaction = harness.store.begin();
    let event = transaction.append(&Append::order(aggregate)).unwrap();
    transaction.commit().unwrap();
    harness.exhaust(&event).await;
    event
}

async fn state_of(harness: &ApiHarness, event: &str) -> State {
    let event = EventId::parse(event).unwrap();
    let details = harness.store.event_details(&event).await.unwrap().unwrap();
    details.delivery.state
}

#[tokio::test]
async fn lists_aggregate_ids_and_state_counts_below_the_actions() {
    let harness = ApiHarness::new().await;
    fail_another(&harness, "<b>&co").await;
    let page = get_page(&harness.authenticated(), "/console/events?failure=RECORD_TOO_LARGE").await;
    for part in [
        "href=\"/console/history?aggregate=%3Cb%3E%26co\"",
        ">&lt;b&gt;&amp;co</a>",
        "Exhausted <span class=\"count\" data-still>2<",
        "Skipped <span class=\"count\">0<",
        &format!("name=\"row.{}\" value=\"1.1\"", harness.event),
    ] {
        assert!(page.contains(part), "{part}\n{page}");
    }

    let above = page.split_once("<table").unwrap().0;
    for action in
        ["/console/selected/events/requeue\"", "/console/select/skip?failure=RECORD_TOO_LARGE\""]
    {
        assert!(above.contains(action), "{action}\n{above}");
    }
}

#[tokio::test]
async fn applies_an_action_once_to_the_selected_events_only() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let stale = fail_another(&harness, "b").await;
    let unselected = fail_another(&harness, "c").await;
    let form = format!(
        "/console/selected/events/hold?row.{}=1.1&row.{stale}=1.7&row.gone=1.1",
        harness.event
    );
    let page = get_page(&router, &form).await;
    assert!(page.contains(&format!(" {}@1.1", harness.event)), "{page}");

    // Both submissions report the same: one row changed, one in another version, and one unknown.
    for _ in 0..2 {
        let page = respond(&router, signed_in(Request::post(&form)), FORM).await.into_body();
        for part in ["Changed 1 of 3 events", "CHANGED", "NOT_FOUND"] {
            assert!(page.contains(part), "{part}\n{page}");
        }
    }
    assert_eq!(state_of(&harness, &harness.event).await, State::Hold);
    assert_eq!(state_of(&harness, &stale).await, State::Exhausted);
    assert_eq!(state_of(&harness, &unselected).await, State::Exhausted);
}

#[tokio::test]
async fn skips_one_selected_event_with_an_approval_reference() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let form = format!("/console/selected/events/skip?row.{}=1.1", harness.event);
    let submit = async |body: &str| respond(&router, signed_in(Request::post(&form)), body).await;
    let unapproved = submit(FORM).await;
    assert_eq!(unapproved.status(), StatusCode::UNPROCESSABLE_ENTITY);
    assert!(unapproved.body().contains("value=\"it is a test\""));
    assert_eq!(state_of(&harness, &harness.event).await, State::Exhausted);

    submit(&format!("{FORM}&approval=CHG-1")).await;
    assert_eq!(state_of(&harness, &harness.event).await, State::Skipped);
}

#[tokio::test]
async fn rejects_an_empty_or_oversized_selection() {
    let router = ApiHarness::new().await.authenticated();
    let too_many: String = (0..101).map(|n| format!("row.e-{n}=1.1&")).collect();
    for (query, problem) in [("", "No rows are selected"), (too_many.as_str(), "limit is 100")] {
        let path = format!("/console/selected/events/requeue?{query}");
        let response = respond(&router, signed_in(Request::post(path)), FORM).await;
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
        assert!(response.body().contains(problem), "{}", response.body());
    }
}

#[tokio::test]
async fn pages_held_records_and_retries_the_selected_ones() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let max_stored_records = 1_000;
    let inbox = harness.store.inboxes.inbox(&consumer("revenue"), max_stored_records);
    let failure = Trouble::new(TroubleClass::HandlerFailed, "no stock");
    for offset in 1..=101 {
        let record = event(&format!("e-{offset}"), &format!("k-{offset}"), offset).record;
        inbox.hold(&record, &failure).await.unwrap();
    }

    // A page has 100 rows, and the cursor `0-100` leads to the second. A name must match exactly.
    for (query, rows) in
        [("", 100), ("cursor=0-100", 1), ("subscription=revenue", 100), ("subscription=rev", 0)]
    {
        let page = get_page(&router, &format!("/console/inbox?{query}")).await;
        assert_eq!(page.matches("type=\"checkbox\"").count(), rows, "{query}");
    }

    let form = "/console/selected/records/retry?row.revenue:shop.events:0:1=1&row.revenue:shop.events:0:2=1";
    let page = respond(&router, signed_in(Request::post(form)), FORM).await;
    assert!(page.body().contains("Changed 2 of 2 records"), "{page:?}");

    let mut released = 0;
    for query in ["", "cursor=0-100"] {
        let page = get_page(&router, &format!("/console/inbox?{query}")).await;
        released += page.matches("data-state=\"RETRYING\"").count();
    }
    assert_eq!(released, 2);
}

#[tokio::test]
async fn search_opens_the_only_match_and_lists_several() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let event = &harness.event;
    // This creates the bulk action `k`, and an audit row with the ticket `INC-1`.
    let preview = signed_in(Request::post("/console/select/requeue"));
    respond(&router, preview, FORM).await;

    let details = harness.store.event_details(&EventId::parse(event).unwrap()).await;
    let ordering_key = details.unwrap().unwrap().key;
    for (text, page) in [
        (event.as_str(), format!("/console/events/{event}")),
        ("+a+", "/console/events?aggregate=a".to_owned()),
        ("order+a", "/console/events?aggregate=a".to_owned()),
        (ordering_key.as_str(), "/console/events?aggregate=a".to_owned()),
        ("k", "/console/bulk/k".to_owned()),
        ("INC-1", "/console/audit?reference=INC-1".to_owned()),
    ] {
        let search = signed_in(Request::get(format!("/console/search?q={text}")));
        let found = respond(&router, search, "").await;
        assert_eq!(found.status(), StatusCode::SEE_OTHER, "{text}");
        assert_eq!(found.headers()["location"], page, "{text}");
    }

    // Now `k` is also an aggregate's id.
    fail_another(&harness, "k").await;
    let several = get_page(&router, "/console/search?q=k").await;
    assert!(several.contains(">Aggregate</a>") && several.contains(">Bulk action</a>"));

    // A route's name, markup, a relative path, a NUL and an overlong id all match nothing.
    for text in ["retries", "%3Cb%3E", "..%2Faudit", "%00", &"x".repeat(2_000)] {
        let page = get_page(&router, &format!("/console/search?q={text}")).await;
        assert!(page.contains("Nothing has the id") && !page.contains("<b>"), "{page}");
    }
}

#[tokio::test]
async fn search_by_a_limited_role_reveals_nothing() {
    let harness = ApiHarness::new().await;
    let role = Role {
        permissions: [Permission::Read].into(),
        destinations: Reach::Only([LogicalDestinationId::parse("mail").unwrap()].into()),
        tenants: Reach::All,
    };

    let limited = Principal::with_roles(OperatorId::parse("grace").unwrap(), [&role]);
    let router = harness.authenticated_as(limited);
    for text in ["a", &harness.event, "revenue:shop.events:0:1", "INC-1"] {
        let page = get_page(&router, &format!("/console/search?q={text}")).await;
        assert!(page.contains("Nothing has the id"), "{page}");
    }
}
