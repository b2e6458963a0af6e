//! The workspace, as cargo knows it, against `config/architecture/modules.json` and `deny.toml`.
//!
//! Invariant: the rule is decided by where a crate lies; the file lists exactly the edges that are there and
//! cannot allow what the rule forbids.
#![forbid(unsafe_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;

/// A crate's product code depends on crates of lower ranks only: so an adapter never uses another adapter, and
/// suites and tools are for tests alone. The first beginning that fits a crate's folder decides.
const RANKS: [(&str, u8); 19] = [
    ("application-core/conformance", 10),
    ("shared-contract/clients/rust", 5),
    // What a service that consumes by itself is composed of.
    ("shared-contract/clients/consumer", 6),
    ("shared-contract/clients/best-effort", 6),
    ("shared-contract/clients/operations", 6),
    ("shared-contract/clients/sessions", 6),
    ("shared-contract/clients/testing", 6),
    ("shared-contract/clients/relay", 8),
    ("examples/printing", 7),
    ("examples/orders", 9),
    ("domain-core", 0),
    ("shared-contract", 0),
    ("application-core", 1),
    ("adapters/library/http", 3),
    ("adapters/library/input", 2),
    ("adapters/library/", 4),
    ("adapters/", 5),
    ("examples/", 6),
    ("app-bootstrap", 7),
];

/// The highest rank of crates that know no runtime and no driver.
const CORE: u8 = 1;
const NOT_IN_THE_CORE: [&str; 3] = ["serde_json", "tokio", "tracing"];
/// One reads it, the other says in it what an operator did. Facts and rules know none.
const MAY_KNOW_JSON: [&str; 2] = ["shared-contract", "application-core"];

type Names = BTreeSet<String>;

/// What cargo knows of a crate.
#[derive(Deserialize)]
struct Crate {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    /// `None` for a normal one, else `dev` or `build`.
    kind: Option<String>,
    optional: bool,
    target: Option<String>,
}

impl Crate {
    fn folder(&self) -> &str {
        let inner = self.manifest_path.strip_prefix(root()).ok();
        inner
            .and_then(|path| path.parent()?.to_str())
            .expect("a folder of the workspace")
    }

    fn rank(&self) -> u8 {
        let mut ranks = RANKS.iter();
        let found = ranks.find(|(beginning, _)| self.folder().starts_with(beginning));
        found.map_or(9, |(_, rank)| *rank)
    }

    /// What its product code depends on, whatever the target and the features.
    fn product(&self) -> impl Iterator<Item = &Dependency> {
        self.dependencies
            .iter()
            .filter(|on| on.kind.as_deref() != Some("dev"))
            // This target never matches; its entries only pin versions.
            .filter(|on| on.target.as_deref() != Some("cfg(any())"))
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the workspace")
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn workspace() -> BTreeMap<String, Crate> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Crate>,
    }
    let output = Command::new("cargo")
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .current_dir(root())
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo");
    let metadata: Metadata = serde_json::from_slice(&output.stdout).expect("cargo's metadata");
    let named = metadata
        .packages
        .into_iter()
        .map(|found| (found.name.clone(), found));
    named.collect()
}

#[test]
fn modules_json_lists_exactly_the_edges_that_are_there() {
    let listed: BTreeMap<String, Names> =
        serde_json::from_str(&read("config/architecture/modules.json")).unwrap();
    let workspace = workspace();
    let real = workspace.iter().map(|(name, found)| {
        let own = found
            .product()
            .filter(|on| workspace.contains_key(&on.name));
        (name.clone(), own.map(|on| on.name.clone()).collect())
    });
    // As the file spells it, to be copied there.
    let line = |(name, edges): (String, Names)| {
        let edges: Vec<String> = edges.iter().map(|on| format!("{on:?}")).collect();
        format!("  {name:?}: [{}],\n", edges.join(", "))
    };
    let real: Names = real.map(line).collect();
    let listed: Names = listed.into_iter().map(line).collect();
    let only = |these: &Names, those: &Names| these.difference(those).cloned().collect::<String>();
    let (missing, stale) = (only(&real, &listed), only(&listed, &real));
    assert!(
        missing.is_empty() && stale.is_empty(),
        "modules.json lacks\n{missing}and has too much\n{stale}"
    );
}

#[test]
fn the_product_depends_inwards_only() {
    let workspace = workspace();
    let mut forbidden = Vec::new();
    for (name, found) in &workspace {
        for on in found.product() {
            let wrong = match workspace.get(&on.name) {
                // What is deployed has no example in it.
                Some(target) if target.folder().starts_with("examples/") && !on.optional => true,
                Some(target) => target.rank() >= found.rank(),
                None if on.name == "serde_json" && MAY_KNOW_JSON.contains(&name.as_str()) => false,
                None => found.rank() <= CORE && NOT_IN_THE_CORE.contains(&on.name.as_str()),
            };
            if wrong {
                forbidden.push(format!("{name} -> {}", on.name));
            }
        }
    }
    assert!(forbidden.is_empty(), "{forbidden:#?}");
}

#[test]
fn drivers_are_used_by_their_wrappers_and_by_core_and_bootstrap_in_tests_only() {
    #[derive(Deserialize)]
    struct Ban {
        #[serde(rename = "crate")]
        driver: String,
        #[serde(default)]
        wrappers: Names,
    }
    let deny: toml::Table = read("deny.toml").parse().unwrap();
    let bans: Vec<Ban> = deny["bans"]["deny"].clone().try_into().unwrap();
    assert!(!bans.is_empty());
    let workspace = workspace();
    let mut wrong = Vec::new();
    for Ban {
        driver,
        mut wrappers,
    } in bans
    {
        // Crates from elsewhere may wrap a driver too.
        wrappers.retain(|name| workspace.contains_key(name));
        let using = workspace
            .values()
            .filter(|found| found.dependencies.iter().any(|on| on.name == driver));
        let users: Names = using.map(|found| found.name.clone()).collect();
        if users != wrappers {
            wrong.push(format!(
                "{driver}: deny.toml lets {wrappers:?}, used by {users:?}"
            ));
        }
        for found in workspace
            .values()
            .filter(|found| found.product().any(|on| on.name == driver))
        {
            if found.rank() <= CORE || found.folder() == "app-bootstrap" {
                wrong.push(format!("{} uses {driver} outside its tests", found.name));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_crate_takes_the_lints_of_the_workspace() {
    for (name, found) in workspace() {
        let manifest: toml::Table = read(&format!("{}/Cargo.toml", found.folder()))
            .parse()
            .unwrap();
        let lints = manifest
            .get("lints")
            .and_then(|lints| lints.get("workspace"));
        assert_eq!(lints, Some(&toml::Value::Boolean(true)), "{name}");
    }
}

#[test]
fn the_orders_example_and_its_tests_use_only_public_crates() {
    let workspace = workspace();
    let own = workspace["orders"]
        .dependencies
        .iter()
        .filter_map(|on| workspace.get(&on.name));
    for used in own {
        assert!(
            used.folder().starts_with("shared-contract/clients/"),
            "{}",
            used.name
        );
    }
}
