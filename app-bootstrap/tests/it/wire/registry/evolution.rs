//! `contracts check` judges a new version of an Avro or Protobuf contract by that format's own
//! compatibility rules. A locked version that the registry refuses can be withdrawn. A
//! contract is a versioned event type, and a locked version is one that `contracts.lock` lists.

use super::{REGISTER, add_destination, add_version, run, use_mock_with};
use crate::app::TestApp;
use crate::wire::assert_fails;
use serde_json::json;
use std::fs;

const CHECK: [&str; 4] = ["contracts", "check", "--require", "backward"];

/// Adds version 1 of a contract, whose schema is `template` with `version_1` in place of `FIELDS`,
/// and checks each case as version 2. A case has its text for `FIELDS`, and the reason why it is
/// incompatible, if it is. `option` is the flag of `contracts add` for the schema's format.
async fn assert_compatibility(
    option: &str,
    template: &str,
    version_1: &str,
    cases: &[(&str, Option<&str>)],
) {
    let app = TestApp::migrated().await;
    let add = |version: u32, fields: &str| {
        fs::write(app.path().join("schema"), template.replace("FIELDS", fields)).unwrap();
        run(
            &app,
            &format!(
                "contracts add --name bank.paid --to shop-events --aggregate a --version {version} {option} schema"
            ),
        );
    };
    add(1, version_1);

    for (fields, reason) in cases {
        add(2, fields);
        match reason {
            None => drop(app.run(&CHECK)),
            Some(reason) => {
                assert_fails(&app, &CHECK, reason);
                // Without `--require`, the reason is printed but the check succeeds.
                assert!(app.run(&["contracts", "check"]).contains(reason));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_protobufs_numbers_and_types() {
    let cases = [
        (
            "string payer = 2; string payee = 1; int32 n = 3;",
            Some("Paid.payer: it is written as field number 1, but read as 2"),
        ),
        (
            "string payer = 1; string payee = 2; sint32 n = 3;",
            Some("int32 cannot be read as sint32"),
        ),
        ("string payee = 2; string payer = 1; int64 n = 3; bool late = 4;", None),
    ];

    let version_1 = "string payer = 1; string payee = 2; int32 n = 3;";
    assert_compatibility(
        "--proto",
        "syntax = 'proto3'; message Paid { FIELDS }",
        version_1,
        &cases,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_avros_types() {
    let template =
        r#"{"type": "record", "name": "Paid", "fields": [{"name": "state", "type": FIELDS}]}"#;
    let cases = [
        (r#""string""#, Some("Paid.state: the Avro type State cannot be read as string")),
        (
            r#"{"type": "enum", "name": "Status", "symbols": ["A"]}"#,
            Some("cannot be read as Status"),
        ),
        (
            r#"{"type": "enum", "name": "Status", "aliases": ["State"], "symbols": ["B", "A"]}"#,
            None,
        ),
    ];

    assert_compatibility(
        "--avro",
        template,
        r#"{"type": "enum", "name": "State", "symbols": ["A"]}"#,
        &cases,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_locked_version_can_be_withdrawn_as_advised() {
    let app = TestApp::migrated().await;
    // The registry rejects version 2, the only one with the field `count`, as incompatible.
    let _registry = use_mock_with(&app, |_, body| {
        // It has no version to read.
        body.get("schema")?;
        Some(if body.to_string().contains("count") {
            json!({"error_code": 409, "message": "no"})
        } else {
            json!({"id": 1, "schema": body["schema"]})
        })
    })
    .await;

    add_destination(&app, "avro").await;
    add_version(&app, "avro", 1);
    add_version(&app, "avro", 2);
    run(&app, "contracts lock");
    let advice = "shop.avro.v2.*, leave contracts.lock as it is, and add the corrected schema with --version 3";
    assert_fails(&app, &REGISTER, advice);

    // Follow the advice. `order1.avsc` is version 1's schema, which the registry accepts.
    for ending in ["toml", "schema.json", "registry.json"] {
        fs::remove_file(app.path().join(format!("messaging/contracts/shop.avro.v2.{ending}")))
            .unwrap();
    }

    run(&app, "contracts add --name shop.avro --version 3 --avro order1.avsc");
    assert!(app.run(&REGISTER).contains("published contract shop.avro.v3"));
}
