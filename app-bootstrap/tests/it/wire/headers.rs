//! A destination can declare extra record headers, as constants or as templates such as
//! `{/to/region}` for a payload field. An event keeps the headers that were declared at its append.
//! Releases that do not know them cannot serve the destination.
//!
//! A destination is the logical name of a topic. Its settings take effect with `contracts publish`.

use super::{
    add_contract, append, assert_fails, configure, read, resend, sql, wait_for_state,
    wait_until_delivered,
};
use crate::app::TestApp;
use crate::relay::append_rules::run_as;
use sqlx::Executor as _;
use testkit::service::jetstream::JetStreamApp;

const PUBLISH: [&str; 2] = ["contracts", "publish"];
const VERIFY: [&str; 4] = ["outbox", "verify", "--destination", "shop-events"];

/// The event `old` is appended before `app.source` changes, so it has `shop: one` both when it is
/// sent and when it is resent. A header without a value is omitted, as `cause` is for every event
/// and `region` is for `new`. The event `bad` is held, because an array cannot be a header's value.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_keeps_the_headers_that_it_was_appended_under() {
    let app = TestApp::migrated().await;
    configure(
        &app,
        r#"format = "payload"
        headers = { __TypeId__ = "{event-type}", "app.source" = "shop: one", region = "{/to/region}", cause = "{causation-id}" }"#,
    );

    add_contract(&app, "clinic.booked", "event-type = \"Booked\"");
    app.run(&PUBLISH);
    append(&app, "clinic.booked", "old", "a", r#"{"to": {"region": "süd"}}"#).await;
    append(&app, "clinic.booked", "bad", "b", r#"{"to": {"region": []}}"#).await;
    app.edit("shop: one", "shop: two");
    let (_, preflight) = run_as(&app, "relay", &["preflight"]);
    assert!(preflight.contains("another value of `headers`"), "{preflight}");

    let (published, output) = run_as(&app, "operator", &PUBLISH);
    assert!(published, "{output}");
    append(&app, "clinic.booked", "new", "a", "{}").await;

    let _relay = app.serve();
    wait_for_state(&app, "bad", "HOLD").await;
    wait_until_delivered(&app).await;
    assert!(app.run(&VERIFY).contains(" 2  found"));

    resend(&app, "old").await;
    let records = read(&app, &app.topic, 3);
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

/// NATS headers are lines of text, so the relay replaces line breaks in a value with spaces. All
/// four events must be stored, although their `note` values look like instructions to the server.
#[tokio::test(flavor = "multi_thread")]
async fn a_payload_cannot_start_another_nats_header() {
    let shop = JetStreamApp::ready(1).await;
    configure(&shop.app, "headers.note = \"{/note}\"");
    add_contract(&shop.app, "clinic.booked", "");
    shop.app.run(&PUBLISH);

    // The NATS server finds its control headers by searching the text of all headers. If it took
    // these values for headers, it would drop the third event as a duplicate and reject the fourth.
    let notes = [
        r"a\r\nNats-Rollup: all",
        "Nats-Msg-Id: same",
        "Nats-Msg-Id: same",
        "Nats-Expected-Stream: OTHER",
    ];

    for (number, note) in notes.iter().enumerate() {
        append(
            &shop.app,
            "clinic.booked",
            &format!("e-{number}"),
            "a",
            &format!(r#"{{"note": "{note}"}}"#),
        )
        .await;
    }

    let _relay = shop.app.serve();
    shop.wait_until_delivered().await;
    let messages = shop.stream().messages();
    assert_eq!(messages[0].headers["note"], "a  Nats-Rollup: all");
    assert!(!messages[0].headers.contains_key("Nats-Rollup"));
    assert!(shop.app.run(&VERIFY).contains(" 4  found"));
}

/// A relay of an earlier release would send events without their declared headers, so headers
/// cannot be published while one runs. If it starts later, it gets only the destination `other`.
/// Its call of `publish_binding` is rejected too.
#[tokio::test(flavor = "multi_thread")]
async fn older_releases_can_neither_serve_nor_change_the_destination() {
    let app = TestApp::ready().await;
    // Registers the worker `old` with a one-hour lease, as an earlier release does. `destinations`
    // lists the destinations that it asks to serve, and NULL means all of them. The other arguments
    // are its token, name, worker count, a leaving flag and its cluster.
    let renew = |destinations| {
        format!(
            "SELECT countersign.renew_worker('old', 'old', 1::smallint, '1 hour', false, {destinations}, NULL)"
        )
    };

    // Add a destination `other` without headers: topic `other`, one partition, payloads of 1,000
    // bytes.
    sql(&app, "SELECT countersign.publish_destination('other', 'other', 1, 1000)").await;
    sql(&app, &renew("NULL")).await;
    configure(&app, "headers.source = \"shop\"");
    assert_fails(&app, &PUBLISH, "a relay of an earlier release");

    sql(&app, "DELETE FROM countersign.outbox_worker").await;
    app.run(&PUBLISH);
    append(&app, "shop.order.placed", "e-1", "a", super::PAYLOAD).await;

    // Removing the header from the profile does not admit older relays, because the stored event
    // still needs it.
    app.edit("headers.source = \"shop\"", "");
    app.run(&PUBLISH);

    let mut connection = app.connect().await;
    for destinations in ["NULL", "'{shop-events,other}'"] {
        sql(&app, &renew(destinations)).await;
        let served = sqlx::query_scalar::<_, Vec<String>>(
            "SELECT destinations FROM countersign.outbox_worker",
        );
        assert_eq!(served.fetch_one(&mut connection).await.unwrap(), ["other"]);
    }

    let (healthy, status) = run_as(&app, "operator", &["status"]);
    assert!(!healthy && status.contains("No relay serves destination shop-events"), "{status}");

    // An earlier release tries to change the payload size limit, to an arbitrary 9 bytes.
    let publish = "SELECT countersign.publish_binding(destination, topic, partitions, 9, tenants, \
                   format, key_source) FROM countersign.outbox_destination";
    let error = format!("{:?}", connection.execute(publish).await.unwrap_err());
    assert!(error.contains("publish with the latest release"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_headers_and_partitioners() {
    let app = TestApp::migrated().await;
    for (settings, expected) in [
        ("headers.id = 'x'", "the name is reserved"),
        ("headers.app.source = 'x'", "is quoted if it has a dot"),
        ("headers.version = 2", "a table of strings"),
        ("format = 'record'\nheaders.a = 'x'", "takes the headers from the payload"),
        ("partitioner = 'crc32'", "needs key = \"aggregate-id\""),
    ] {
        configure(&app, settings);
        assert_fails(&app, &["config", "check"], expected);
        app.edit(settings, "");
    }
}
