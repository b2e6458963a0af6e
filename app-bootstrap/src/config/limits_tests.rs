//! Tests the limits on a profile's size, and the index that keeps a large profile fast to load.

use super::index::{Index, Settings};
use super::read::{MAXIMUM_ENTRIES, MAXIMUM_KEY_BYTES};
use super::{Problem, Profile, Setting, parse};
use std::path::Path;

/// A profile with this many destinations, each with the line `extra`. Three lines precede them and
/// each has three, so the `extra` of destination `n` is on line `6 + 3 * n`.
fn profile(destinations: usize, extra: &str) -> Result<Profile, Vec<Problem>> {
    let start =
        "environment = \"development\"\ndatabase = \"x\"\nkafka.brokers = [\"127.0.0.1:1\"]\n";
    let table = |n| format!("[destinations.d{n}]\ntopic = \"t{n}\"\n{extra}\n");
    let tables: String = (0..destinations).map(table).collect();
    parse(&format!("{start}{tables}"), Path::new("countersign.toml"))
}

#[test]
fn loads_the_most_destinations_and_refuses_one_more() {
    let loaded = profile(MAXIMUM_ENTRIES, "declared.\"min.insync.replicas\" = 2").unwrap();
    assert_eq!(loaded.destinations.len(), MAXIMUM_ENTRIES);
    assert_eq!(loaded.declared_settings().len(), MAXIMUM_ENTRIES);
    let problems = profile(MAXIMUM_ENTRIES + 1, "").unwrap_err();
    let problems: Vec<_> = problems.iter().map(Problem::to_string).collect();
    assert_eq!(
        problems,
        ["destinations: exceeds the limit of 10000 entries; split them between profiles"]
    );
}

#[test]
fn reports_every_unknown_key_with_its_line() {
    let problems = profile(30, "formt = \"record\"").unwrap_err();
    let lines: Vec<_> = problems.iter().filter_map(|problem| problem.line).collect();
    assert_eq!(lines, Vec::from_iter((0..30).map(|n| 6 + 3 * n)));
    assert!(problems[0].what.contains("did you mean destinations.d0.format?"));
}

#[test]
fn refuses_a_very_long_key_without_quoting_it() {
    let problems = profile(1, &format!("{} = 1", "k".repeat(MAXIMUM_KEY_BYTES))).unwrap_err();
    assert_eq!((problems.len(), problems[0].line), (1, Some(6)));
    assert_eq!(
        problems[0].to_string(),
        "the key's full name exceeds the limit of 512 bytes; shorten it"
    );
}

#[test]
fn the_index_finds_what_a_scan_finds() {
    // With 12 destinations, `d1` is also a prefix of `d10` and `d11`.
    let settings = profile(12, "").unwrap().settings;
    let index = Index::new(&settings);
    let names = |found: Vec<&Setting>| Vec::from_iter(found.iter().map(|one| one.name.clone()));
    for prefix in ["", "destinations.d1", "destinations.d1.", "kafka.", "zz"] {
        assert_eq!(names(index.starting_with(prefix)), names(settings.starting_with(prefix)));
        assert!(index.named(prefix).is_none());
    }
    for setting in &settings {
        assert!(std::ptr::eq(index.named(&setting.name).unwrap(), setting));
    }
}
