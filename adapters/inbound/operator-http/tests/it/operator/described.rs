//! A descriptor declares an operator action's route, parameters and permissions. Checks that each
//! gets a console form, that its permissions are enforced, and that the console shares idempotency
//! keys with the Rust API's `invoke`.
//!
//! The example is forcing a *handover*, so that a destination no longer waits for its consumers.

use super::console::{get_page, respond, signed_in};
use super::database::with_database;
use crate::harness::{ApiHarness, BASE, action_body, call, post};
use application_core::operator::actions::{ActionKind, Invocation};
use application_core::operator::{Justification, Principal, submit};
use axum::http::Request;
use domain_core::permission::Permission;
use serde_json::json;

#[tokio::test]
async fn the_console_has_a_form_for_every_descriptor() {
    let router = ApiHarness::new().await.authenticated();
    let list = get_page(&router, "/console/actions").await;
    for descriptor in ActionKind::ALL.iter().map(|kind| kind.descriptor()) {
        let url = format!("/console/actions/{}", descriptor.name);
        assert!(list.contains(&format!("href=\"{url}\"")), "{url}\n{list}");
        let form = get_page(&router, &url).await;
        for parameter in descriptor.subject.iter().chain(descriptor.options) {
            assert!(form.contains(&format!("name=\"{}\"", parameter.name)), "{form}");
        }
    }
}

/// The console shows the same message as the CLI.
#[test]
fn every_result_is_in_sentences() {
    // This takes every optional branch of the messages.
    let outcome = json!({
        "bulkId": "b", "more": true, "excluded": ["one"], "handovers": ["mail"], "throttled": true,
        "groups": ["g"], "hostId": "h", "replacesInstance": true, "unverifiedDestinations": ["mail"],
        "remaining": 1, "pastHorizon": 1, "unexplained": 1,
    });

    for descriptor in ActionKind::ALL.iter().map(|kind| kind.descriptor()) {
        for line in (descriptor.success)("billing", &outcome).lines() {
            assert!(line.starts_with(char::is_uppercase) && line.ends_with('.'), "{line}");

            let is_state_name = |word: &str| word.len() > 3 && word.chars().all(char::is_uppercase);
            assert!(!line.split([' ', '.', ',']).any(is_state_name), "{line}");
        }
    }
}

#[tokio::test]
async fn checks_the_descriptors_permission_and_the_subjects_destination() {
    let harness = ApiHarness::new().await;
    let limited = harness.with_permissions(&[Permission::Control], Some("mail"));
    for (router, path, code) in [
        (
            &harness.with_permissions(&[Permission::Read], None),
            "/handovers/mail/force",
            "MISSING_PERMISSION",
        ),
        (&limited, "/handovers/shop-events/force", "BEYOND_ROLE"),
        (&limited, "/subscriptions/mail/reset", "BEYOND_ROLE"),
        // Authorized, but the in-memory store has no handovers.
        (&limited, "/handovers/mail/force", "NOT_FOUND"),
    ] {
        let (_, problem) =
            call(router, post(&format!("{BASE}{path}"), "k", &action_body(&json!({})))).await;
        assert_eq!(problem["code"], code, "{path}: {problem}");
    }
}

#[tokio::test]
async fn a_key_from_the_released_call_deduplicates_the_described_action() {
    with_database(async |database| {
        // The destination `shop-events` waits for the consumer group `billing`. The other values
        // are the revision of its binding, its topic, and its former number of partitions.
        database
            .execute(
                "INSERT INTO countersign.outbox_handover \
                          VALUES ('shop-events', 1, 'shop.events', 6, '{billing}')",
            )
            .await
            .unwrap();

        // Force the handover through the Rust API, under the key `k`. The closure supplies the
        // action's only argument, the destination.
        let operators = inbound_operator_http::Api::new(&database.store);
        let justification = Justification {
            reason_code: "OPERATOR".parse().unwrap(),
            reason: "retired".parse().unwrap(),
            reference: "INC-1".parse().unwrap(),
            approval: None,
        };
        let (ada, key) = (Principal::owner("ada".parse().unwrap()), "k".parse().unwrap());
        let action = Invocation::new(ActionKind::ForceHandover, |_| Some("shop-events")).unwrap();
        submit(&*operators, &ada, &key, justification, action).await.unwrap().unwrap();

        // In the console, the same key repeats that success, and a new one finds nothing to do.
        let router = database.operator("ada");
        for (key, expected) in [("k", "no+longer+waits+for+consumers"), ("new", "UNCHANGED")] {
            let form = format!("key={key}&destination=shop-events&reference=INC-1&reason=retired");
            let request = signed_in(Request::post("/console/actions/force_handover"));
            // A confirmation is in a cookie, and a rejection in the page.
            let response = format!("{:?}", respond(&router, request, &form).await);
            assert!(response.contains(expected), "{key}: {response}");
        }
        assert_eq!(database.audited("force_handover").await.len(), 1);
    })
    .await;
}
