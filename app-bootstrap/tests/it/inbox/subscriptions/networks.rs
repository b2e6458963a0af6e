//! A subscription reaches a receiver that requires mutual TLS under a private CA, without a
//! restart. A changed `group-prefix` moves it to a new consumer group at the same position.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use crate::app::TestApp;
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{
    Billing, audit_details, await_row_count, await_subscription, grow,
};
use crate::receiver::{Receiver, append};
use crate::status::await_status_problems;
use crate::wire::assert_fails;
use crate::wire::registry::mutual_tls;
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use serde_json::json;
use std::time::Duration;
use testkit::authority::Authority;

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn preflight_tries_the_handshake_and_a_reload_applies_the_certificates() {
    let (app, ca) = (TestApp::ready().await, Authority::create("internal CA"));

    // This receiver only writes the subscription. Its URL is replaced by that of a TLS server.
    let plain = Receiver::start(Duration::ZERO);
    plain.subscribe(&app, "billing", &format!("retry-schedule = {:?}", ["2s"; 60]));
    app.edit(&format!("http://{}", plain.address), &mutual_tls::start(&ca));

    let add_pem_setting = |key: &str, pem: &str| {
        let (file, table) = (app.path().join(key), "[subscriptions.billing]");
        std::fs::write(&file, pem).unwrap();
        app.edit(table, &format!("{table}\n{key} = 'secret://file{}'", file.display()));
    };

    let assert_rejected = |cause: &str| {
        let output = app.output(&["preflight"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(
            !output.status.success()
                && printed.contains("! subscription billing")
                && printed.contains(cause),
            "{printed}"
        );
    };

    // Without the CA, `preflight` fails (`!`), while `prepare` only warns (`?`).
    assert_rejected("UnknownIssuer");
    assert!(app.run(&["prepare"]).contains("? subscription billing"));

    let _serving = app.serve_fast();
    app.append(0..1).await;
    let status = await_status_problems(&app, &["CONSUMER_WAITS"]).await.to_string();
    assert!(status.contains("the subscription's `ca`"), "{status}");

    add_pem_setting("ca", &ca.pem);
    assert_rejected("CertificateRequired");
    let (certificate, key) = ca.issue("relay", ClientAuth);
    add_pem_setting("certificate", &certificate);
    assert_fails(&app, &["preflight"], "must be set together");

    add_pem_setting("key", &key);
    app.run(&["preflight"]);
    await_row_count(&app, "inbox_consumption", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_prefix_waits_for_the_former_group_and_keeps_the_position() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    let old = app.serve_fast();
    append(&app, "order", 20, 20).await;
    billing.receives(20).await;
    let former = await_subscription(&app, json!({"lag": 0})).await["group"].clone();

    // The new process leaves the subscription in its former group while the old one runs.
    app.edit("[subscriptions.billing]", "[subscriptions.billing]\ngroup-prefix = 'team.a'");
    let new = app.serve_fast();
    new.logged("`group-prefix` has changed").await;
    await_subscription(&app, json!({"group": former})).await;
    old.stop().await;

    // Without its inbox rows, a record that is read again would be recorded again.
    crate::wire::sql(&app, "DELETE FROM countersign.inbox_consumption").await;
    append(&app, "order", 1, 1).await;
    billing.receives(21).await;

    let (_, id) = former.as_str().unwrap().rsplit_once('.').unwrap();
    let group = format!("team.a.billing.{id}");
    await_subscription(&app, json!({"group": group, "lag": 0})).await;
    await_row_count(&app, "inbox_consumption", 1).await;
    assert_eq!(audit_details(&app, "group_changed").await, [json!({"from": former, "to": group})]);

    // After partitions are added, a handover waits until the group has read the old ones. It needs
    // the new group's offsets, also in the partitions that have been idle.
    grow(&app, 7).await;
    await_row_count(&app, "outbox_handover", 0).await;

    // Removing the prefix moves it back.
    new.stop().await;
    app.edit("group-prefix = 'team.a'", "");
    let _serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    billing.receives(22).await;
    assert_eq!(audit_details(&app, "group_changed").await[1]["to"], former);

    billing.assert_order();
}
