//! `bundle check` reads a folder of AsyncAPI contracts that may be malicious. It must not follow
//! paths out of the folder, or exhaust memory or CPU on huge, deep or self-referring documents.
//!
//! Invariant: each check ends with its expected result, within memory and CPU limits that the
//! kernel enforces.

use crate::plant::Plant;
use crate::{CommandOutput, capture};
use std::fmt::Write as _;
use std::process::Command;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file, and `[file, text]`
// writes a whole file. `sign` updates the hashes with which the files pin each other, and `relock`
// writes a lock file for the current files without validating them.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const SHARED_SCHEMAS: &str = "shared/crew.yaml";
const STREAMS: &str = "shared/streams.json";

const MIB: usize = 1 << 20;
/// Just below the limit of 8 MiB for one file, so that the file is parsed.
const LARGE_ALLOWED_FILE_BYTES: usize = 7 * MIB;

/// Checks with at most 1.5 GB of address space and 60 s of processor time.
fn check(plant: &Plant) -> CommandOutput {
    let mut command = Command::new("sh");
    command
        .args(["-c", "ulimit -v 1500000 && ulimit -t 60 && exec \"$0\" bundle check \"$1\""])
        .arg(env!("CARGO_BIN_EXE_countersign"))
        .arg(plant.folder());
    capture(&mut command)
}

/// Asserts that the check fails with only this code, and reports each of these locations.
fn assert_rejected(plant: &Plant, code: &str, locations: &[&str]) {
    let output = check(plant);
    let findings = output.out.lines().filter(|line| !line.starts_with("  "));
    let findings: Vec<&str> = findings.collect();
    assert!(!findings.is_empty(), "{}", output.err);
    assert!(findings.iter().all(|line| line.contains(code)), "{code}: {}", output.out);
    for location in locations {
        let found = findings.iter().any(|line| line.contains(location));
        assert!(found, "{location}: {}", output.out);
    }
    assert_eq!(output.code, Some(1));
}

#[test]
fn rejects_paths_outside_the_bundle_without_opening_them() {
    let plant = Plant::new();
    // This name differs from that of `shared/crew.yaml` only in case.
    plant.edit(&["shared/Crew.yaml", "a: 1"]);
    plant.relock();

    // An edit `[file, "->", target]` creates a symlink. Following either one would never end.
    plant.edit(&["everything", "->", "/"]);
    plant.edit(&["again", "->", "."]);

    // The lock file lists paths that leave the bundle, or are not in their normal form.
    let paths = ["../secret", "/etc/passwd", "a/../../b", "a\\\\b", "./notes.txt", "a//b"];
    let entries = paths.map(|path| format!("{{\"path\": \"{path}\", \"sha256\": \"\"}},"));
    let entries = format!("\"entries\":[{}", entries.concat());
    plant.edit(&["bundle.lock.json", "\"entries\":[", &entries]);

    let listed = (0..paths.len()).map(|entry| format!("/entries/{entry}"));
    let listed: Vec<String> = listed.collect();
    let mut locations: Vec<&str> = listed.iter().map(String::as_str).collect();
    // `rew.yaml` matches either spelling of the two colliding files.
    locations.extend(["everything: ", "again: ", "rew.yaml"]);
    assert_rejected(&plant, "LOCK_PATH", &locations);
}

#[test]
fn a_file_that_was_swapped_after_the_lock_is_refused() {
    let plant = Plant::new();
    plant.edit(&[STREAMS, "100000", "100001"]);
    assert_rejected(&plant, "LOCK_DIGEST", &[]);
}

#[test]
fn large_files_and_many_values_are_refused_early() {
    let plant = Plant::new();
    // One file is too large, one is nested too deeply, and one expands through YAML aliases.
    let file = std::fs::File::create(plant.path("shared/large.yaml")).unwrap();
    file.set_len(100 * MIB as u64).unwrap();
    plant.edit(&["shared/deep.yaml", &"[".repeat(LARGE_ALLOWED_FILE_BYTES)]);
    plant.edit(&["shared/laughs.yaml", "a: &a [x, x]\nb: &b [*a, *a]\nc: &c [*b, *b]\n"]);
    let locations = ["large.yaml", "deep.yaml", "laughs.yaml"];
    assert_rejected(&plant, "READ_SYNTAX", &locations);

    // Three files together exceed the limit on a bundle's values, with scalars or with maps.
    for value in ["1,", "{a: },"] {
        let plant = Plant::new();
        for part in ["a", "b", "c"] {
            let text = format!("[{}]", value.repeat(LARGE_ALLOWED_FILE_BYTES / value.len()));
            plant.edit(&[&format!("shared/{part}.yaml"), &text]);
        }
        assert_rejected(&plant, "READ_SYNTAX", &["shared/c.yaml"]);
    }
}

/// 60 schemas whose two fields each refer to the next one, and then `last`.
/// They expand to 2^60 fields.
fn doubling_schemas(last: &str) -> String {
    let mut text = String::new();
    for level in 0..60 {
        let next = level + 1;
        writeln!(text, "S{level}: {{type: object, additionalProperties: false, required: [a], properties: {{a: {{$ref: '#/S{next}'}}, b: {{$ref: '#/S{next}'}}}}}}").unwrap();
    }
    text + last
}

#[test]
fn reference_bombs_are_not_expanded() {
    // Both sides use the same schema, which must be compared without expanding it.
    let plant = Plant::new();
    plant.edit(&["shared/bomb.yaml", &doubling_schemas("S60: {type: string}\n")]);
    plant.edit(&[SHARED_SCHEMAS, "Site: {type: string}", "Site: {$ref: 'bomb.yaml#/S0'}"]);
    plant.sign();
    plant.relock();
    let output = check(&plant);
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);

    // Whether a literal fits that schema cannot be proved within the limits.
    plant.edit(&[PLANNER, "/site: {input: site}", "/site: {literal: hall}"]);
    plant.relock();
    assert_rejected(&plant, "BINDING_UNPROVED", &[]);

    let plant = Plant::new();
    // The last schema refers back to the first, so the expansion has no end.
    plant.edit(&["shared/bomb.yaml", &doubling_schemas("S60: {$ref: '#/S0'}\n")]);
    plant.edit(&[SHARED_SCHEMAS, "Site: {type: string}", "Site: {$ref: 'bomb.yaml#/S0'}"]);
    plant.sign();
    plant.relock();
    assert_rejected(&plant, "LINK_UNPROVED", &[]);

    // A cycle of references.
    let plant = Plant::new();
    plant.edit(&[
        SHARED_SCHEMAS,
        "Site: {type: string}",
        "Site: {$ref: '#/Other'}\nOther: {$ref: '#/Site'}",
    ]);
    plant.sign();
    plant.relock();
    assert_rejected(&plant, "RESOLVE_REFERENCE", &[]);
}

#[test]
fn deeply_nested_schemas_are_rejected_in_time() {
    for (begin, end) in
        [("{items: ", "}"), ("{properties: {a: ", "}}"), ("{additionalProperties: ", "}")]
    {
        let plant = Plant::new();
        // 50 levels stay below the parser's limit of 64, so that the invalid `type` is reached.
        let depth = 50 / begin.matches('{').count();
        let schema = format!("{}{{type: 1}}{}", begin.repeat(depth), end.repeat(depth));
        plant.edit(&[PLANNER, "  schemas:\n", &format!("  schemas:\n    Deep: {schema}\n")]);
        assert_rejected(&plant, "READ_ASYNCAPI", &[]);
    }
}

fn comma_separated(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(", ")
}

#[test]
fn errors_in_a_large_contract_take_bounded_memory() {
    let with_schemas = |schemas: &str| {
        let plant = Plant::new();
        plant.edit(&[PLANNER, "  schemas:\n", &format!("  schemas:\n{schemas}")]);
        plant
    };

    // 20,000 invalid entries, 40 levels deep. A validator that lists them all copies each error at
    // every level above it.
    let wrong = comma_separated(20_000, |_| "1".to_owned());
    let deep = format!("{}{{allOf: [{wrong}]}}{}", "{items: ".repeat(40), "}".repeat(40));
    let plant = with_schemas(&format!("    Deep: {deep}\n"));
    assert_rejected(&plant, "READ_ASYNCAPI", &["at /components/schemas/Deep"]);

    // One mistake among many schemas is still located exactly.
    let mut many = String::new();
    let fields = comma_separated(50, |field| format!("f{field}: {{type: string}}"));
    for schema in 0..500 {
        writeln!(many, "    S{schema}: {{properties: {{{fields}}}}}").unwrap();
    }

    let plant = with_schemas(&(many + "    Wrong: {properties: {a: {type: 1}}}\n"));
    assert_rejected(&plant, "READ_ASYNCAPI", &["/Wrong/properties/a/type"]);
}

#[test]
fn contracts_that_expand_without_bound_are_refused() {
    let plant = Plant::new();
    // 5,000 operations on a channel with 5,000 messages expand to 25 million pairs.
    let messages = comma_separated(5_000, |number| format!("m{number}: {{}}"));
    plant.edit(&[PLANNER, "messages: {notice:", &format!("messages: {{{messages}, notice:")]);
    let operation =
        |number| format!("  o{number}: {{action: send, channel: {{$ref: '#/channels/notice'}}}}\n");
    let operations: String = (0..5_000).map(operation).collect();
    plant.edit(&[PLANNER, "operations:\n", &format!("operations:\n{operations}")]);
    assert_rejected(&plant, "READ_SYNTAX", &["planner/asyncapi/asyncapi.yaml"]);

    // Every value below a long key has that key in its JSON pointer.
    let plant = Plant::new();
    let (key, members) =
        ("k".repeat(MIB), comma_separated(10_000, |number| format!("\"m{number}\": {{}}")));
    plant.edit(&["shared/long.json", &format!("{{\"{key}\": {{{members}}}}}")]);
    assert_rejected(&plant, "READ_SYNTAX", &["shared/long.json"]);
}
