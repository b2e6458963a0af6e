//! From `contracts add` to Confluent's deserializers.

use super::{
    PUBLISH, REGISTER, add_destination, add_version, contract, run, use_mock, use_registry, values,
};
use crate::inbox::topics::fixture::rows;
use crate::scene::Scene;
use crate::wire::{append, assert_fails, resend, sql, wait_for_state, wait_until_delivered};
use serde_json::json;
use testkit::server::Server;
use testkit::service::registry::{FORMATS, convert, request, write_schema};

#[tokio::test(flavor = "multi_thread")]
async fn a_confluent_consumer_of_version_1_reads_two_versions_of_each_format() {
    let mut registry = Server::start("registry", &[]);
    let (scene, mut topics) = (Scene::migrated().await, Vec::new());
    for format in FORMATS {
        topics.push(add_destination(&scene, format).await);
    }
    let url = registry.url().await;
    use_registry(&scene, &url);
    let (old, new) = (json!({"item": "café"}), json!({"item": "café", "count": 2}));
    let mut relay = None;
    for (version, payload) in [(1, &old), (2, &new)] {
        for format in FORMATS {
            add_version(&scene, format, version);
        }
        scene.run(&REGISTER);
        relay.get_or_insert_with(|| scene.serve());
        for name in FORMATS.map(contract) {
            sql(
                &scene,
                &format!(
                    "SELECT countersign.append('{name}', 'a', '{payload}', version => {version})"
                ),
            )
            .await;
        }
    }
    scene.run(&["preflight"]);
    let mut requests = Vec::new();
    for (format, topic) in FORMATS.iter().zip(&topics) {
        let schema = write_schema(&scene, format, 1);
        requests.extend(
            values(&scene, topic, 2)
                .iter()
                .map(|value| request(topic, &schema, &json!(value))),
        );
    }
    requests.push(request("official", "order2.proto", &new));
    let results = convert(&scene, &url, &requests);
    assert_eq!(json!(results[..6]), json!([old, old, old, new, old, old]));
    // The message indexes and the body follow the id.
    assert_eq!(
        results[6].as_array().unwrap()[5..],
        requests[5]["value"].as_array().unwrap()[5..]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_verifies_and_resends_without_the_registry() {
    let scene = Scene::migrated().await;
    let (mut registry, topic) = (
        use_mock(&scene).await,
        add_destination(&scene, "avro").await,
    );
    let added = run(
        &scene,
        &format!(
            "contracts add --name shop.avro --to avro --aggregate order --subject {topic}-value"
        ),
    );
    scene.run(&PUBLISH);
    registry.cut().await;
    append(&scene, "shop.avro", "e-1", "a", r#"{"item": "tea"}"#).await;
    append(
        &scene,
        "shop.avro",
        "example",
        "a",
        added.split_once("Example payload:").unwrap().1,
    )
    .await;
    // A client's claim that it has validated the payload does not bypass the encoder.
    sql(&scene, r#"SELECT countersign.append(contract_id, 'b', '{"item": 7}', event_id => 'unfit', schema_sha256 => schema_sha256)
                     FROM countersign.outbox_contract WHERE contract_id = 'shop.avro'"#).await;
    scene.run(&PUBLISH);
    assert!(
        scene
            .run(&["preflight"])
            .contains("the schema registry is unavailable")
    );

    let _relay = scene.serve();
    wait_for_state(&scene, "unfit", "HOLD").await;
    rows(
        &scene,
        "outbox_delivery WHERE failure_class = 'INVALID_PAYLOAD' AND reason LIKE '%/item%'",
        1,
    )
    .await;
    wait_until_delivered(&scene).await;
    assert!(run(&scene, "outbox verify --destination avro").contains(" 2  found"));
    resend(&scene, "e-1").await;
    let sent = values(&scene, &topic, 3);
    assert_eq!([&sent[0], &sent[2]], [b"\0\0\0\0\x01\x06tea"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_a_wrong_login_an_unregistered_schema_and_a_shared_subject() {
    let scene = Scene::migrated().await;
    let (_registry, _) = (
        use_mock(&scene).await,
        add_destination(&scene, "avro").await,
    );
    add_version(&scene, "avro", 1);
    for (right, wrong, expected) in [
        (
            "ada:sesame",
            "ada:barley",
            "refused the login with status 401",
        ),
        (
            "format = 'avro'",
            "format = 'avro'\nsubjects = 'record'",
            "subject shop.Order: the schema registry does not have it",
        ),
        (
            "format = 'avro'",
            "format = 'avro'\nsubjects = 'topic-record'",
            ".avro-shop.Order: ",
        ),
    ] {
        scene.edit(right, wrong);
        assert_fails(&scene, &PUBLISH, expected);
        scene.edit(wrong, right);
    }
    rows(&scene, "outbox_contract", 0).await;

    run(&scene, "contracts publish --offline");
    assert!(String::from_utf8_lossy(&scene.output(&["preflight"]).stdout).contains("not pinned"));
    append(&scene, "shop.avro", "unpinned", "a", r#"{"item": "tea"}"#).await;
    let _relay = scene.serve();
    rows(
        &scene,
        "outbox_delivery WHERE failure_class = 'INVALID_CONTRACT'",
        1,
    )
    .await;
    scene.run(&PUBLISH);
    run(
        &scene,
        "events requeue unpinned --reference INC-1 --reason pinned",
    );
    wait_for_state(&scene, "unpinned", "DELIVERY_RECORDED").await;

    std::fs::write(
        scene.path().join("other.avsc"),
        r#"{"type": "record", "name": "Other", "fields": []}"#,
    )
    .unwrap();
    run(
        &scene,
        "contracts add --name shop.other --to avro --aggregate order --avro other.avsc",
    );
    assert_fails(&scene, &PUBLISH, "would share subject");
}

mod release_tier {
    use super::*;

    fn call(method: &str, url: &str, body: &str) {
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
        assert!(
            std::process::Command::new("curl")
                .args(arguments)
                .status()
                .unwrap()
                .success()
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn names_an_incompatible_and_a_deleted_schema() {
        let mut registry = Server::start("registry", &[]);
        let scene = Scene::migrated().await;
        let (topic, url) = (add_destination(&scene, "avro").await, registry.url().await);
        use_registry(&scene, &url);
        add_version(&scene, "avro", 1);
        assert_fails(&scene, &PUBLISH, "Pass --register");
        scene.run(&REGISTER);
        call(
            "PUT",
            &format!("{url}/config"),
            r#"{"compatibility": "BACKWARD"}"#,
        );
        let file = scene.path().join("order1.avsc");
        std::fs::write(
            &file,
            std::fs::read_to_string(&file)
                .unwrap()
                .replace("string", "int"),
        )
        .unwrap();
        run(
            &scene,
            "contracts add --name shop.avro --version 2 --avro order1.avsc",
        );
        assert_fails(&scene, &REGISTER, "incompatible with an earlier version");
        rows(&scene, "outbox_contract WHERE payload_version = 2", 0).await;

        add_version(&scene, "avro", 2);
        scene.run(&REGISTER);
        call("DELETE", &format!("{url}/subjects/{topic}-value"), "");
        assert_fails(
            &scene,
            &[
                "contracts",
                "add",
                "--name",
                "shop.copy",
                "--subject",
                &format!("{topic}-value"),
            ],
            "was deleted",
        );
        // This registry keeps nothing across a restart.
        registry.kill().await;
        registry.start_again().await;
        let preflight = scene.output(&["preflight"]);
        assert!(
            String::from_utf8_lossy(&preflight.stdout)
                .contains("no longer names the schema of shop.avro.v1"),
            "{preflight:?}"
        );
    }
}
