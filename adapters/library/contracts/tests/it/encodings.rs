//! A contract's hashes do not depend on the encoding or the line endings of its files.

use contracts::command::lock;
use contracts::{load, locked};
use std::fs;

const STEM: &str = "shop.order.placed.v1";
const TERMS: &str = "destination = 'shop-events'\naggregate = 'order'\nordering = 'aggregate'\n\
                     requeue-horizon = '7d'\nsensitivity = 'internal'\n";
const SCHEMA: &str = r#"{
"$schema": "https://json-schema.org/draft/2020-12/schema",
"type": "object", "properties": {"größe": {"enum": ["🚚"]}}, "additionalProperties": false
}
"#;

/// The hashes of the schema's text and of its JSON, as 0.1.9 locked them.
const HASHES: [&str; 2] = [
    "674e225c2a06f5be862c624405d9d7591afc07400597fa042d80ce05314e3252",
    "b4eeb8527dd9d27cf4904f5db5a7884c015ff5b919e9cdbd580f77fa3ff8074a",
];

const ENCODINGS: [fn(&str) -> Vec<u8>; 4] = [
    |text| text.into(),
    |text| windows(text).into(),
    |text| windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect(),
    |text| windows(text).encode_utf16().flat_map(u16::to_be_bytes).collect(),
];

fn windows(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

#[test]
fn every_encoding_locks_the_same_hashes() {
    for encode in ENCODINGS {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(folder.path().join(name), encode(text));
        write(&format!("{STEM}.toml"), TERMS).unwrap();
        write(&format!("{STEM}.schema.json"), SCHEMA).unwrap();

        lock(folder.path()).unwrap();
        let written = fs::read_to_string(folder.path().join("contracts.lock")).unwrap();
        assert!(HASHES.iter().all(|hash| written.contains(hash)), "{written}");

        write("contracts.lock", &written).unwrap();
        assert_eq!(locked(folder.path()).unwrap()[0].schema, SCHEMA);
    }
}

#[test]
fn a_file_that_is_not_text_is_named_with_the_remedy() {
    let folder = tempfile::tempdir().unwrap();
    let unmarked = Vec::from_iter(TERMS.encode_utf16().flat_map(u16::to_le_bytes));
    fs::write(folder.path().join(format!("{STEM}.toml")), unmarked).unwrap();
    fs::write(folder.path().join(format!("{STEM}.schema.json")), b"{\n\"caf\xE9\": 1}").unwrap();

    let findings = load(folder.path()).unwrap_err().0;

    assert!(findings[0].starts_with("shop.order.placed.v1.toml: line 1 has a NUL byte"));
    assert_eq!(
        findings[1],
        "shop.order.placed.v1.schema.json: line 2 is not valid UTF-8; save the file as UTF-8"
    );
}
