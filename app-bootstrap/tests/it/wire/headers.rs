//! Declared headers, and the guard that keeps older relays away from them.

use super::{
    add_contract, append, assert_fails, configure, read, resend, sql, wait_for_state,
    wait_until_delivered,
};
use crate::relay::append_rules::run_as;
use crate::scene::Scene;
use sqlx::Executor as _;
use testkit::service::jetstream::StreamScene;

const PUBLISH: [&str; 2] = ["contracts", "publish"];
const VERIFY: [&str; 4] = ["outbox", "verify", "--destination", "shop-events"];

#[tokio::test(flavor = "multi_thread")]
async fn an_event_keeps_the_headers_that_it_was_appended_under() {
    let scene = Scene::migrated().await;
    configure(
        &scene,
        r#"format = "payload"
        headers = { __TypeId__ = "{event-type}", "app.source" = "shop: one", region = "{/to/region}", cause = "{causation-id}" }"#,
    );
    add_contract(&scene, "clinic.booked", "event-type = \"Booked\"");
    scene.run(&PUBLISH);
    append(
        &scene,
        "clinic.booked",
        "old",
        "a",
        r#"{"to": {"region": "süd"}}"#,
    )
    .await;
    append(
        &scene,
        "clinic.booked",
        "bad",
        "b",
        r#"{"to": {"region": []}}"#,
    )
    .await;
    scene.edit("shop: one", "shop: two");
    let (_, preflight) = run_as(&scene, "relay", &["preflight"]);
    assert!(
        preflight.contains("another value of `headers`"),
        "{preflight}"
    );
    let (published, output) = run_as(&scene, "operator", &PUBLISH);
    assert!(published, "{output}");
    append(&scene, "clinic.booked", "new", "a", "{}").await;

    let _relay = scene.serve();
    wait_for_state(&scene, "bad", "HOLD").await;
    wait_until_delivered(&scene).await;
    assert!(scene.run(&VERIFY).contains(" 2  found"));
    resend(&scene, "old").await;
    let records = read(&scene, &scene.topic, 3);
    assert!(
        records[0]
            .header_lines()
            .ends_with("correlation-id=old __TypeId__=Booked app.source=shop: one region=süd"),
        "{records:?}"
    );
    assert!(
        records[1]
            .header_lines()
            .ends_with("correlation-id=new __TypeId__=Booked app.source=shop: two")
    );
    assert_eq!(records[2].headers, records[0].headers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payload_cannot_start_another_nats_header() {
    let shop = StreamScene::ready(1).await;
    configure(&shop.scene, "headers.note = \"{/note}\"");
    add_contract(&shop.scene, "clinic.booked", "");
    shop.scene.run(&PUBLISH);
    // The server searches the header block for its own headers' names.
    let notes = [
        r"a\r\nNats-Rollup: all",
        "Nats-Msg-Id: same",
        "Nats-Msg-Id: same",
        "Nats-Expected-Stream: OTHER",
    ];
    for (number, note) in notes.iter().enumerate() {
        append(
            &shop.scene,
            "clinic.booked",
            &format!("e-{number}"),
            "a",
            &format!(r#"{{"note": "{note}"}}"#),
        )
        .await;
    }
    let _relay = shop.scene.serve();
    shop.wait_until_delivered().await;
    let messages = shop.stream().messages();
    assert_eq!(messages[0].headers["note"], "a  Nats-Rollup: all");
    assert!(!messages[0].headers.contains_key("Nats-Rollup"));
    assert!(shop.scene.run(&VERIFY).contains(" 4  found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn older_releases_can_neither_serve_nor_change_the_destination() {
    let scene = Scene::ready().await;
    let renew = |destinations| {
        format!(
            "SELECT countersign.renew_worker('old', 'old', 1::smallint, '1 hour', false, {destinations}, NULL)"
        )
    };
    sql(
        &scene,
        "SELECT countersign.publish_destination('other', 'other', 1, 1000)",
    )
    .await;
    sql(&scene, &renew("NULL")).await;
    configure(&scene, "headers.source = \"shop\"");
    assert_fails(&scene, &PUBLISH, "a relay of an earlier release");
    sql(&scene, "DELETE FROM countersign.outbox_worker").await;
    scene.run(&PUBLISH);
    append(&scene, "shop.order.placed", "e-1", "a", super::PAYLOAD).await;
    // The stored event still needs its headers.
    scene.edit("headers.source = \"shop\"", "");
    scene.run(&PUBLISH);

    let mut connection = scene.connect().await;
    for destinations in ["NULL", "'{shop-events,other}'"] {
        sql(&scene, &renew(destinations)).await;
        let served = sqlx::query_scalar::<_, Vec<String>>(
            "SELECT destinations FROM countersign.outbox_worker",
        );
        assert_eq!(served.fetch_one(&mut connection).await.unwrap(), ["other"]);
    }
    let (healthy, status) = run_as(&scene, "operator", &["status"]);
    assert!(
        !healthy && status.contains("No relay serves destination shop-events"),
        "{status}"
    );
    for (statement, expected) in [
        (
            "INSERT INTO countersign.outbox_worker VALUES ('older', 'older', 1, now() + '1 hour', false)",
            "upgrade it",
        ),
        (
            "SELECT countersign.publish_binding(destination, topic, partitions, 9, tenants, format, key_source) FROM countersign.outbox_destination",
            "publish with the latest release",
        ),
    ] {
        let error = format!("{:?}", connection.execute(statement).await.unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_headers_and_partitioners() {
    let scene = Scene::migrated().await;
    for (settings, expected) in [
        ("headers.id = 'x'", "the name is reserved"),
        ("headers.app.source = 'x'", "is quoted if it has a dot"),
        ("headers.version = 2", "a table of strings"),
        (
            "format = 'record'\nheaders.a = 'x'",
            "takes the headers from the payload",
        ),
        ("partitioner = 'crc32'", "needs key = \"aggregate-id\""),
    ] {
        configure(&scene, settings);
        assert_fails(&scene, &["config", "check"], expected);
        scene.edit(settings, "");
    }
}
