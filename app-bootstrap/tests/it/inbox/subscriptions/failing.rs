//! `status` and the process report the same findings for a failing subscription. Ten keys that fail
//! for 5 minutes, or one record that is retried for an hour, raise a ticket. Ten keys that fail for
//! 15 minutes page if a quarter of the recent records are stuck.
//!
//! `ticket` and `page` are the severities of findings. `append(&app, prefix, n, k)` appends `n`
//! events that cycle through `k` aggregates, named `prefix-0`, `prefix-1` and so on.

use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{await_row_count, await_subscription, run_audited};
use crate::receiver::{Receiver, append};
use crate::status::await_status_problems;
use crate::wire::sql;
use serde_json::{Value, json};
use std::time::Duration;

/// Waits until `status` and the process both have exactly these findings, and the process is ready.
pub(crate) async fn await_findings(app: &TestApp, codes: &[&str]) -> Value {
    eventually(&format!("the process reports {codes:?}"), async || {
        let process = app.described().pop()?;
        let reasons = process["reasons"].as_array()?.iter();
        let found = Vec::from_iter(reasons.filter_map(|reason| reason["code"].as_str()));
        let is_same = found.len() == codes.len() && codes.iter().all(|code| found.contains(code));
        (is_same && process["ready"] == true).then_some(())
    })
    .await;
    await_status_problems(app, codes).await
}

/// Gives every record in backoff one failure of this age and status.
async fn set_failure_age_and_status(app: &TestApp, minutes: u32, status: u16) {
    let update = format!(
        "UPDATE countersign.inbox_hold SET failures = jsonb_build_array(
             jsonb_build_object('at', now() - interval '{minutes} minutes', 'status', {status}, 'reason', 'failed'))"
    );
    sql(app, &update).await;
}

/// Every third request fails, so 12 of the 36 keys are in backoff, which is more than a quarter.
/// The test then changes the age and HTTP status of their failures to cross each threshold.
#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn lasting_failures_are_a_ticket_and_widespread_ones_a_page() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    use_least_privilege(&app).await;
    receiver.subscribe(&app, "billing", "concurrency = 1\nretry-schedule = ['10h']");
    receiver.answer(|_, earlier| if earlier % 3 == 0 { "500 Broken" } else { "200 OK" });
    append(&app, "order", 36, 36).await;
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"retrying": 12, "unread": 0})).await;

    // The thresholds count from a record's failure, so a record that was only stored long ago
    // raises nothing.
    sql(&app, "UPDATE countersign.inbox_hold SET stored_at = stored_at - interval '2 hours';
                 UPDATE countersign.inbox_consumption SET applied_at = applied_at - interval '2 hours'").await;
    await_findings(&app, &[]).await;

    // Eleven minutes, or 660 seconds, of HTTP 500 are enough for a ticket but not for a page.
    set_failure_age_and_status(&app, 11, 500).await;
    let status = await_findings(&app, &["DELIVERY_RETRIED"]).await;
    assert_eq!(status["problems"][0]["severity"], "ticket");
    assert!(status["subscriptions"][0]["oldestFailureSeconds"].as_u64() >= Some(660));

    // A 429 is throttling, and counts only after an hour.
    set_failure_age_and_status(&app, 16, 429).await;
    await_findings(&app, &[]).await;
    set_failure_age_and_status(&app, 61, 429).await;
    await_findings(&app, &["DELIVERY_RETRIED"]).await;
    set_failure_age_and_status(&app, 16, 500).await;
    let status = await_findings(&app, &["SUBSCRIPTION_FAILING"]).await;
    assert_eq!(status["problems"][0]["severity"], "page");

    // After 37 more successes, the 12 stuck records are less than a quarter, so the page becomes a
    // ticket.
    sql(&app, "UPDATE countersign.inbox_hold SET stored_at = now()").await;
    receiver.answer(|_, _| "200 OK");
    append(&app, "more", 37, 37).await;
    await_findings(&app, &["DELIVERY_RETRIED"]).await;

    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    await_findings(&app, &["SUBSCRIPTION_PAUSED"]).await;

    // After an unpause, the thresholds count from zero again, although the 12 records are still
    // stored.
    receiver.stalled.send_replace(true);
    run_audited(&app, "subscriptions unpause billing");
    await_subscription(&app, json!({"state": "ACTIVE", "retrying": 12})).await;
    await_findings(&app, &[]).await;
    receiver.stalled.send_replace(false);
    await_row_count(&app, "inbox_hold", 0).await;
}

/// Each fault has its own finding, which ends with the fault: a missing privilege to clean up the
/// inbox, a dead letter within the last hour, and a signing secret that is not Base64. A reload
/// also names the changed settings that need a restart.
#[tokio::test(flavor = "multi_thread")]
async fn reports_failed_cleanup_dead_letters_and_refused_secrets() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    use_least_privilege(&app).await;
    let dead_letters = format!("{}.dead", app.topic);
    app.create_topic(&dead_letters, 1).await;
    receiver.subscribe(&app, "billing", &format!("dead-letter-topic = '{dead_letters}'"));
    sql(&app, "REVOKE DELETE ON countersign.inbox_consumption FROM countersign_consumer").await;

    let serving = app.serve_fast();
    await_findings(&app, &["INBOX_KEEPS_ALL"]).await;
    sql(&app, "GRANT DELETE ON countersign.inbox_consumption TO countersign_consumer").await;

    receiver.answer(|_, _| "422 Unprocessable Content");
    append(&app, "order", 1, 1).await;
    await_findings(&app, &["DEAD_LETTER"]).await;

    // Age the dead letter's finding, so that it ends.
    sql(&app, "UPDATE countersign.inbox_incident SET noted_at = now() - interval '61 minutes'")
        .await;

    // Damage the start of the signing secret.
    app.edit("MfKQ9r8G", "not-base64!");
    let status = await_findings(&app, &["SECRETS_REFUSED"]).await;
    assert!(!status.to_string().contains("not-base64"));

    app.edit("not-base64!", "MfKQ9r8G");
    await_findings(&app, &[]).await;

    assert!(!serving.log().contains("need a restart"));
    receiver.subscribe(&app, "shipping", "");
    app.edit("[kafka]", "[relay]\nbatch-size = 7\n[kafka]");
    serving.signal("-HUP");
    serving.logged("need a restart changes=\"relay.batch-size,subscriptions.shipping\"").await;
}

/// The runtime directory is below a regular file, so the process cannot create its socket. The
/// missing JWKS file is reported once a request has a token that needs it.
#[tokio::test(flavor = "multi_thread")]
async fn reports_a_missing_socket_and_missing_token_keys() {
    let (app, [port]) = (TestApp::ready().await, testkit::ports::reserve());
    let operators = format!(
        "runtime-directory = 'countersign.toml/run'\n[operators]\nlisten = '127.0.0.1:{port}'\nissuer = 'https://login.test/'\n\
         audience = 'outbox'\nkeys = 'missing.json'\nroles.viewer.permissions = ['outbox:read']\n[kafka]"
    );
    app.edit("[kafka]", &operators);
    let _serving = app.serve_fast();
    await_status_problems(&app, &["NO_SOCKET"]).await;

    // Its header is {"alg":"ES256","kid":"a"}.
    let token = "eyJhbGciOiJFUzI1NiIsImtpZCI6ImEifQ.e30.AA";
    let mut request = app.command(&["status", "--server", &format!("http://127.0.0.1:{port}")]);
    assert!(!request.env("COUNTERSIGN_TOKEN", token).output().unwrap().status.success());

    // `TOKEN_KEYS_AWAY` means that the issuer's keys are unavailable.
    await_status_problems(&app, &["NO_SOCKET", "TOKEN_KEYS_AWAY"]).await;
}
