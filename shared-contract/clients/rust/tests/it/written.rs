//! The schema that `countersign contracts add` generates for a type accepts the type's `serde_json`
//! output.

use crate::everything::{Everything, samples};
use contracts::command::add_type;
use countersign::Event;
use shared_contract::schema::Schema;
use std::fs;
use std::path::Path;

/// Generates the contract of a type into `folder`, and returns the command's report. The report has
/// one `Review` note for each part of the type whose schema may be wrong.
fn draft(folder: &Path, source_file: &Path, type_name: &str) -> String {
    // The destination and the aggregate type come from the type's `#[event]` attribute.
    let (destination, aggregate) = (None, None);
    add_type(folder, source_file, type_name, destination, aggregate).expect("drafted")
}

#[test]
fn a_drafted_schema_holds_for_every_value_of_its_type() {
    let folder = tempfile::tempdir().expect("a folder");
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = draft(folder.path(), &here.join("tests/it/everything.rs"), "Everything");
    assert!(!output.contains("Review"), "{output}");

    let name = "test.everything.written.v1.schema.json";
    let drafted = fs::read_to_string(folder.path().join(name)).expect("read");
    let committed = fs::read_to_string(here.join("messaging/contracts").join(name)).expect("read");
    assert_eq!(drafted, committed, "run `countersign contracts add` again");

    let schema = Schema::compile(&drafted).expect("compiles");
    for sample in samples() {
        let value = serde_json::to_value(&sample).expect("written");
        schema.check(&value).unwrap_or_else(|findings| panic!("{findings}\n{value:#}"));
    }
    assert_eq!(Everything::contract().id(), "test.everything.written");
}

#[test]
fn warns_about_capped_integers_and_unevaluated_attributes() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = r#"
        #[serde_as]
        #[cfg_attr(feature = "serde", derive(serde::Serialize))]
        #[event("shop.item.sold", to = "shop-events", aggregate = "item")]
        struct Sold { id: i64, #[serde_as(as = "DisplayFromStr")] count: u32, #[serde(flatten)] more: More, kind: Kind }
        #[cfg_attr(feature = "serde", serde(rename_all = "camelCase"))]
        struct More { #[cfg(test)] unit_price: u32 }
        enum Kind { New(#[cfg_attr(all(), serde_as(as = "Hex"))] Vec<u8>) }"#;

    let file = folder.path().join("events.rs");
    fs::write(&file, source).expect("written");
    let report = draft(&folder.path().join("contracts"), &file, "Sold");
    for warning in [
        "Warning: Sold.id: `i64` is limited to 9007199254740991",
        "Sold.count: warning: #[serde_as]",
        "More: warning: #[cfg_attr]",
        "More.unit_price: warning: #[cfg]",
        "Kind::New.0: warning: #[cfg_attr]",
    ] {
        assert!(report.contains(warning), "{warning}: {report}");
    }
    // Each of the four attributes needs a review. The integer's limit does not.
    assert_eq!(report.matches("Review").count(), 4, "{report}");
}
