//! Publishing pins a contract to a registry's schema id, and refuses a schema with a rule that
//! Countersign cannot apply, such as encryption. These tests use mocks, because Apicurio, the
//! registry of the other tests, lacks these features of Confluent's. The mocks follow
//! `SubjectsResource.java`, `RuleSet.java` and `getSchemaKeyUsingContexts` in
//! `AbstractSchemaRegistry.java`.
//!
//! To *pin* a contract is to store its schema id in `outbox_schema_pin`. An event or record that
//! cannot be processed is held. `use_mock_with` starts a registry whose closure gets each request's
//! target and body, and returns the answer or `None` for a 404.

use super::{PUBLISH, REGISTER, add_destination, add_version, run, use_mock, use_mock_with};
use crate::app::TestApp;
use crate::inbox::external::Reader;
use crate::inbox::topics::fixture::{await_row_count, query_column};
use crate::wire::consumers::{accept_and_record_bodies, wait_for_offset};
use crate::wire::{append, assert_fails, sql, wait_for_state};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const ADD_FROM_REGISTRY: &str =
    "contracts add --name shop.avro --to avro --aggregate order --subject orders";

/// The text of an Avro record schema `Order` with one field of this type.
fn record(field: &str, kind: &str) -> String {
    json!({"type": "record", "name": "Order", "fields": [{"name": field, "type": kind}]})
        .to_string()
}

/// A shared flag that starts as false. Returns its setter for the test, and its getter for a mock.
fn new_flag() -> (impl Fn(bool), impl Fn() -> bool + Send + Sync) {
    let set = Arc::new(AtomicBool::new(false));
    let get = Arc::clone(&set);
    (move |on| set.store(on, Ordering::SeqCst), move || get.load(Ordering::SeqCst))
}

fn preflight(app: &TestApp) -> String {
    String::from_utf8_lossy(&app.output(&["preflight"]).stdout).into_owned()
}

/// A rule set with a disabled rule, and the rule `conceal` of this kind.
pub(super) fn rules(kind: &str) -> Value {
    json!({"domainRules": [
        {"name": "off", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT", "disabled": true},
        {"name": "conceal", "kind": kind, "mode": "WRITEREAD", "type": "ENCRYPT"},
    ]})
}

/// The referenced `Currency` schema is version 1 in the registry that the contract was copied from,
/// but version 2 in production. Publishing must find it by its text and pin id 2. Id 1 refers to an
/// older enum there, so `preflight` reports it.
#[tokio::test(flavor = "multi_thread")]
async fn matches_a_reference_by_its_text_in_another_registry() {
    let (app, (set_production, is_production)) = (TestApp::migrated().await, new_flag());
    add_destination(&app, "avro").await;
    let currency = |symbols: &[&str]| {
        json!({"type": "enum", "name": "Currency", "symbols": symbols}).to_string()
    };
    let (old, new) = (currency(&["EUR", "USD"]), currency(&["EUR", "GBP", "USD"]));

    // The mock gives the `Order` schema an id equal to the version of `Currency` that it refers to.
    let order = |version: &Value| {
        let link = json!({"name": "Currency", "subject": "currency", "version": version});
        json!({"id": version, "schema": record("currency", "Currency"), "references": [link]})
    };

    let _registry = use_mock_with(&app, move |target, body| {
        let versions = if is_production() { vec![&old, &new] } else { vec![&new] };

        // The path's segments after `/schemas` or `/subjects`.
        let path: Vec<_> = target.split('?').next()?.split('/').skip(2).collect();
        Some(match path[..] {
            ["orders", "versions", "latest"] => order(&json!(1)),
            ["orders"] => order(&body["references"][0]["version"]),
            ["ids", id] => order(&id.parse().ok()?),
            ["currency"] => {
                let index = versions.iter().position(|text| body["schema"] == **text)?;
                json!({"id": 9, "version": index + 1})
            }
            ["currency", "versions", number] => {
                json!({"schema": versions.get(number.parse::<usize>().ok()? - 1)?})
            }
            _ => return None,
        })
    })
    .await;

    run(&app, ADD_FROM_REGISTRY);
    set_production(true);
    app.run(&PUBLISH);
    let id = "SELECT schema_id::text FROM countersign.outbox_schema_pin";
    assert_eq!(query_column(&app, id).await, ["2"]);
    assert!(!preflight(&app).contains("no longer names"));

    // Pin the wrong id. The trigger `only_grows` normally forbids changing a pin.
    let wrong = "ALTER TABLE countersign.outbox_schema_pin DISABLE TRIGGER only_grows; \
                 UPDATE countersign.outbox_schema_pin SET schema_id = 1; \
                 ALTER TABLE countersign.outbox_schema_pin ENABLE TRIGGER only_grows";
    sql(&app, wrong).await;
    assert!(preflight(&app).contains("id 1 no longer names"));
}

/// An encryption rule makes `contracts add` and a version's first publishing fail. If the rule
/// appears after the version was pinned, publishing still succeeds, and `preflight` and `prepare`
/// fail.
#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_new_pin_with_a_rule_and_names_the_rule_of_an_old_one() {
    let (app, (set_rule, has_rule)) = (TestApp::migrated().await, new_flag());
    add_destination(&app, "avro").await;
    let (set_condition, is_condition) = new_flag();
    let _registry = use_mock_with(&app, move |_, _| {
        let kind = if is_condition() { "CONDITION" } else { "TRANSFORM" };
        let rules = has_rule().then(|| rules(kind));
        Some(json!({"id": 1, "schema": record("iban", "string"), "ruleSet": rules}))
    })
    .await;
    set_rule(true);
    assert_fails(&app, &Vec::from_iter(ADD_FROM_REGISTRY.split(' ')), "rule conceal (ENCRYPT)");

    set_rule(false);
    run(&app, ADD_FROM_REGISTRY);
    set_rule(true);
    assert_fails(&app, &PUBLISH, "rule conceal (ENCRYPT)");

    set_rule(false);
    app.run(&PUBLISH);
    set_rule(true);
    app.run(&PUBLISH);
    for command in ["preflight", "prepare"] {
        let output = app.output(&[command]);
        let report = String::from_utf8(output.stdout).unwrap();
        let is_failure = |line: &str| line.starts_with("! ") && line.contains("conceal (ENCRYPT)");
        assert!(!output.status.success() && report.lines().any(is_failure), "{report}");
    }

    // A rule that only checks data leaks nothing.
    set_condition(true);
    let report = preflight(&app);
    assert!(report.contains("? schema registry: ") && !report.contains("! schema reg"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn registering_fails_if_the_pinned_id_names_another_schema() {
    let (app, (set_replaced, is_replaced)) = (TestApp::migrated().await, new_flag());
    add_destination(&app, "avro").await;
    let _registry = use_mock_with(&app, move |target, _| {
        if target.starts_with("/schemas/ids/1") {
            Some(json!({"schema": record("other", "int")}))
        } else {
            Some(json!({"id": if is_replaced() { 2 } else { 1 }}))
        }
    })
    .await;

    add_version(&app, "avro", 1);
    app.run(&REGISTER);
    set_replaced(true);
    assert_fails(&app, &REGISTER, "is sent with schema id 1");
}

/// Each schema's only field names its case. Id 1 must be looked up under the topic's subject, which
/// selects the registry's context (namespace), and id 4 is found only at the second attempt. A rule
/// that transforms data holds its record (id 2), but one that only checks data does not (id 3).
#[tokio::test(flavor = "multi_thread")]
async fn reads_contexts_guids_and_late_schemas_and_holds_encrypted_records() {
    let reader = Reader::new("id = 'offset'").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    let (subject, is_known) = (format!("subject={}-value", app.topic), AtomicBool::new(false));
    let _registry = use_mock_with(app, move |target, _| {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (field, rules) = match path.rsplit('/').next()? {
            "1" if query == subject => ("context", None),
            "1" => ("default", None),
            "2" => ("encrypted", Some(rules("TRANSFORM"))),
            "3" => ("checked", Some(rules("CONDITION"))),
            "4" if is_known.swap(true, Ordering::SeqCst) => ("late", None),
            "07070707-0707-0707-0707-070707070707" => ("guid", None),
            _ => return None,
        };
        Some(json!({"schema": record(field, "int"), "ruleSet": rules}))
    })
    .await;

    // A value is byte 0 and a 4-byte schema id, or byte 1 and a GUID. The last byte is the Avro
    // integer 1.
    for id in 1..=4 {
        reader.send(&[b'0' + id], Some(&[0, 0, 0, 0, id, 2]), &[]).await;
    }

    reader.send(b"g", Some(&[&[1][..], &[7; 16], &[2]].concat()), &[]).await;
    let _serving = app.serve();
    wait_for_offset(app, 5).await;
    let mut payloads =
        Vec::from_iter(bodies.lock().unwrap().iter().map(|body| body["payload"].clone()));
    payloads.sort_by_key(Value::to_string);
    assert_eq!(payloads, ["checked", "context", "guid", "late"].map(|name| json!({name: 1})));

    await_row_count(app, "inbox_hold WHERE reason LIKE '%rule conceal (ENCRYPT)%'", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_does_not_compile_holds_only_its_own_events() {
    let app = TestApp::ready().await;
    let _registry = use_mock(&app).await;
    add_destination(&app, "avro").await;
    add_version(&app, "avro", 1);
    app.run(&PUBLISH);

    // Avro has no type `text`.
    let damage = "ALTER TABLE countersign.outbox_schema_pin DISABLE TRIGGER only_grows; \
                  UPDATE countersign.outbox_schema_pin SET definition = replace(definition, 'string', 'text')";
    sql(&app, damage).await;
    append(&app, "shop.avro", "e-1", "a", r#"{"item": "tea"}"#).await;
    app.append(0..1).await;
    let _relay = app.serve();
    wait_for_state(&app, "e-1", "HOLD").await;
    await_row_count(&app, "outbox_status WHERE state = 'DELIVERY_RECORDED'", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_of_a_logical_type_that_it_ignores() {
    let app = TestApp::migrated().await;
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": "9"});
    let schema = json!({"type": "record", "name": "Row", "fields": [{"name": "total", "type": ["null", decimal]}]});
    std::fs::write(app.path().join("row.avsc"), schema.to_string()).unwrap();

    let add = "contracts add --name shop.row --to shop-events --aggregate order --avro row.avsc";
    let output = app.output(&Vec::from_iter(add.split(' ')));
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && warnings.contains("Row.total: the logical type \"decimal\""),
        "{warnings}"
    );
}

/// A registration goes to the registry's leader, and a lookup to any replica (`registerOrForward`
/// in `KafkaSchemaRegistry.java`). The mock answers no lookup, so the id and the rules must come
/// from the registration's response.
#[tokio::test(flavor = "multi_thread")]
async fn pins_a_registered_schema_that_the_replicas_do_not_have_yet() {
    let (app, (set_rule, has_rule)) = (TestApp::migrated().await, new_flag());
    add_destination(&app, "avro").await;
    let _registry = use_mock_with(&app, move |target, _| {
        let rules = has_rule().then(|| rules("TRANSFORM"));
        let is_registration = target.ends_with("/versions");
        is_registration.then(|| json!({"id": 7, "ruleSet": rules}))
    })
    .await;
    add_version(&app, "avro", 1);
    set_rule(true);
    assert_fails(&app, &REGISTER, "rule conceal (ENCRYPT)");

    set_rule(false);
    app.run(&REGISTER);
    let id = "SELECT schema_id::text FROM countersign.outbox_schema_pin";
    assert_eq!(query_column(&app, id).await, ["7"]);
}
