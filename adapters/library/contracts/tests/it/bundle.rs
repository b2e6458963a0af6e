//! `contracts add --schema` on schemas that refer to other files.

use contracts::command::{Origin, add};
use serde_json::{Value, json};
use shared_contract::schema::Schema;
use std::fs;

const DRAFT_07: &str = "http://json-schema.org/draft-07/schema#";
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

/// Imports the first file. Returns the report and the schema, which is compiled without the other
/// files.
fn import(files: &[(&str, Value)]) -> Result<(String, Schema), String> {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, schema) in files {
        let file = folder.path().join(name);
        fs::create_dir_all(file.parent().expect("a parent")).expect("created");
        fs::write(file, schema.to_string()).expect("written");
    }

    let (contracts, root) = (folder.path().join("contracts"), folder.path().join(files[0].0));
    let added = add(
        &contracts,
        Origin::Schema { file: &root, open: false },
        "shop.order.paid",
        1,
        Some("shop"),
        Some("order"),
    );
    assert_eq!(contracts.exists(), added.is_ok());

    let report = added.map_err(|error| error.to_string())?;
    let contract = contracts::load(&contracts).expect("valid").remove(0);
    Ok((report, Schema::compile(&contract.schema).expect("compiles")))
}

fn assert_accepts_and_rejects(schema: &Schema, valid: &Value, invalid: &[Value]) {
    assert_eq!(schema.check(valid), Ok(()));
    for payload in invalid {
        assert!(schema.check(payload).is_err(), "{payload}");
    }
}

/// The schema of an object whose one field, `x`, is a `$ref` to `reference`.
fn object_referring_to(reference: &str) -> Value {
    json!({"type": "object", "properties": {"x": {"$ref": reference}}})
}

#[test]
fn resolves_each_reference_from_its_own_file() {
    let root = json!({"$schema": DRAFT_07, "type": "object", "definitions": {"price": {"type": "boolean"}}, "properties": {
        "items": {"type": "array", "items": {"$ref": "../definitions/order%20item.json"}},
        "total": {"$ref": "../definitions/price.json"},
        "code": {"$ref": "./price.json"},
        "free": {"$ref": "#/definitions/price"},
    }});

    let (report, schema) = import(&[
        ("events/paid.json", root),
        ("events/price.json", json!({"type": "integer"})),
        ("definitions/order item.json", json!({"properties": {"price": {"$ref": "price.json"}}})),
        (
            "definitions/price.json",
            json!({"$id": "https://example.com/price.json", "$ref": "#/definitions/text",
                                          "definitions": {"text": {"type": "string"}}}),
        ),
    ])
    .expect("imported");
    assert!(
        report.contains("/$defs/order_item: copied from ../definitions/order%20item.json"),
        "{report}"
    );

    // The two references to definitions/price.json share one copy.
    assert_eq!(report.matches("price.json").count(), 2, "{report}");
    assert_accepts_and_rejects(
        &schema,
        &json!({"items": [{"price": "1"}], "total": "1", "code": 1, "free": true}),
        &[
            json!({"items": [{"price": 1}]}),
            json!({"items": [{"colour": "red"}]}),
            json!({"total": 1}),
            json!({"code": "1"}),
            json!({"free": "1"}),
        ],
    );
}

#[test]
fn follows_pointers_anchors_ids_and_cycles() {
    let root = json!({"$id": "https://example.com/schemas/root.json", "type": "object", "properties": {
        "a": {"$ref": "api.json#/components/schemas/Name"},
        "b": {"$ref": "api.json#count"},
        "c": {"$ref": "https://example.com/schemas/node.json"},
    }});
    let api = json!({"components": {"schemas": {
        "Name": {"$ref": "#/components/schemas/Text", "nullable": true},
        "Text": {"type": "string"},
        "Count": {"$anchor": "count", "type": "integer"},
        "Unused": {"$ref": "absent.json"},
    }}});

    let node = json!({"type": "object", "properties": {"next": {"$ref": "#"}, "root": {"$ref": "root.json"}}});
    let (_, schema) =
        import(&[("root.json", root), ("api.json", api), ("node.json", node)]).expect("imported");
    assert_accepts_and_rejects(
        &schema,
        &json!({"a": null, "b": 1, "c": {"next": {"root": {"a": "text"}}}}),
        &[json!({"a": 1}), json!({"b": "1"}), json!({"c": {"next": {"root": {"a": 1}}}})],
    );
}

#[test]
fn converts_each_file_by_its_own_draft() {
    // Draft 7 ignores the keywords beside a `$ref`, and Draft 2020-12 applies them.
    let short = |draft| json!({"$schema": draft, "$ref": "text.json", "maxLength": 1});
    let root = json!({"properties": {"old": {"$ref": "old.json"}, "new": {"$ref": "new.json"}}});
    let text = json!({"type": "string"});
    let files = [
        ("root.json", root),
        ("old.json", short(DRAFT_07)),
        ("new.json", short(DRAFT_2020)),
        ("text.json", text),
    ];
    let (_, schema) = import(&files).expect("imported");
    assert_accepts_and_rejects(
        &schema,
        &json!({"old": "long", "new": "a"}),
        &[json!({"new": "long"})],
    );
}

#[test]
fn an_embedded_id_wins_over_a_file_of_that_name() {
    let mut root = object_referring_to("x.json");
    root["$id"] = "https://example.com/root.json".into();
    root["$defs"] = json!({"x": {"$id": "x.json", "type": "integer"}});
    let (_, schema) =
        import(&[("root.json", root), ("x.json", json!({"type": "string"}))]).expect("imported");
    assert_accepts_and_rejects(&schema, &json!({"x": 1}), &[json!({"x": "1"})]);
}

#[test]
fn names_the_reference_that_cannot_be_resolved() {
    // Two files of 5 MiB each exceed the limit together.
    let large = json!({"description": "x".repeat(5 << 20), "$ref": "large2.json"});
    for (files, expected) in [
        (
            vec![("a.json", object_referring_to("absent.json"))],
            "cannot resolve the `$ref` \"absent.json\" in ",
        ),
        (
            vec![("a.json", object_referring_to("https://example.com/a.json"))],
            "URLs and absolute paths are not read",
        ),
        (
            vec![("a.json", object_referring_to("/dev/zero"))],
            "URLs and absolute paths are not read",
        ),
        (vec![("a.json", object_referring_to("#/$defs/lost"))], "has no schema at #/$defs/lost"),
        (vec![("a.json", json!({"$dynamicRef": "#node"}))], "cannot be bundled"),
        (
            vec![("a.json", large.clone()), ("large2.json", large)],
            "the total of all files exceeds the limit of 8 MiB",
        ),
    ] {
        let files = [vec![("root.json", object_referring_to("a.json"))], files].concat();
        let error = import(&files).expect_err(expected);
        assert!(error.contains("root.json: ") && error.contains(expected), "{error}");
    }
}
