//! `preflight` agrees with `contracts publish` about every edit of the contract files, and both
//! agree with the SQL function that guards published versions.
//!
//! A contract has a JSON Schema file and a TOML file of terms. Once a version is published, its
//! files may be reformatted, but its schema and some of its terms must keep their meaning.

use crate::app::TestApp;
use serde_json::Value;
use std::fs;

const SCHEMA: &str = "messaging/contracts/shop.order.placed.v1.schema.json";
const LOCK: &str = "messaging/contracts/contracts.lock";
const TERMS: &str = "messaging/contracts/shop.order.placed.v1.toml";

type Edit = fn(&str) -> String;

const COMPACT: Edit = |text| serde_json::from_str::<Value>(text).unwrap().to_string();

/// Each edit but the last writes the same JSON value differently: compactly, with tabs, with CRLF,
/// with an escape, with an exponent, and with a byte order mark.
const SCHEMA_EDITS: [Edit; 7] = [
    COMPACT,
    |text| text.replace("  ", "\t"),
    |text| text.replace('\n', "\r\n"),
    |text| text.replace("customer", "\\u0063ustomer"),
    |text| text.replace("100", "1e2"),
    |text| format!("\u{feff}{text}\n\n"),
    |text| text.replace("integer", "number"),
];

/// Each edit of the terms, with whether a published version allows it. `7d` is the period in which
/// an event may be sent again, which can be rewritten as `168h` but not shortened.
const TERM_EDITS: [(Edit, bool); 5] = [
    (|text| format!("# reviewed\n{}", text.replace('"', "'")), true),
    (|text| text.replace("7d", "168h"), true),
    (|text| format!("{text}sequence = 'required'\n"), true),
    (|text| format!("{text}retention = '30d'\n"), true),
    (|text| text.replace("7d", "6d"), false),
];

/// Whether the database regards two schemas as the same.
async fn is_same_json(app: &TestApp, left: &str, right: &str) -> bool {
    // A byte order mark is not JSON, so it is stripped for the comparison.
    let compare = "SELECT countersign.schema_identity($1) = countersign.schema_identity($2)";
    let compare = sqlx::query_scalar(compare).bind(left).bind(right.trim_start_matches('\u{feff}'));
    compare.fetch_one(&mut app.connect().await).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn preflight_passes_after_every_successful_publish() {
    let app = TestApp::migrated().await;
    let read = |file| fs::read_to_string(app.path().join(file)).unwrap();
    let write = |file, text: &str| fs::write(app.path().join(file), text).unwrap();

    // Add a number for the edit that rewrites `100` as `1e2`.
    let schema = read(SCHEMA).replace("\"integer\"", "\"integer\", \"maximum\": 100");
    let terms = read(TERMS);
    write(SCHEMA, &schema);

    let publish = ["contracts", "publish"];
    app.run(&publish);

    // Each edit of the schema alone, and with every later one. The edits of the terms take turns.
    let count = SCHEMA_EDITS.len();
    let pairs = (0..count).flat_map(|first| (first..count).map(move |second| (first, second)));
    for ((first, second), (edit_terms, is_allowed)) in pairs.zip(TERM_EDITS.iter().cycle()) {
        let mut edited = SCHEMA_EDITS[first](&schema);
        if second != first {
            edited = SCHEMA_EDITS[second](&edited);
        }
        write(SCHEMA, &edited);
        write(TERMS, &edit_terms(&terms));

        // Without a lock file, only the database can object to an edit.
        let _ = fs::remove_file(app.path().join(LOCK));

        let expected = *is_allowed && is_same_json(&app, &schema, &edited).await;
        let published = app.output(&publish);
        assert_eq!(published.status.success(), expected, "{first}, {second}: {published:?}");

        let preflight = app.output(&["preflight"]);
        let names_contract =
            String::from_utf8_lossy(&preflight.stdout).contains("shop.order.placed.v1");
        assert_eq!(
            preflight.status.success() && !names_contract,
            expected,
            "{first}, {second}: {preflight:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prepare_accepts_a_reformatted_schema() {
    let app = TestApp::ready().await;
    let file = app.path().join(SCHEMA);
    fs::write(&file, COMPACT(&fs::read_to_string(&file).unwrap())).unwrap();

    assert!(app.run(&["prepare"]).contains("contracts: ok"));
}

/// A card is a capability of the build with its required tests, and a tuple id identifies the
/// combination of cards in use. They appear in JSON output, but not in ordinary output or the log.
#[tokio::test(flavor = "multi_thread")]
async fn prepare_and_serve_leave_the_cards_to_describe() {
    let app = TestApp::ready().await;
    let checks = app.run(&["prepare"]);
    assert!(checks.contains("schema: ok") && !checks.contains("cards"), "{checks}");
    assert!(app.run(&["--json", "preflight"]).contains(r#""looked-at":"cards""#));

    let serving = app.serve();
    serving.logged("relay started").await;
    assert!(!serving.log().contains("tuple"), "{}", serving.log());
    assert!(app.described()[0]["tupleId"].is_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_to_a_missing_topic_names_the_remedy() {
    let app = TestApp::migrated().await;
    app.edit(&app.topic, &format!("{}.absent", app.topic));

    crate::wire::assert_fails(&app, &["contracts", "publish"], "kafka-topics.sh --create");
}
