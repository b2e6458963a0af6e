//! Checks the workspace's dependencies against `config/architecture/modules.json` and `deny.toml`.
//!
//! Invariant: a crate's folder determines its layer. `modules.json` lists exactly the existing
//! dependencies, and cannot allow one that the layers forbid.
#![forbid(unsafe_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;

/// Production code depends only on crates of a lower rank. So an adapter never uses another
/// adapter, and suites and tools are used only by tests. The first prefix that matches a crate's
/// folder applies.
const RANKS: [(&str, u8); 25] = [
    ("application-core/conformance", 11),
    ("application-core/nats/conformance", 11),
    ("application-core/sessions/conformance", 11),
    ("shared-contract/clients/rust", 6),
    // These crates compose adapters for use inside an application.
    ("shared-contract/clients/consumer", 7),
    ("shared-contract/clients/best-effort", 7),
    ("shared-contract/clients/operations", 7),
    ("shared-contract/clients/sessions", 7),
    ("shared-contract/clients/testing", 7),
    ("shared-contract/clients/relay", 9),
    ("examples/printing", 8),
    ("examples/orders", 10),
    ("application-core/nats", 2),
    ("application-core/sessions", 2),
    ("domain-core/journal", 1),
    ("domain-core", 0),
    ("shared-contract", 0),
    ("application-core", 1),
    ("adapters/library/contracts", 4),
    ("adapters/library/http", 4),
    ("adapters/library/input", 3),
    ("adapters/library/", 5),
    ("adapters/", 6),
    ("examples/", 7),
    ("app-bootstrap", 8),
];

/// The rank of a crate in any other folder, such as the tools in `xtask`.
const UNLISTED_RANK: u8 = 10;

/// The highest rank of crates that may depend on no async runtime or driver.
const CORE: u8 = 2;
const NOT_IN_THE_CORE: [&str; 3] = ["serde_json", "tokio", "tracing"];
/// The core crates that may use `serde_json`, because they validate or store JSON.
const MAY_USE_JSON: [&str; 5] =
    ["shared-contract", "countersign-append", "application-core", "nats-core", "sessions-core"];

type Names = BTreeSet<String>;

/// A package from `cargo metadata`.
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
        inner.and_then(|path| path.parent()?.to_str()).expect("a folder of the workspace")
    }

    fn rank(&self) -> u8 {
        let mut ranks = RANKS.iter();
        let entry = ranks.find(|(prefix, _)| self.folder().starts_with(prefix));
        entry.map_or(UNLISTED_RANK, |(_, rank)| *rank)
    }

    /// The dependencies of its production code, for all targets and features.
    fn production_dependencies(&self) -> impl Iterator<Item = &Dependency> {
        self.dependencies
            .iter()
            .filter(|dependency| dependency.kind.as_deref() != Some("dev"))
            // This target never matches; its entries only pin versions.
            .filter(|dependency| dependency.target.as_deref() != Some("cfg(any())"))
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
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
    let named = metadata.packages.into_iter().map(|package| (package.name.clone(), package));
    named.collect()
}

/// The production dependencies of a crate, and those of the workspace's crates among them.
fn reached_from(name: &str) -> Names {
    let workspace = workspace();
    let mut reached = Names::new();
    let mut pending = vec![&workspace[name]];
    while let Some(package) = pending.pop() {
        for dependency in package.production_dependencies() {
            if reached.insert(dependency.name.clone()) {
                pending.extend(workspace.get(&dependency.name));
            }
        }
    }
    reached
}

#[test]
fn modules_json_lists_exactly_the_edges_that_are_there() {
    let listed: BTreeMap<String, Names> =
        serde_json::from_str(&read("config/architecture/modules.json")).unwrap();
    let workspace = workspace();
    let real = workspace.iter().map(|(name, package)| {
        let own = package
            .production_dependencies()
            .filter(|dependency| workspace.contains_key(&dependency.name));
        (name.clone(), own.map(|dependency| dependency.name.clone()).collect())
    });

    // In the file's syntax, so that it can be pasted there.
    let line = |(name, edges): (String, Names)| {
        let edges: Vec<String> = edges.iter().map(|dependency| format!("{dependency:?}")).collect();
        format!("  {name:?}: [{}],\n", edges.join(", "))
    };

    let real: Names = real.map(line).collect();
    let listed: Names = listed.into_iter().map(line).collect();
    let only = |these: &Names, those: &Names| these.difference(those).cloned().collect::<String>();
    let (missing, stale) = (only(&real, &listed), only(&listed, &real));
    assert!(
        missing.is_empty() && stale.is_empty(),
        "modules.json lacks\n{missing}and has stale entries\n{stale}"
    );
}

#[test]
fn the_product_depends_inwards_only() {
    let workspace = workspace();
    let mut forbidden = Vec::new();
    for (name, package) in &workspace {
        for dependency in package.production_dependencies() {
            let is_forbidden = match workspace.get(&dependency.name) {
                Some(target) => {
                    // The deployed binary must not depend on an example.
                    let requires_example =
                        target.folder().starts_with("examples/") && !dependency.optional;
                    requires_example || target.rank() >= package.rank()
                }
                None => {
                    let is_exempt =
                        dependency.name == "serde_json" && MAY_USE_JSON.contains(&name.as_str());
                    package.rank() <= CORE
                        && NOT_IN_THE_CORE.contains(&dependency.name.as_str())
                        && !is_exempt
                }
            };
            if is_forbidden {
                forbidden.push(format!("{name} -> {}", dependency.name));
            }
        }
    }
    assert!(forbidden.is_empty(), "{forbidden:#?}");
}

/// `deny.toml` bans each driver, such as sqlx, for all crates but those listed as its `wrappers`.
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
    for Ban { driver, mut wrappers } in bans {
        // Crates from elsewhere may wrap a driver too.
        wrappers.retain(|name| workspace.contains_key(name));
        let using = workspace.values().filter(|package| {
            package.dependencies.iter().any(|dependency| dependency.name == driver)
        });
        let users: Names = using.map(|package| package.name.clone()).collect();
        if users != wrappers {
            wrong.push(format!("{driver}: deny.toml lets {wrappers:?}, used by {users:?}"));
        }

        for package in workspace.values().filter(|package| {
            package.production_dependencies().any(|dependency| dependency.name == driver)
        }) {
            if package.rank() <= CORE
                || matches!(&*package.name, "app-bootstrap" | "outbound-journal")
            {
                wrong.push(format!("{} uses {driver} outside its tests", package.name));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_outboxs_core_depends_on_no_other_component() {
    // Its conformance suites count too, so that its tests do not compile them either.
    for outbox in ["domain-core", "application-core", "conformance"] {
        let reached = reached_from(outbox);
        for component in ["journal-core", "nats-core", "sessions-core"] {
            assert!(!reached.contains(component), "{outbox} depends on {component}");
        }
    }
    assert!(reached_from("outbound-journal").contains("journal-core"));
}

/// Each source of records brings its own driver, and so does each adapter of the append port.
#[test]
fn the_consumer_runtime_and_the_append_port_depend_on_neither_rdkafka_nor_sqlx() {
    for name in ["library-consumer", "countersign-append"] {
        let reached = reached_from(name);
        assert!(reached.contains("jsonschema"), "indirect dependencies count: {reached:?}");
        assert!(!reached.contains("rdkafka") && !reached.contains("sqlx"), "{reached:?}");
    }
}

#[test]
fn every_crate_takes_the_lints_of_the_workspace() {
    for (name, package) in workspace() {
        let manifest: toml::Table =
            read(&format!("{}/Cargo.toml", package.folder())).parse().unwrap();
        let lints = manifest.get("lints").and_then(|lints| lints.get("workspace"));
        assert_eq!(lints, Some(&toml::Value::Boolean(true)), "{name}");
    }
}

#[test]
fn the_orders_example_and_its_tests_use_only_public_crates() {
    let workspace = workspace();
    let own = workspace["orders"]
        .dependencies
        .iter()
        .filter_map(|dependency| workspace.get(&dependency.name));
    for used in own {
        assert!(used.folder().starts_with("shared-contract/clients/"), "{}", used.name);
    }
}
