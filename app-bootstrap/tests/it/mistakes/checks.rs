//! Commands that succeed still warn of what will go wrong later, and the console does not show an
//! unwanted event as a lost one.
//!
//! In shell lines, `cs` is the binary. `append(&app, prefix, n, k)` appends `n` events that cycle
//! through `k` aggregates, named `prefix-0`, `prefix-1` and so on.

use super::assert_mentions;
use crate::app::{TestApp, eventually};
use crate::limits::{project, run};
use crate::operator::actions::operator_api;
use crate::receiver::{Receiver, append};
use crate::relay::scale::http_get;
use std::time::Duration;

/// Runs a command that must succeed, and returns its warnings.
fn run_for_warnings(app: &TestApp, command: &str) -> String {
    let output = app.output(&Vec::from_iter(command.split(' ')));
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{command}: {text}");
    text
}

/// Adds a contract version whose schema is inferred from the sample payload.
fn add_contract(app: &TestApp, flags: &str, sample: &str) {
    std::fs::write(app.path().join("sample.json"), sample).unwrap();
    run_for_warnings(app, &format!("contracts add --sample sample.json {flags}"));
}

/// Subscribes `audit` to another contract, and then `billing` to `shop.order.placed`.
fn subscribe_two(app: &TestApp, receiver: &Receiver) {
    add_contract(app, "--name shop.order.paid --to shop-events --aggregate order", r#"{"a": 1}"#);
    run_for_warnings(app, "contracts publish");
    receiver.subscribe(app, "audit", "");
    app.edit("[\"shop.order.placed\"]", "[\"shop.order.paid\"]");
    receiver.subscribe(app, "billing", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_and_publish_warn_once_of_an_incompatible_version() {
    let app = TestApp::ready().await;
    let receiver = Receiver::start(Duration::ZERO);
    subscribe_two(&app, &receiver);

    // The database remembers `billing`, as it would another service's subscription.
    let serving = app.serve();
    append(&app, "order", 1, 1).await;
    receiver.accepts(1).await;
    serving.stop().await;
    app.edit("subscriptions.billing", "subscriptions.shipping");

    // Version 2 of `paid` is compatible. That of `placed` is not, because `total` becomes a number.
    add_contract(&app, "--name shop.order.paid --version 2", r#"{"a": 2}"#);
    add_contract(&app, "--name shop.order.placed --version 2", r#"{"total": 19.9}"#);

    // Each command warns only on its first run, and names the subscriptions that it knows of.
    for (command, names) in
        [("contracts lock", "shipping"), ("contracts publish", "billing, shipping")]
    {
        let warnings = run_for_warnings(&app, command);
        let verdict = "warning: shop.order.placed.v2 is not backward compatible with version 1: ";
        assert_mentions(&warnings, &[verdict, &format!("will receive it: {names}. Update")]);
        assert!(!warnings.contains("shop.order.paid"), "{warnings}");
        assert!(!run_for_warnings(&app, command).contains("compatible"), "{command}");
    }
}

#[test]
fn config_check_warns_of_a_malformed_literal_secret_and_reads_no_reference() {
    let project = project();
    let file = project.path().join("countersign.toml");
    let profile = std::fs::read_to_string(&file).unwrap();

    for (secret, is_warned) in [
        ("changeme", true),
        ("secret://env/WEBHOOK", false),
        ("secret://file/no/such/file", false),
        ("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", false),
    ] {
        let subscription = format!(
            "[subscriptions.billing]\ndestination = 'shop-events'\ncontracts = ['shop.order.placed']\n\
             url = 'http://127.0.0.1:1/'\nsecret = '{secret}'\n"
        );
        std::fs::write(&file, format!("{profile}\n{subscription}")).unwrap();

        let (code, output) = run(project.path(), "WEBHOOK=changeme cs config check");
        assert!(code == Some(0) && !output.contains("changeme"), "{output}");
        for part in ["warning: subscriptions.billing.secret: ", "`openssl rand -base64 32`"] {
            assert_eq!(output.contains(part), is_warned, "{secret}: {output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_and_preflight_name_the_key_of_an_unmet_setting() {
    let app = TestApp::ready().await;
    crate::wire::configure(&app, "minimum-in-sync-replicas = 2");
    let text = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    assert_mentions(&text, &["DESTINATION_CHANGED", "at least 2 (minimum-in-sync-replicas)"]);

    Receiver::start(Duration::ZERO).subscribe(&app, "billing", "");

    // Replace the signing secret with a malformed one.
    app.edit("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "changeme");
    app.serve()
        .logged("subscriptions.billing.secret: each line of the signing secret must be")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn history_says_that_a_subscription_does_not_want_an_event() {
    let app = crate::operator::actions::app().await;
    let receiver = Receiver::start(Duration::ZERO);
    subscribe_two(&app, &receiver);
    let serving = app.serve();
    append(&app, "order", 1, 1).await;

    let server = operator_api(&serving).await;
    let history = eventually("both subscriptions are shown", async || {
        let page = http_get(&server, "/console/history?aggregate=order-0");
        (page.contains(">Applied<") && page.contains(">Not subscribed<")).then_some(page)
    });
    assert!(!history.await.contains("Not recorded"));

    let found = app.run(&["events", "history", "--aggregate", "order-0", "--json"]);
    let event: serde_json::Value = serde_json::from_str(found.trim()).unwrap();
    assert_eq!(event["subscriptions"][0]["state"], "NOT_RECORDED");

    let id = event["eventId"].as_str().unwrap();
    let page = http_get(&server, &format!("/console/events/{id}"));
    assert!(
        page.contains("does not accept this contract") && !page.contains("no outcome"),
        "{page}"
    );
    assert_mentions(&app.run(&["events", "show", id]), &["not subscribed to its contract"]);
}
