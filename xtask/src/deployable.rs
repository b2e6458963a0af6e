//! The debug binary with the features of a release, which the production tests run.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::step::Step;
use crate::{cargo, nextest};

/// The environment variable that gives tests the binary's path.
pub(crate) const VARIABLE: &str = "COUNTERSIGN_TEST_DEPLOYABLE";

/// The binary's path. It is a copy, because the test build replaces `countersign`.
pub(crate) fn path() -> Result<PathBuf> {
    let xtask = std::env::current_exe().context("find the target folder")?;
    Ok(xtask.with_file_name("countersign-deployable"))
}

/// Builds the binary, and returns the output of its `cards --json`: the capabilities that it
/// declares, each with its required tests.
pub(crate) fn build() -> Result<Value> {
    // Dependencies get the same features as in the test build, so that only app-bootstrap is
    // compiled twice: the same packages are selected, and `--examples` brings in the
    // dev-dependencies.
    let mut build = cargo();
    build.args(["build", "--locked", "--no-default-features"]).args(nextest::WORKSPACE).args([
        "--bin",
        "countersign",
        "--examples",
    ]);

    Step::build("the deployable build", build)?;
    let path = path()?;
    std::fs::copy(path.with_file_name("countersign"), &path)
        .with_context(|| format!("write {}", path.display()))?;

    let output = Command::new(&path)
        .args(["cards", "--json"])
        .stderr(Stdio::inherit())
        .output()
        .context("start the deployable build")?;
    let cards: Value = serde_json::from_slice(&output.stdout).context("read `cards --json`")?;
    // That feature adds fault injection and other test settings.
    ensure!(
        cards["qualification"] == false,
        "the deployable build has the `qualification` feature; no workspace crate may enable it"
    );

    Ok(cards)
}
