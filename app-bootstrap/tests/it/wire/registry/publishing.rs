//! Confluent's deserializers can read the relay's Avro, Protobuf and JSON Schema records.
//! `contracts publish` pins each schema's registry id in the database, so the relay needs no
//! registry.
//!
//! `add_version` adds a version of the schema `shop.Order`, in the file `order1.*` or `order2.*`.
//! Version 1 has `item`, and version 2 adds an optional `count`.

use super::{
    PUBLISH, REGISTER, add_destination, add_version, contract, run, use_mock, use_registry, values,
};
use crate::app::TestApp;
use crate::inbox::topics::fixture::await_row_count;
use crate::wire::{append, assert_fails, resend, sql, wait_for_state, wait_until_delivered};
use serde_json::json;
use testkit::server::Server;
use testkit::service::registry::{FORMATS, convert, request, write_schema};

#[tokio::test(flavor = "multi_thread")]
async fn a_confluent_consumer_of_version_1_reads_two_versions_of_each_format() {
    let mut registry = Server::start("registry", &[]);
    let (app, mut topics) = (TestApp::migrated().await, Vec::new());
    for format in FORMATS {
        topics.push(add_destination(&app, format).await);
    }

    let url = registry.url().await;
    use_registry(&app, &url);

    let (old, new) = (json!({"item": "café"}), json!({"item": "café", "count": 2}));
    let mut relay = None;
    for (version, payload) in [(1, &old), (2, &new)] {
        for format in FORMATS {
            add_version(&app, format, version);
        }

        app.run(&REGISTER);
        relay.get_or_insert_with(|| app.serve());
        for name in FORMATS.map(contract) {
            sql(
                &app,
                &format!(
                    "SELECT countersign.append('{name}', 'a', '{payload}', version => {version})"
                ),
            )
            .await;
        }
    }

    app.run(&["preflight"]);

    // Ask Confluent's code to decode both records of each format with the schema of version 1.
    let mut requests = Vec::new();
    for (format, topic) in FORMATS.iter().zip(&topics) {
        let schema = write_schema(&app, format, 1);
        requests.extend(
            values(&app, topic, 2).iter().map(|value| request(topic, &schema, &json!(value))),
        );
    }

    // Also ask it to encode version 2 in Protobuf.
    requests.push(request("official", "order2.proto", &new));
    let results = convert(&app, &url, &requests);
    // Avro and Protobuf readers drop version 2's new field. The JSON Schema reader keeps it.
    assert_eq!(json!(results[..6]), json!([old, old, old, new, old, old]));

    // After the prefix with the schema id, the relay's Protobuf bytes of version 2 equal those of
    // Confluent's serializer.
    const PREFIX_BYTES: usize = 5;
    let confluent_bytes = results[6].as_array().unwrap();
    let relay_bytes = requests[5]["value"].as_array().unwrap();
    assert_eq!(confluent_bytes[PREFIX_BYTES..], relay_bytes[PREFIX_BYTES..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_verifies_and_resends_without_the_registry() {
    let app = TestApp::migrated().await;
    let (mut registry, topic) = (use_mock(&app).await, add_destination(&app, "avro").await);
    let added = run(
        &app,
        &format!(
            "contracts add --name shop.avro --to avro --aggregate order --subject {topic}-value"
        ),
    );

    app.run(&PUBLISH);
    registry.cut().await;
    append(&app, "shop.avro", "e-1", "a", r#"{"item": "tea"}"#).await;
    let (_, example_payload) = added.split_once("Example payload:").unwrap();
    append(&app, "shop.avro", "example", "a", example_payload).await;

    // By passing `schema_sha256`, a client claims that it has validated the payload. That does not
    // bypass the encoder, which rejects a number as `item`.
    sql(&app, r#"SELECT countersign.append(contract_id, 'b', '{"item": 7}', event_id => 'unfit', schema_sha256 => schema_sha256)
                     FROM countersign.outbox_contract WHERE contract_id = 'shop.avro'"#).await;
    app.run(&PUBLISH);
    assert!(app.run(&["preflight"]).contains("the schema registry is unavailable"));

    let _relay = app.serve();
    wait_for_state(&app, "unfit", "HOLD").await;
    await_row_count(
        &app,
        "outbox_delivery WHERE failure_class = 'INVALID_PAYLOAD' AND reason LIKE '%/item%'",
        1,
    )
    .await;
    wait_until_delivered(&app).await;
    assert!(run(&app, "outbox verify --destination avro").contains(" 2  found"));

    resend(&app, "e-1").await;
    let sent = values(&app, &topic, 3);
    // The original and the resent record are both schema id 1, followed by `tea` in Avro.
    assert_eq!([&sent[0], &sent[2]], [b"\0\0\0\0\x01\x06tea"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_a_wrong_login_an_unregistered_schema_and_a_shared_subject() {
    let app = TestApp::migrated().await;
    let _registry = use_mock(&app).await;
    add_destination(&app, "avro").await;
    add_version(&app, "avro", 1);

    // A wrong password, and two naming strategies whose subjects the mock does not have.
    for (right, wrong, expected) in [
        ("ada:sesame", "ada:barley", "refused the login with status 401"),
        (
            "format = 'avro'",
            "format = 'avro'\nsubjects = 'record'",
            "subject shop.Order: the schema registry does not have it",
        ),
        ("format = 'avro'", "format = 'avro'\nsubjects = 'topic-record'", ".avro-shop.Order: "),
    ] {
        app.edit(right, wrong);
        assert_fails(&app, &PUBLISH, expected);
        app.edit(wrong, right);
    }
    await_row_count(&app, "outbox_contract", 0).await;

    // Without a pinned id, the event fails. It can be requeued after an online publish.
    run(&app, "contracts publish --offline");
    assert!(String::from_utf8_lossy(&app.output(&["preflight"]).stdout).contains("not pinned"));
    append(&app, "shop.avro", "unpinned", "a", r#"{"item": "tea"}"#).await;
    let _relay = app.serve();
    await_row_count(&app, "outbox_delivery WHERE failure_class = 'INVALID_CONTRACT'", 1).await;
    app.run(&PUBLISH);
    run(&app, "events requeue unpinned --reference INC-1 --reason pinned");
    wait_for_state(&app, "unpinned", "DELIVERY_RECORDED").await;

    // By default the subject is named after the topic, so a second record type would share it.
    std::fs::write(
        app.path().join("other.avsc"),
        r#"{"type": "record", "name": "Other", "fields": []}"#,
    )
    .unwrap();
    run(&app, "contracts add --name shop.other --to avro --aggregate order --avro other.avsc");
    assert_fails(&app, &PUBLISH, "would share subject");
}

/// Slow tests, which run before a release.
mod release_tier {
    use super::*;

    fn http_request(method: &str, url: &str, body: &str) {
        let arguments = [
            "-sSf",
            "--noproxy",
            "*",
            "-H",
            "content-type: application/json",
            "-X",
            method,
            "-d",
            body,
            url,
        ];
        assert!(std::process::Command::new("curl").args(arguments).status().unwrap().success());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn names_an_incompatible_and_a_deleted_schema() {
        let mut registry = Server::start("registry", &[]);
        let app = TestApp::migrated().await;
        let (topic, url) = (add_destination(&app, "avro").await, registry.url().await);
        use_registry(&app, &url);
        add_version(&app, "avro", 1);
        assert_fails(&app, &PUBLISH, "Pass --register");

        app.run(&REGISTER);
        http_request("PUT", &format!("{url}/config"), r#"{"compatibility": "BACKWARD"}"#);
        let file = app.path().join("order1.avsc");
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("string", "int"))
            .unwrap();
        run(&app, "contracts add --name shop.avro --version 2 --avro order1.avsc");
        assert_fails(&app, &REGISTER, "incompatible with an earlier version");
        await_row_count(&app, "outbox_contract WHERE payload_version = 2", 0).await;

        add_version(&app, "avro", 2);
        app.run(&REGISTER);
        http_request("DELETE", &format!("{url}/subjects/{topic}-value"), "");
        assert_fails(
            &app,
            &["contracts", "add", "--name", "shop.copy", "--subject", &format!("{topic}-value")],
            "was deleted",
        );

        // This registry keeps nothing across a restart.
        registry.kill().await;
        registry.start_again().await;

        let preflight = app.output(&["preflight"]);
        assert!(
            String::from_utf8_lossy(&preflight.stdout)
                .contains("no longer names the schema of shop.avro.v1"),
            "{preflight:?}"
        );
    }
}
