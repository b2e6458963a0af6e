//! Runs `contracts add`, `check` and `lock` in a temporary directory. `add` infers a schema from a
//! Rust type or from sample payloads. `lock` records each version in `contracts.lock`, after which
//! a change needs a new version.

use contracts::command::{add_sample, add_type, check, lock};
use contracts::{Findings, locked};
use std::fs;
use std::path::{Path, PathBuf};

const SOURCE: &str = r#"
    use serde::Serialize;

    #[derive(Serialize, Event)]
    #[event("shop.order.placed", to = "shop-events", aggregate = "order")]
    #[serde(rename_all = "camelCase")]
    pub struct OrderPlaced {
        id: Uuid,
        total: Decimal,
        coupon: Option<String>,
        lines: Vec<Line>,
        #[serde(with = "time::serde::rfc3339")]
        created_at: OffsetDateTime,
    }

    #[derive(Serialize)]
    struct Line { article: String, quantity: u32 }
"#;

struct Folder {
    root: tempfile::TempDir,
}

impl Folder {
    fn new() -> Self {
        Self { root: tempfile::tempdir().expect("a folder") }
    }

    fn contracts(&self) -> PathBuf {
        self.root.path().join("messaging/contracts")
    }

    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.root.path().join(name);
        fs::write(&path, text).expect("written");
        path
    }

    fn change(&self, name: &str, from: &str, to: &str) {
        let path = self.contracts().join(name);
        let before = fs::read_to_string(&path).expect("read");
        let after = before.replace(from, to);
        assert_ne!(before, after);
        fs::write(path, after).expect("written");
    }
}

fn refusal(result: Result<String, Findings>) -> String {
    result.expect_err("refused").0.join("\n")
}

#[test]
fn adds_and_locks_a_type_and_rejects_later_changes() {
    let folder = Folder::new();
    let source = folder.file("events.rs", SOURCE);
    let contracts = folder.contracts();
    let report = add_type(&contracts, &source, "OrderPlaced", None, None).expect("written");
    assert!(!report.contains("Review"), "{report}");
    assert!(check(&contracts, None).expect("right").contains("not locked yet"));
    assert!(locked(&contracts).expect_err("not locked").to_string().contains("contracts lock"));

    assert_eq!(lock(&contracts).expect("locked"), "Locked: shop.order.placed.v1");
    assert_eq!(lock(&contracts).expect("locked"), "All contract versions are already locked.");
    assert_eq!(locked(&contracts).expect("publishable").len(), 1);

    // Each change to a locked version is reported with its old and new value.
    folder.change("shop.order.placed.v1.toml", "shop-events", "other-events");
    folder.change("shop.order.placed.v1.toml", "7d", "168h");
    folder.change("shop.order.placed.v1.schema.json", "\"coupon\"", "\"voucher\"");

    let before = fs::read_to_string(contracts.join("contracts.lock")).expect("read");
    let message = refusal(lock(&contracts));
    assert!(message.contains("destination changed from shop-events to other-events"), "{message}");
    assert!(message.contains("schema-sha256") && message.contains("version 2"), "{message}");
    // `168h` equals `7d`, so that is no change.
    assert_eq!(message.lines().count(), 2, "{message}");
    assert_eq!(fs::read_to_string(contracts.join("contracts.lock")).expect("read"), before);

    // Adding the type again cannot overwrite a locked version, but can create the next one.
    let changed = SOURCE.replace("coupon", "voucher");
    let source = folder.file("events.rs", &changed);
    assert!(
        refusal(add_type(&contracts, &source, "OrderPlaced", None, None)).contains("version 2")
    );

    let source = folder.file("events.rs", &changed.replace("placed\",", "placed\", version = 2,"));
    add_type(&contracts, &source, "OrderPlaced", None, None).expect("a new version");
    assert!(contracts.join("shop.order.placed.v2.toml").is_file());
}

#[test]
fn generates_a_readable_schema() {
    let folder = Folder::new();
    let source = folder.file("events.rs", SOURCE);
    add_type(&folder.contracts(), &source, "OrderPlaced", None, None).expect("written");

    let schema = fs::read_to_string(folder.contracts().join("shop.order.placed.v1.schema.json"))
        .expect("read");

    let expected = r##"{
  "$schema": "https://json-schema.org/draft/2020-12/schema",
  "type": "object",
  "properties": {
    "id": {
      "type": "string",
      "format": "uuid"
    },
    "total": {
      "type": "string",
      "pattern": "^-?[0-9]+(\\.[0-9]+)?$"
    },
    "coupon": {
      "type": [
        "string",
        "null"
      ]
    },
    "lines": {
      "type": "array",
      "items": {
        "$ref": "#/$defs/Line"
      }
    },
    "createdAt": {
      "type": "string",
      "format": "date-time"
    }
  },
  "required": [
    "id",
    "total",
    "lines",
    "createdAt"
  ],
  "additionalProperties": false,
"##;
    assert!(schema.starts_with(expected), "{schema}");
}

#[test]
fn reports_types_that_cannot_be_inferred() {
    let folder = Folder::new();
    let text = SOURCE
        .replace("Decimal", "money::Money")
        .replace("#[serde(with = \"time::serde::rfc3339\")]", "");

    let source = folder.file("events.rs", &text);
    let report =
        add_type(&folder.contracts(), &source, "OrderPlaced", None, None).expect("written");
    assert!(
        report.contains("OrderPlaced.total: cannot infer the JSON form of `Money`"),
        "{report}"
    );
    assert!(report.contains("time::serde::rfc3339"), "{report}");
    assert!(refusal(check(&folder.contracts(), None)).contains("/properties/total: empty schema"));
}

#[test]
fn adds_a_contract_from_a_sample() {
    let folder = Folder::new();
    let contracts = folder.contracts();
    let sample = |text| folder.file("order.json", text);
    let add = |path: &Path, to| {
        let samples = [path.to_owned()];
        add_sample(&contracts, &samples, "shop.order.placed", 1, to, Some("order"))
    };

    let whole = sample(
        r#"{"id":"7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a11","at":"2026-07-28T05:10:30Z","total":1.5,
            "lines":[{"quantity":1},{"quantity":1.5}],"note":null,"tags":[]}"#,
    );
    assert!(refusal(add(&whole, None)).contains("`to`"));
    assert!(!contracts.exists(), "nothing is half written");

    let report = add(&whole, Some("shop-events")).expect("written");
    for place in ["/note", "/tags"] {
        assert!(report.contains(&format!("Review {place}: ")), "{report}");
    }

    let plain = sample("\u{feff}{\"id\":\"7b0e3c52-6d0f-4a53-9b59-0f6f5b1f6a11\"}");
    add(&plain, None).expect("the contract file is there already");
    check(&contracts, None).expect("right");
    let schema =
        fs::read_to_string(contracts.join("shop.order.placed.v1.schema.json")).expect("read");
    assert!(schema.contains("\"format\": \"uuid\""), "{schema}");
    assert!(refusal(add(&sample("[]"), None)).contains("must be a JSON object"));
    assert!(refusal(add(&sample(r#"{"a":1,"a":1}"#), None)).contains("twice"));
}

#[test]
fn warns_of_a_newly_required_field() {
    let folder = Folder::new();
    let samples = [
        folder.file("full.json", r#"{"id":1,"lines":[{"sku":"a","note":"b"}]}"#),
        folder.file("plain.json", r#"{"id":1,"lines":[{"sku":"a"}]}"#),
        folder.file("bare.json", r#"{"id":1}"#),
    ];

    let newly_required = |version, samples| -> Vec<String> {
        let (to, aggregate) = (Some("shop-events"), Some("order"));
        let report =
            add_sample(&folder.contracts(), samples, "shop.order.placed", version, to, aggregate)
                .expect("written");
        let notes = report.lines().filter_map(|line| line.split_once(": it is now required"));
        notes.map(|(field, _)| field.to_owned()).collect()
    };
    assert!(newly_required(1, &samples).is_empty() && newly_required(2, &samples).is_empty());
    assert_eq!(newly_required(2, &samples[..1]), ["Review /lines", "Review /lines/0/note"]);
}

#[test]
fn new_version_keeps_its_destination_and_aggregate() {
    let folder = Folder::new();
    let contracts = folder.contracts();
    let sample = [folder.file("order.json", r#"{"total":1.5}"#)];
    let add = |version, to, aggregate| {
        add_sample(&contracts, &sample, "shop.order.placed", version, to, aggregate)
    };
    add(1, Some("shop-events"), Some("order")).expect("written");
    folder.change("shop.order.placed.v1.toml", "7d", "3d");
    add(3, None, None).expect("the terms are those of version 1");

    let terms = |version| {
        fs::read_to_string(contracts.join(format!("shop.order.placed.v{version}.toml")))
            .expect("read")
    };
    assert_eq!(terms(3), terms(1));

    add(4, Some("shop-events"), Some("order")).expect("the same is said again");
    assert_eq!(terms(4), terms(1));
    check(&contracts, None).expect("right");
    add(5, Some("other-events"), None).expect("written");
    let message = refusal(check(&contracts, None));
    let moved = "shop.order.placed.v5.toml: destination is other-events, but shop-events in shop.order.placed.v1";
    assert!(message.contains(moved), "{message}");

    folder.change("shop.order.placed.v3.toml", "\"order\"", "\"basket\"");
    let message = refusal(check(&contracts, None));
    let differs =
        "shop.order.placed.v3.toml: aggregate is basket, but order in shop.order.placed.v1";
    assert!(message.contains(differs), "{message}");
}

#[test]
fn fields_missing_from_a_sample_are_optional() {
    let folder = Folder::new();
    let contracts = folder.contracts();
    let samples = [
        r#"{"total":1,"coupon":"SPRING","note":null,"lines":[{"sku":"0042","price":"3"},{"sku":"7","price":"-1.50","gift":true}]}"#,
        r#"{"total":1.5,"note":"by hand","lines":[]}"#,
    ];
    // The length only gives each file its own name.
    let samples = samples.map(|text| folder.file(&format!("{}.json", text.len()), text));
    let (to, aggregate) = (Some("shop-events"), Some("order"));
    let report = add_sample(&contracts, &samples, "shop.order.placed", 1, to, aggregate);
    assert!(!report.expect("written").contains("cannot infer"));

    let schema = fs::read(contracts.join("shop.order.placed.v1.schema.json")).expect("read");
    let schema: serde_json::Value = serde_json::from_slice(&schema).expect("JSON");
    let fields = &schema["properties"];
    let mut required: Vec<_> = schema["required"].as_array().expect("a list").iter().collect();
    required.sort_by_key(|name| name.as_str());
    assert_eq!(required, ["lines", "note", "total"]);
    assert_eq!(fields["total"]["type"], "number");
    assert_eq!(fields["note"]["type"], serde_json::json!(["string", "null"]));

    let line = &fields["lines"]["items"];
    assert_eq!(line["required"], serde_json::json!(["price", "sku"]));
    // The same schema as for a Rust type with an `Option` and a `Decimal`.
    let or_null = serde_json::json!(["boolean", "null"]);
    assert_eq!(line["properties"]["gift"]["type"], or_null);
    assert_eq!(line["properties"]["sku"]["pattern"], serde_json::Value::Null);

    let decimal = "^-?[0-9]+(\\.[0-9]+)?$";
    assert_eq!(line["properties"]["price"]["pattern"], decimal);
}

#[test]
fn reports_all_problems_in_a_directory() {
    let folder = Folder::new();
    let contracts = folder.contracts();
    assert!(refusal(check(&contracts, None)).contains("messaging/contracts"));

    fs::create_dir_all(&contracts).expect("made");
    assert!(check(&contracts, None).expect("empty").contains("no contracts yet"));
    folder.file("messaging/contracts/a.b.v1.toml", "destination = \"A\"\naggregate = \"a\"");
    folder.file("messaging/contracts/a.c.v1.schema.json", "{}");
    folder.file("messaging/contracts/lone.toml", "");
    folder.file("messaging/contracts/lone.schema.json", "{\"type\":\"object\"}");

    let message = refusal(check(&contracts, None));
    for part in [
        "a.b.v1.schema.json is missing",
        "a.c.v1.toml is missing",
        "lone: ",
        "lone.toml: `destination`",
        "lone.schema.json: `$schema`",
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
}

#[test]
fn windows_checkout_is_the_same_contract() {
    let folder = Folder::new();
    let source = folder.file("events.rs", SOURCE);
    let contracts = folder.contracts();
    add_type(&contracts, &source, "OrderPlaced", None, None).expect("written");
    lock(&contracts).expect("locked");

    let before = locked(&contracts).expect("publishable");
    folder.change("shop.order.placed.v1.schema.json", "\n", "\r\n");
    folder.change("shop.order.placed.v1.toml", "\n", "\r\n");
    assert_eq!(locked(&contracts).expect("publishable"), before);

    // A damaged lock file is still reported: a missing key, then a merge conflict.
    folder.change("contracts.lock", "\naggregate =", "\nkind =");
    assert!(refusal(check(&contracts, None)).contains("has no `aggregate`"));
    folder.change("contracts.lock", "[\"shop", "<<<<<<< HEAD\n[\"shop");
    assert!(refusal(check(&contracts, None)).starts_with("contracts.lock: line 2: "));
}

#[test]
fn golden_contracts_pass_the_checks() {
    let folder =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared-contract/messaging/contracts");
    let report = check(&folder, None).expect("right");
    // The report has one `NAME → DESTINATION` line for each of the three contracts.
    assert_eq!(report.matches(" → ").count(), 3, "{report}");
}

#[test]
fn arguments_supply_what_the_attribute_omits() {
    let folder = Folder::new();
    let source = folder
        .file("events.rs", &SOURCE.replace(r#", to = "shop-events", aggregate = "order""#, ""));
    add_type(&folder.contracts(), &source, "OrderPlaced", Some("sales"), Some("order"))
        .expect("added");
    assert!(check(&folder.contracts(), None).expect("valid").contains("→ sales"));
}

#[test]
fn adding_a_contract_again_keeps_each_edited_file_in_a_copy() {
    let folder = Folder::new();
    let (source, contracts) = (folder.file("events.rs", SOURCE), folder.contracts());
    let add = || add_type(&contracts, &source, "OrderPlaced", None, None).expect("written");
    let schema = "shop.order.placed.v1.schema.json";
    let read = |name: &str| fs::read_to_string(contracts.join(name)).expect("read");
    add();
    let generated = read(schema);
    assert!(!add().contains(".bak"));

    for (number, field) in [(1, "voucher"), (2, "discount")] {
        folder.change(schema, "coupon", field);
        let (edited, copy) = (read(schema), format!("{schema}.{number}.bak"));
        assert!(add().contains(&copy));
        assert_eq!((read(&copy), read(schema)), (edited, generated.clone()));
    }
    assert!(read(&format!("{schema}.1.bak")).contains("voucher"));

    lock(&contracts).expect("the copies are not contracts");
}
