//! The import rules within a crate. `architecture.rs` has the rules between crates.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a source file that cannot be read fails the test")]

mod graph;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use graph::{Graph, cycles};

/// The most files that may import each other in a cycle.
const LARGEST_CYCLE: usize = 3;

/// The folders of application-core that are features. Its other modules are shared.
const FEATURES: [&str; 9] =
    ["catalog", "debezium", "health", "history", "inbox", "jobs", "operator", "relay", "status"];

/// The production files of each crate, by its folder: their paths below `src/`, and their text.
fn sources() -> BTreeMap<String, BTreeMap<String, String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let listed = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard", "*/src/*.rs"])
        .current_dir(root)
        .output();

    let mut sources = BTreeMap::<String, BTreeMap<String, String>>::new();
    for path in String::from_utf8(listed.unwrap().stdout).unwrap().lines() {
        let (folder, file) = path.split_once("/src/").unwrap();
        let is_production = !file.ends_with("tests.rs") && !folder.contains("/tests/");
        // A binary beside a library imports it as another crate.
        let is_second_root = file == "main.rs" && root.join(folder).join("src/lib.rs").exists();
        if is_production && !is_second_root && root.join(path).exists() {
            let text = std::fs::read_to_string(root.join(path)).unwrap();
            sources.entry(folder.into()).or_default().insert(file.into(), text);
        }
    }
    assert!(sources.contains_key("application-core"));

    sources
}

/// The import graph of each crate, by its folder.
static CRATES: LazyLock<BTreeMap<String, Graph>> = LazyLock::new(|| {
    let graphs = sources().into_iter();
    graphs.map(|(folder, files)| (folder, graph::build(&files))).collect()
});

/// The top-level module of a file.
fn module_of(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap()
}

fn imports(graph: &Graph) -> impl Iterator<Item = (&str, &str)> {
    let files = graph.iter();
    files.flat_map(|(from, targets)| targets.iter().map(|to| (from.as_str(), to.as_str())))
}

fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// The imports that break the rules between features.
fn feature_violations(core: &Graph) -> Vec<String> {
    // Each import of another feature, as the two modules and a description with the files.
    let cross_imports: Vec<_> = imports(core)
        .map(|(from, to)| (module_of(from), module_of(to), format!("{from} -> {to}")))
        .filter(|(from, to, _)| from != to && FEATURES.contains(to))
        .collect();
    let mut features = Graph::new();
    for (from, to, _) in &cross_imports {
        features.entry((*from).into()).or_default().insert((*to).into());
    }

    let cycles = cycles(&features);
    let violations = cross_imports.iter().filter_map(|(from, to, import)| {
        let rule = match (*from, *to) {
            ("relay" | "inbox", _) => "the relay and the inbox import no other feature",
            _ if !FEATURES.contains(from) => "a shared module imports no feature",
            _ if cycles.iter().any(|cycle| cycle.contains(from) && cycle.contains(to)) => {
                "features form no cycle"
            }
            _ => return None,
        };
        Some(format!("{import}: {rule}"))
    });
    violations.collect()
}

#[test]
fn features_import_only_what_the_rules_allow() {
    assert_none(&feature_violations(&CRATES["application-core"]));
}

#[test]
fn no_import_cycle_has_more_than_three_files() {
    let mut violations = Vec::new();
    for (folder, graph) in CRATES.iter() {
        for cycle in cycles(graph).iter().filter(|cycle| cycle.len() > LARGEST_CYCLE) {
            violations.push(format!("{folder}: a cycle of {} files", cycle.len()));
            violations.extend(cycle.iter().map(|file| {
                let within = graph[*file].iter().filter(|to| cycle.contains(to.as_str()));
                format!("    {file} -> {}", within.cloned().collect::<Vec<_>>().join(" "))
            }));
        }
    }
    assert_none(&violations);
}

#[test]
fn finds_planted_violations_through_reexports_and_ignores_tests() {
    let files = [
        ("lib.rs", "mod relay; mod jobs; mod health; pub use jobs::Job;"),
        ("relay/mod.rs", "fn run(_: crate::Job) {}"),
        ("jobs/mod.rs", "mod job; pub use job::*;"),
        ("jobs/job.rs", "use crate::health::{self}; pub struct Job(health::State);"),
        ("health.rs", "pub struct State; fn f() { super::jobs::Job::new(); }"),
        ("inbox.rs", "#[cfg(test)] mod tests { use crate::Job; }"),
    ];
    let graph = graph::build(&files.map(|(file, text)| (file.into(), text.into())).into());
    assert_eq!(
        feature_violations(&graph),
        [
            "health.rs -> jobs/job.rs: features form no cycle",
            "jobs/job.rs -> health.rs: features form no cycle",
            "relay/mod.rs -> jobs/job.rs: the relay and the inbox import no other feature",
        ]
    );
    assert_eq!(cycles(&graph), [["health.rs", "jobs/job.rs"].into()].into());
}

#[test]
fn the_composition_root_has_no_cycle_between_its_modules() {
    let mut modules = Graph::new();
    for (from, to) in imports(&CRATES["app-bootstrap"]) {
        modules.entry(module_of(from).into()).or_default().insert(module_of(to).into());
    }
    assert!(modules["commands"].contains("runtime"));
    assert_eq!(cycles(&modules), [].into());
}
