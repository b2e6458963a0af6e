//! The two-person rule: one person cannot both approve and carry out a destructive action, whatever
//! the interface.
//!
//! The names `local:ada@one`, `local:ada@two` (one system user on two hosts) and `Ada@example.com`
//! count as one person. A request's idempotency key becomes the id of the bulk action, erasure or
//! replay that it creates; the console's test form, `FORM`, has the key `k`.
//!
//! A selection names each item with the version that the operator saw, as `row.ID=VERSION` in the
//! console and `ID@VERSION` in the API. An event's version is `GENERATION.ROW_VERSION`, which is
//! `1.1` after `fail_event`. A held record's id is `CONSUMER:TOPIC:PARTITION:OFFSET`, and its
//! version is 1 after `hold_record`.

use super::console::{FORM, get_page, respond, signed_in};
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, post};
use application_core::debezium::cutover::{
    Context, CutoverObserver, Error, Event, Outcome, Procedure, Runner, Step, StepError,
};
use application_core::operator::ports::ActionContext;
use application_core::operator::{Principal, Reach};
use axum::Router;
use axum::http::{Request, StatusCode};
use conformance::time::ManualTime;
use serde_json::{Value, json};
use std::sync::Arc;

/// Posts a request, and returns its error code or `OK`.
async fn post_for_code(router: &Router, path: &str, key: &str, members: &Value) -> String {
    let (_, body) = call(router, post(&format!("{BASE}{path}"), key, &action_body(members))).await;
    body["code"].as_str().unwrap_or("OK").to_owned()
}

/// Takes a step of the bulk action, erasure or replay at `path`, and returns its error code or
/// `OK`.
async fn step(database: &OperatorDatabase, operator: &str, path: &str, step: &str) -> String {
    let (router, key) = (database.operator(operator), uuid::Uuid::new_v4().to_string());
    post_for_code(&router, &format!("{path}/steps"), &key, &json!({ "step": step })).await
}

async fn state(database: &OperatorDatabase, event: &str) -> Value {
    database.read(&format!("/outbox/{event}")).await["state"].take()
}

/// The audit row that denies `action` to `operator`, who is the same person as `earlier`.
fn self_approval(operator: &str, subject: &str, action: &str, earlier: &str) -> String {
    format!(
        r#"{operator} {subject} {{"act":"{action}","why":"self-approval: the same person as {earlier}"}}"#
    )
}

/// Submits a console form twice with a typed approval, and expects the bulk action `k` each time.
async fn submit_selection(router: &Router, form: &str) {
    for _ in 0..2 {
        let body = format!("{FORM}&approval=me");
        let response = respond(router, signed_in(Request::post(form)), &body).await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER, "{response:?}");
        let location = response.headers()["location"].to_str().unwrap();
        assert!(location.starts_with("/console/bulk/k?"), "{location}");
    }
}

#[tokio::test]
async fn skipping_several_selected_events_needs_a_second_operator() {
    with_database(async |database| {
        for id in ["e-1", "e-2", "stale", "other"] {
            database.fail_event(id).await;
        }

        let ada = database.operator("ada");
        // `stale` is selected in the wrong version, and `gone` does not exist.
        let form =
            "/console/selected/events/skip?row.e-1=1.1&row.e-2=1.1&row.stale=1.7&row.gone=1.1";
        let page = get_page(&ada, form).await;
        assert!(page.contains("the action applies to 2"), "{page}");
        assert!(!page.contains("name=\"approval\""), "{page}");

        // Ada cannot start it without an approval, so the events stay on hold.
        submit_selection(&ada, form).await;
        assert_eq!(step(database, "ada", "/bulk/k", "APPLY").await, "NO_APPROVAL");
        database.finish_bulk_actions().await;
        assert_eq!(state(database, "e-1").await, "HOLD");

        // Bob sees who requested what, and approves. Only the two valid selections are skipped.
        let review = get_page(&database.operator("bob"), "/console/bulk/k").await;
        for part in
            ["Requested</dt><dd>by <strong>ada", "/console/events/e-1\"", "/console/events/e-2\""]
        {
            assert!(review.contains(part), "{part}\n{review}");
        }
        assert_eq!(step(database, "bob", "/bulk/k", "APPROVE").await, "OK");
        assert_eq!(step(database, "ada", "/bulk/k", "APPLY").await, "OK");

        database.finish_bulk_actions().await;
        for (event, expected) in
            [("e-1", "SKIPPED"), ("e-2", "SKIPPED"), ("stale", "HOLD"), ("other", "HOLD")]
        {
            assert_eq!(state(database, event).await, expected, "{event}");
        }
    })
    .await;
}

#[tokio::test]
async fn skipping_several_selected_records_needs_a_second_operator() {
    with_database(async |database| {
        for offset in 1..=3 {
            database.hold_record(offset).await;
        }

        let form = "/console/selected/records/skip?row.revenue:shop.events:0:1=1&row.revenue:shop.events:0:3=1";
        submit_selection(&database.operator("ada"), form).await;
        assert_eq!(step(database, "ada", "/bulk/k", "APPLY").await, "NO_APPROVAL");

        database.finish_bulk_actions().await;
        assert!(database.audited("skip_held_record").await.is_empty());

        assert_eq!(step(database, "bob", "/bulk/k", "APPROVE").await, "OK");
        assert_eq!(step(database, "ada", "/bulk/k", "APPLY").await, "OK");
        database.finish_bulk_actions().await;
        assert_eq!(database.audited("skip_held_record").await.len(), 2);

        // Only the record that was not selected still waits for an operator.
        let held = database.read("/inbox").await;
        let held = held["records"].as_array().unwrap().iter();
        let held: Vec<_> = held.filter(|one| one["released"] == false).collect();
        assert_eq!(held.len(), 1, "{held:?}");
        assert_eq!(held[0]["record"], "revenue:shop.events:0:2");
    })
    .await;
}

#[tokio::test]
async fn rejects_a_list_with_a_changed_hidden_or_malformed_item() {
    with_database(async |database| {
        database.fail_event("e-1").await;
        database.fail_event("e-2").await;
        database.hold_record(1).await;

        let ada = database.operator("ada");
        let limited = database.principal(Principal {
            destinations: Reach::Only(["customer-events".parse().unwrap()].into()),
            ..Principal::owner("grace".parse().unwrap())
        });

        for (router, mut request, expected) in [
            // An event in the wrong version, an event listed twice, a record in the wrong version.
            (&ada, json!({ "events": ["e-1@1.1", "e-2@1.2"] }), "NO_SUCH_STEP"),
            (&ada, json!({ "events": ["e-1@1.1", "e-1@1.1"] }), "NO_SUCH_STEP"),
            (&ada, json!({ "records": ["revenue:shop.events:0:1@2"] }), "NO_SUCH_STEP"),
            // Items that the role cannot see.
            (&limited, json!({ "events": ["e-1@1.1"] }), "NO_SUCH_STEP"),
            (&limited, json!({ "records": ["revenue:shop.events:0:1@1"] }), "BEYOND_ROLE"),
            // An item without a version, and no items.
            (&ada, json!({ "events": ["e-1"] }), "INVALID_REQUEST"),
            (&ada, json!({}), "INVALID_REQUEST"),
        ] {
            request["disposition"] = "SKIP_WITH_GAP".into();
            assert_eq!(
                post_for_code(router, "/selections", "k", &request).await,
                expected,
                "{request}"
            );
        }
        assert_eq!(database.read("/bulk").await["selections"], json!([]));
    })
    .await;
}

#[tokio::test]
async fn a_local_user_on_two_hosts_cannot_approve_and_apply_a_bulk_skip() {
    with_database(async |database| {
        database.fail_event("e-1").await;
        let (approver, skip) = ("local:ada@one", json!({ "disposition": "SKIP_WITH_GAP" }));
        assert_eq!(post_for_code(&database.operator(approver), "/bulk", "b", &skip).await, "OK");

        // A missing approval is not a self-approval, so it is not audited.
        assert_eq!(step(database, approver, "/bulk/b", "APPLY").await, "NO_APPROVAL");
        assert_eq!(step(database, approver, "/bulk/b", "APPROVE").await, "OK");

        // The approver cannot start it under another name, and each attempt is audited.
        let same_person = ["local:ada@two", "Ada@example.com"];
        for operator in same_person {
            assert_eq!(step(database, operator, "/bulk/b", "APPLY").await, "NO_APPROVAL");
        }

        let denials =
            same_person.map(|operator| self_approval(operator, "b", "apply_bulk", approver));
        assert_eq!(database.audited("denied").await, denials);
        for (operator, offered) in [(approver, false), (same_person[1], false), ("bob", true)] {
            let page = get_page(&database.operator(operator), "/console/bulk/b").await;
            assert_eq!(page.contains("/console/bulk/b/apply"), offered, "{operator}");
            assert_eq!(page.contains("you approved it"), !offered, "{operator}");
        }

        assert_eq!(step(database, "local:bob@one", "/bulk/b", "APPLY").await, "OK");
        database.finish_bulk_actions().await;
        assert_eq!(state(database, "e-1").await, "SKIPPED");
    })
    .await;
}

#[tokio::test]
async fn the_api_and_the_database_refuse_a_self_approved_erasure() {
    with_database(async |database| {
        database.fail_event("e-1").await;
        let (ada, subject) = (database.operator("local:ada@one"), json!({ "aggregate": "e-1" }));
        assert_eq!(post_for_code(&ada, "/erasures", "x", &subject).await, "OK");
        assert_eq!(step(database, "local:ada@two", "/erasures/x", "APPROVE").await, "NO_APPROVAL");

        let denial = self_approval("local:ada@two", "x", "approve_erasure", "local:ada@one");
        assert_eq!(database.audited("denied").await, [denial]);

        // No background job runs, so finish the preview in SQL. The console then offers the
        // approval only to another person.
        database
            .execute("UPDATE countersign.outbox_erasure SET state = 'PREVIEWED'")
            .await
            .unwrap();

        for (operator, offered) in [("Ada@example.com", false), ("bob", true)] {
            let page = get_page(&database.operator(operator), "/console/erasures/x").await;
            assert_eq!(page.contains("/console/erasures/x/approve"), offered, "{operator}");
        }

        // The table's constraint enforces the rule even for a direct update.
        for (approver, starter, allowed) in [
            ("local:ada@two", "carol", false),
            ("Ada@example.com", "carol", false),
            ("bob@example.com", "local:bob@one", false),
            ("bob@example.com", "bob@example.org", true),
            ("local:bob@one", "local:ada@one", true),
        ] {
            let start = format!(
                "UPDATE countersign.outbox_erasure \
                 SET state = 'RUNNING', approved_by = '{approver}', applied_by = '{starter}'"
            );
            let error = database.execute(&start).await.err();
            let violated = error.as_ref().and_then(|error| error.as_database_error()?.constraint());
            let expected = (!allowed).then_some("erasure_needs_two_users");
            assert_eq!((error.is_none(), violated), (allowed, expected), "{start}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_console_offers_a_replays_steps_only_to_operators_who_may_take_them() {
    with_database(async |database| {
        // `anew` asks to reprocess events, which needs an approval.
        let replay = json!({ "consumer": "billing", "topic": "shop.events", "anew": true });
        assert_eq!(post_for_code(&database.operator("ada"), "/replays", "r", &replay).await, "OK");
        // No consumer runs, so store the count of records that a replay needs for its approval.
        let count = "UPDATE countersign.inbox_replay SET matched = 1, sha256 = sha256('')";
        database.execute(count).await.unwrap();

        let offers = async |operator: &str, word: &str| {
            let page = get_page(&database.operator(operator), "/console/replays/r").await;
            page.contains(&format!("/console/replays/r/{word}"))
        };
        assert!(!offers("Ada", "approve").await && offers("bob", "approve").await);
        assert_eq!(step(database, "bob", "/replays/r", "APPROVE").await, "OK");
        assert!(!offers("bob", "begin").await && offers("ada", "begin").await);
    })
    .await;
}

/// A cutover (a change of the system that publishes events) whose only step does nothing.
struct Rehearsal;

#[async_trait::async_trait]
impl Procedure for Rehearsal {
    fn kind(&self) -> &'static str {
        "rehearsal"
    }

    fn parameters(&self) -> Value {
        json!({})
    }

    fn steps(&self) -> Vec<Step> {
        vec![Step::new("check", "Does nothing")]
    }

    async fn run(&self, _: &str, _: &Context<'_>) -> Result<Outcome, StepError> {
        Ok(Outcome::Done)
    }
}

impl CutoverObserver for Rehearsal {
    fn observe(&self, _: Event<'_>) {}
}

#[tokio::test]
async fn a_local_user_on_two_hosts_cannot_plan_and_approve_a_cutover() {
    with_database(async |database| {
        let time = Arc::new(ManualTime::default());
        let runner = Runner {
            store: database.store.clone(),
            clock: time.clone(),
            timer: time,
            observer: Arc::new(Rehearsal),
        };

        let context_of = |operator: &str| ActionContext {
            operator: operator.parse().unwrap(),
            permission: "outbox:control",
            reason_code: "TEST".parse().unwrap(),
            reason: "a test".parse().unwrap(),
            reference: "CHG-1".parse().unwrap(),
            approval: None,
        };
        let planned = runner.plan(&Rehearsal, &context_of("local:ada@one")).await.unwrap();
        let refused = runner.approve(planned.id, &context_of("local:ada@two")).await;
        assert!(matches!(refused, Err(Error::Rejected(_))), "{refused:?}");

        let denial =
            self_approval("local:ada@two", "cutover-1", "approve_cutover", "local:ada@one");
        assert_eq!(database.audited("denied").await, [denial]);

        runner.approve(planned.id, &context_of("local:bob@two")).await.unwrap();
    })
    .await;
}
