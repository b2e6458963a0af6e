//! A receiver behind a private CA, and a cluster that prescribes the consumer group's prefix.

use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{Billing, audited, grow, listed, rows};
use crate::receiver::{Receiver, append};
use crate::scene::Scene;
use crate::status::shows;
use crate::wire::assert_fails;
use crate::wire::registry::mutual_tls;
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use serde_json::json;
use std::time::Duration;
use testkit::authority::Authority;

#[tokio::test(flavor = "multi_thread")]
async fn preflight_tries_the_handshake_and_a_reload_applies_the_certificates() {
    let (scene, ca) = (Scene::ready().await, Authority::create("internal CA"));
    let plain = Receiver::start(Duration::ZERO);
    plain.subscribe(
        &scene,
        "billing",
        &format!("retry-schedule = {:?}", ["2s"; 60]),
    );
    scene.edit(
        &format!("http://{}", plain.address),
        &mutual_tls::start(&ca),
    );
    let set = |key: &str, pem: &str| {
        let (file, table) = (scene.path().join(key), "[subscriptions.billing]");
        std::fs::write(&file, pem).unwrap();
        scene.edit(
            table,
            &format!("{table}\n{key} = 'secret://file{}'", file.display()),
        );
    };
    let assert_rejected = |cause: &str| {
        let output = scene.output(&["preflight"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(
            !output.status.success()
                && printed.contains("! subscription billing")
                && printed.contains(cause),
            "{printed}"
        );
    };
    assert_rejected("UnknownIssuer");
    assert!(scene.run(&["prepare"]).contains("? subscription billing"));
    let _serving = scene.serve_fast();
    scene.append(0..1).await;
    let status = shows(&scene, &["CONSUMER_WAITS"]).await.to_string();
    assert!(status.contains("Check the subscription's `ca`"), "{status}");

    set("ca", &ca.pem);
    assert_rejected("CertificateRequired");
    let (certificate, key) = ca.issue("relay", ClientAuth);
    set("certificate", &certificate);
    assert_fails(&scene, &["preflight"], "must be set together");
    set("key", &key);
    scene.run(&["preflight"]);
    rows(&scene, "inbox_consumption", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_prefix_waits_for_the_former_group_and_keeps_the_position() {
    let scene = Scene::ready().await;
    use_least_privilege(&scene).await;
    let billing = Billing::subscribe(&scene, "").await;
    let old = scene.serve_fast();
    append(&scene, "order", 20, 20).await;
    billing.receives(20).await;
    let former = listed(&scene, json!({"lag": 0})).await["group"].clone();

    scene.edit(
        "[subscriptions.billing]",
        "[subscriptions.billing]\ngroup-prefix = 'team.a'",
    );
    let new = scene.serve_fast();
    new.logged("`group-prefix` has changed").await;
    listed(&scene, json!({"group": former})).await;
    old.stop().await;
    // Without its inbox rows, a record that is read again would be recorded again.
    crate::wire::sql(&scene, "DELETE FROM countersign.inbox_consumption").await;
    append(&scene, "order", 1, 1).await;
    billing.receives(21).await;
    let (_, id) = former.as_str().unwrap().rsplit_once('.').unwrap();
    let group = format!("team.a.billing.{id}");
    listed(&scene, json!({"group": group, "lag": 0})).await;
    rows(&scene, "inbox_consumption", 1).await;
    assert_eq!(
        audited(&scene, "group_changed").await,
        [json!({"from": former, "to": group})]
    );
    // A handover needs the new group's offsets, also in the partitions that have been idle.
    grow(&scene, 7).await;
    rows(&scene, "outbox_handover", 0).await;

    new.stop().await;
    scene.edit("group-prefix = 'team.a'", "");
    let _serving = scene.serve_fast();
    append(&scene, "order", 1, 1).await;
    billing.receives(22).await;
    assert_eq!(audited(&scene, "group_changed").await[1]["to"], former);
    billing.assert_order();
}
