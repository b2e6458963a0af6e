//! Gives the binary two facts about its build, as environment variables.
//!
//! `COUNTERSIGN_CLIENTS` has the versions of the Kafka and PostgreSQL client crates, which are
//! compared with the *evidence*: the list of versions that CI has qualified. `COUNTERSIGN_SOURCES`
//! is a digest of the sources, which a release's *stamp* must match. A stamp ties a binary to one
//! CI run.
//!
//! Invariant: the digest covers every file that can change a release, and no tests, documentation
//! or evidence.

use sha2::{Digest as _, Sha256};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Client crates. Cargo.toml pins each one, so its locked version is linked even without
/// `--locked`.
const CLIENTS: [&str; 3] = ["rdkafka", "rdkafka-sys", "sqlx"];
/// Folders of this workspace with the crates that a release is made of.
const CRATES: &[&str] = &[
    "domain-core",
    "application-core",
    "shared-contract",
    "shared-contract/clients/operations",
    "adapters",
    "app-bootstrap",
];
/// Folders within a crate that are not part of a release.
const UNRELEASED: &[&str] =
    &["tests", "benches", "browser", "examples", "conformance", "clients", "golden"];

fn main() -> io::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut sources =
        ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", "runbooks"].map(PathBuf::from).to_vec();
    sources.extend(
        ["readiness-cards.yaml", "profile-compatibility.yaml"]
            .map(|name| Path::new("config/messaging").join(name)),
    );

    for folder in CRATES {
        collect_sources(&root, Path::new(folder), &mut sources)?;
    }

    let mut digest = Sha256::new();
    for source in &sources {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
        add_to_digest(&root, source, &mut digest)?;
    }

    let hex: String = digest.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    println!("cargo::rustc-env=COUNTERSIGN_SOURCES=sha256:{hex}");

    let lock = fs::read_to_string(root.join("Cargo.lock"))?;
    let clients = CLIENTS.map(|name| format!("{name}={}", locked_versions(&lock, name)));
    println!("cargo::rustc-env=COUNTERSIGN_CLIENTS={}", clients.join(";"));
    Ok(())
}

/// Every version of a crate in Cargo.lock.
/// A Git or path replacement has no checksum and is marked as patched.
fn locked_versions(lock: &str, name: &str) -> String {
    let versions = lock.split("[[package]]").filter_map(|package| {
        let field = |key: &str| {
            package
                .lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \"")?.strip_suffix('"'))
        };
        let version = field("version")?;
        let mark = field("checksum").map_or(" (patched)", |_| "");
        (field("name")? == name).then(|| format!("{version}{mark}"))
    });
    versions.collect::<Vec<_>>().join(" and ")
}

/// Collects the files and folders of each crate in or below `folder`.
fn collect_sources(root: &Path, folder: &Path, sources: &mut Vec<PathBuf>) -> io::Result<()> {
    let is_crate = root.join(folder).join("Cargo.toml").exists();
    for name in sorted_names(&root.join(folder))? {
        let path = folder.join(&name);
        if UNRELEASED.contains(&name.as_str()) || name.ends_with(".md") {
            continue;
        }
        if is_crate && !root.join(&path).join("Cargo.toml").exists() {
            sources.push(path);
        } else {
            collect_sources(root, &path, sources)?;
        }
    }
    Ok(())
}

/// Adds a file, or every file of a folder, with its path and length.
fn add_to_digest(root: &Path, path: &Path, digest: &mut Sha256) -> io::Result<()> {
    let full = root.join(path);
    if full.is_dir() {
        for name in sorted_names(&full)? {
            add_to_digest(root, &path.join(name), digest)?;
        }
        return Ok(());
    }

    let bytes = fs::read(full)?;
    digest.update(format!("{}\n{}\n", path.display(), bytes.len()));
    digest.update(bytes);
    Ok(())
}

/// A folder's entries, sorted so that the digest is the same on every machine.
fn sorted_names(folder: &Path) -> io::Result<Vec<String>> {
    let mut entries: Vec<_> = fs::read_dir(folder)?
        .map(|entry| Ok(entry?.file_name().into_string()))
        .collect::<io::Result<Vec<_>>>()?
        .into_iter()
        .flatten()
        .collect();
    entries.sort();
    Ok(entries)
}
