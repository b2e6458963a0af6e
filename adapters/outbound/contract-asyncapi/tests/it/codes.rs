//! For each error code of the bundle checker, one bundle fails with only that code, and a similar
//! one passes.
//!
//! `codes.yaml` gives them as text edits to `Plant`, a temporary copy of the example bundle: `both`
//! is applied first, and then `fails` or `passes`. Edits under `then` are made after the bundle was
//! signed (the digests with which its contracts pin other files were updated) and locked. With
//! `relock`, the lock file's digests are then rewritten without any check.

use crate::plant::Plant;
use outbound_contract_asyncapi::{Finding, Options, code};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Write as _;

fn fixtures() -> Value {
    serde_saphyr::from_str(include_str!("../codes.yaml")).unwrap()
}

/// The edits in a fixture's list, each as the arguments of `Plant::edit`. Any other value has none.
fn edits(list: &Value) -> Vec<Vec<&str>> {
    let list = list.as_array().into_iter().flatten();
    list.map(|edit| edit.as_array().unwrap().iter().map(|part| part.as_str().unwrap()).collect())
        .collect()
}

/// The findings for one fixture's bundle.
fn outcome(both: &Value, case: &Value) -> Vec<Finding> {
    let plant = Plant::new();
    let first = edits(both).into_iter().chain(edits(case));
    first.for_each(|edit| plant.edit(&edit));
    plant.sign();
    if let Err(findings) = plant.lock() {
        return findings;
    }

    edits(&case["then"]).iter().for_each(|edit| plant.edit(edit));
    if case["relock"] == true {
        plant.relock();
    }
    plant.check(&Options::default()).err().unwrap_or_default()
}

#[test]
fn each_code_has_a_fixture_that_fails_with_it_alone_and_one_that_passes() {
    let fixtures = fixtures();
    let mut wrong = Vec::new();
    let mut shown = String::new();
    for (code, _) in code::ALL {
        let fixture = &fixtures[code.as_str()];
        let fails = outcome(&fixture["both"], &fixture["fails"]);
        if fails.is_empty() || fails.iter().any(|finding| finding.code != *code) {
            wrong.push(format!("{code} should fail alone: {fails:#?}"));
        }

        for finding in fails {
            writeln!(shown, "{finding}").unwrap();
        }

        let passes = outcome(&fixture["both"], &fixture["passes"]);
        if !passes.is_empty() {
            wrong.push(format!("{code} should pass: {passes:#?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    // A snapshot of all messages, for review. Set `UPDATE_FINDINGS` to regenerate it.
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/findings.txt");
    if std::env::var_os("UPDATE_FINDINGS").is_some() {
        std::fs::write(golden, &shown).unwrap();
    }
    assert_eq!(shown, std::fs::read_to_string(golden).unwrap());
}

#[test]
fn codes_fixtures_and_the_registry_are_the_same_list() {
    let registry = include_str!("../../../../../docs/reference/nats-codes.md");
    let rows = registry.lines().filter(|line| line.starts_with("| `"));
    let listed: Vec<(&str, &str)> = rows
        .map(|row| {
            let mut cells = row.split('|').map(str::trim).skip(1);
            let code = cells.next().unwrap().trim_matches('`');
            (code, cells.next().unwrap())
        })
        .collect();

    let known: Vec<(&str, &str)> =
        code::ALL.iter().map(|(code, meaning)| (code.as_str(), *meaning)).collect();
    assert_eq!(listed, known);

    let fixtures = fixtures();
    let fixtures: BTreeSet<&str> =
        fixtures.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(fixtures, known.iter().map(|(code, _)| *code).collect());
}
