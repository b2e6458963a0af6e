//! Servers, databases, fixtures and waits for the workspace's tests and benchmarks.
//!
//! Invariant: a missing service fails the test, and no server outlives the test run. Fixtures work
//! both with one process per test (nextest) and with one process per test binary (`cargo test`).
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a fixture fails by panicking")]
#![allow(clippy::new_without_default, reason = "creating a fixture has side effects")]

pub mod authority;
pub mod cancellation;
pub mod cpu;
#[cfg(feature = "product")]
pub mod debezium;
pub mod http;
#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "kafka")]
pub mod log;
pub mod misbehaviour;
pub mod nats;
#[cfg(feature = "plant")]
pub mod plant;
pub mod pooler;
pub mod ports;
pub mod postgres;
pub mod releases;
pub mod report;
pub mod server;
#[cfg(feature = "product")]
pub mod service;
pub mod shared;
pub mod snapshot;
pub mod stream;
pub mod tcp_proxy;
pub mod variables;
pub mod wait;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// The workspace's folder.
pub fn root() -> &'static Path {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.ancestors().nth(2).unwrap()
}

/// A path in the build folder of the running test, such as `target/debug`.
pub fn built(name: &str) -> PathBuf {
    // Cargo puts a test below that folder's `build`.
    let test = std::env::current_exe().unwrap();
    let build = test.ancestors().find(|folder| folder.ends_with("build")).unwrap();
    build.with_file_name(name)
}

/// The `countersign` binary. Cargo builds it only for the tests of its own package.
/// `cargo xtask bench --binary` selects another.
pub fn binary() -> PathBuf {
    if let Some(binary) = std::env::var_os(variables::BINARY) {
        return binary.into();
    }

    let binary = built("countersign");
    assert!(
        binary.exists(),
        "this test runs the `countersign` binary; run `cargo build` first, or use `cargo xtask test -p CRATE`"
    );
    binary
}

/// Fails unless the binary reads the `COUNTERSIGN_TEST_*` variables.
/// Without them, a test would wait until its deadline.
pub fn require_qualification() {
    static ENABLED: LazyLock<bool> = LazyLock::new(|| {
        let cards = Command::new(binary()).args(["cards", "--json"]).output();
        let cards: serde_json::Value = serde_json::from_slice(&cards.unwrap().stdout).unwrap();
        cards["qualification"] == true
    });
    assert!(
        *ENABLED,
        "this test needs a binary with the `qualification` feature; run it with `cargo xtask test NAME`"
    );
}

/// A variable of the test servers: from the environment, or else from `cargo xtask services up`.
pub fn environment(name: &str) -> String {
    let of_services = || {
        let mut all = variables::of_running_services(root())?.into_iter();
        all.find_map(|(other, value)| (other == name).then_some(value))
    };
    std::env::var(name).ok().or_else(of_services).unwrap_or_else(|| {
        panic!(
            "this test needs a server, and {name} is not set; run `cargo xtask services up` first"
        )
    })
}

/// A name for a database, topic or folder that no other test uses.
pub fn unique_name(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Process ids repeat during the life of a server, so the name also has the time.
    let seconds = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() % 1_000_000;
    let (process, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    format!("{prefix}_{process}_{seconds:x}_{number}")
}

/// Writes a file atomically. `fs::write` truncates first, so a process that is starting or
/// reloading can read it empty.
pub fn replace_file(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) {
    let draft = path.as_ref().with_file_name(unique_name(".draft"));
    std::fs::write(&draft, contents).unwrap();
    std::fs::rename(draft, path).unwrap();
}

/// Excludes other threads and processes that lock the same file, until the result is dropped.
pub fn lock(path: &Path) -> File {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let file = File::options().create(true).append(true).open(path);
    let file = file.unwrap();
    file.lock().unwrap();
    file
}

#[test]
fn services_count_as_running_only_while_their_lock_is_held() {
    let workspace = tempfile::tempdir().unwrap();
    let found = || variables::of_running_services(workspace.path());
    let holder = lock(&workspace.path().join("target/services/lock"));
    assert_eq!(found(), None);
    replace_file(workspace.path().join("target/services/env"), "export URL='a=b'\n");
    assert_eq!(found(), Some(vec![("URL".into(), "a=b".into())]));
    holder.unlock().unwrap();
    assert_eq!(found(), None);
}
