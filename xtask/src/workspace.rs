//! The paths of the workspace, and cargo commands on it.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup;

/// The folder of the workspace.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("/"))
}

/// A path below `target/services`.
pub(crate) fn state(name: &str) -> PathBuf {
    root().join("target/services").join(name)
}

/// A cargo command without the package variables that `cargo run` set for xtask.
/// They would make some build scripts run again.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new("cargo");
    command.env("PATH", setup::path());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
