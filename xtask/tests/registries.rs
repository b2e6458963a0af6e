//! Checks that every test named in a card (a capability and its required tests) exists, and that a
//! card claims only server or driver versions that are tested. A card calls its tests *scenarios*,
//! and that server or driver its *provider*.
#![forbid(unsafe_code)]

use std::path::Path;

/// Whether a file has this test: a function under a test attribute, or a case of a shared suite
/// that is in its list.
fn has_test(file: &Path, name: &str) -> bool {
    let Ok(text) = std::fs::read_to_string(file) else {
        return false;
    };

    let lines: Vec<_> = text.lines().map(str::trim_start).collect();
    let function = lines.iter().position(|line| {
        let line = line.trim_start_matches("pub(crate) ").trim_start_matches("pub ");
        let line = line.trim_start_matches("async ");
        line.strip_prefix("fn ")
            .and_then(|rest| rest.strip_prefix(name))
            .is_some_and(|rest| rest.starts_with('('))
    });
    let Some(function) = function else {
        return false;
    };

    let mut attributes = lines[..function]
        .iter()
        .rev()
        .take_while(|line| line.starts_with("#[") || line.starts_with("///"));
    let is_test = |line: &&str| line.starts_with("#[test]") || line.starts_with("#[tokio::test");

    // A shared suite's cases are plain functions, which its `mod.rs` lists as `SUITE::NAME,`.
    let is_case = || {
        let suite = file.file_stem().and_then(|stem| stem.to_str());
        let list = std::fs::read_to_string(file.with_file_name("mod.rs"));
        suite.is_some_and(|suite| {
            list.is_ok_and(|list| list.contains(&format!(" {suite}::{name},")))
        })
    };
    attributes.any(is_test) || is_case()
}

#[test]
fn has_test_rejects_functions_that_are_not_tests() {
    let this = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/registries.rs");
    assert!(has_test(&this, "has_test_rejects_functions_that_are_not_tests"));
    assert!(!has_test(&this, "has_test"));
    assert!(!has_test(&this, "every_test"));
}

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The string literals in a piece of YAML or Rust.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('"').skip(1).step_by(2)
}

/// The first string literal after `key`.
fn value<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    quoted(text.split_once(key)?.1).next()
}

/// Whether a test run covers one of the card's scenarios with this version of its provider. `card`
/// is the card's YAML text. The versions are read from the files that pin them: the matrix of
/// server versions, the download script and the lock file.
fn is_tested(card: &str, provider: &str, version: &str) -> bool {
    match provider {
        "postgresql" => {
            const STORE: &str = "persistence-postgres";
            let matrix = read("xtask/src/matrix.rs");
            let versions = matrix.lines().find(|line| line.contains("const POSTGRES:"));
            quoted(versions.unwrap_or_default()).any(|run| run == version)
                && matrix.contains(STORE)
                && card.contains(&format!("{STORE}/tests/"))
        }
        "debezium" => {
            card.contains("/tests/debezium/")
                && read("xtask/services/fetch.sh")
                    .contains(&format!("debezium-connector-postgres:{version}."))
        }
        "rdkafka" | "async-nats" => {
            read("Cargo.lock").contains(&format!("name = \"{provider}\"\nversion = \"{version}."))
        }
        _ => false,
    }
}

#[test]
fn cards_claim_only_tested_versions() {
    let file = read("config/messaging/readiness-cards.yaml");
    let mut claims = Vec::new();
    // The first piece holds the defaults, whose provider is this workspace.
    for card in file.split("\n  - ").skip(1) {
        let id = value(card, "cardId:").unwrap();
        match (value(card, "providerId:"), value(card, "providerVersion:")) {
            (None, None) => {}
            (Some(provider), Some(versions)) => {
                claims.extend(versions.split(", ").map(|version| (id, card, provider, version)));
            }
            _ => panic!("{id}: set both providerId and providerVersion"),
        }
    }
    assert!(claims.len() > 10, "found {} claims", claims.len());

    for (id, card, provider, version) in claims {
        assert!(
            is_tested(card, provider, version),
            "{id} claims {provider} {version}, but no tier runs one of its scenarios with that version"
        );
        // The check itself must reject an unknown version and an unknown provider.
        assert!(!is_tested(card, provider, "99"));
        assert!(!is_tested(card, "unknown", version));
    }
}

/// A *tuple* is an allowed combination of cards, in `profile-compatibility.yaml`. Both files name a
/// scenario as `"FILE::TEST"`.
#[test]
fn every_scenario_of_a_card_or_tuple_is_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for name in ["readiness-cards.yaml", "profile-compatibility.yaml"] {
        let text = read(&format!("config/messaging/{name}"));
        let scenarios: Vec<_> = quoted(&text).filter_map(|text| text.split_once("::")).collect();
        assert!(!scenarios.is_empty(), "{name} names no scenarios");
        for (file, test) in scenarios {
            assert!(has_test(&root.join(file), test), "{name}: {file}::{test}");
        }
    }
}

#[test]
fn release_profile_assertions_stay_empty_while_nothing_evaluates_them() {
    let file = read("config/messaging/release-profile-assertions.yaml");
    assert!(
        file.lines().any(|line| line == "assertions: []"),
        "add a test that evaluates the assertions"
    );
}
