//! `cargo xtask dist`: builds the packages of a release, and installs and runs each one.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::services::Services;
use crate::step::{LONG_LIMIT, Step};
use crate::{cargo, root, run, setup};

/// Packages `binary`, or else a release build of the checked-out commit, which is *stamped* with
/// the commit whose tests passed. Returns whether the packages then install and run.
pub(crate) fn build_and_check(binary: Option<PathBuf>) -> Result<bool> {
    setup::install(["deployment", "dist"])?;
    let mut check = script("check-dist.sh");
    let binary = if let Some(binary) = binary {
        std::path::absolute(binary).context("find the binary")?
    } else {
        // A release is also checked with `cargo install` from Git.
        check.arg("--git");
        build_release()?
    };
    require(script("dist.sh").arg(binary), "packaging failed")?;
    let steps = vec![Step::new("install the packages", check).within(LONG_LIMIT)];
    run::steps(steps, &Services::find()?)
}

fn build_release() -> Result<PathBuf> {
    setup::install(["auditable", "deny"])?;
    // Unlike CI, a release does not tolerate an unreachable advisory database.
    require(
        cargo().args(["deny", "check", "advisories"]),
        "a dependency has an advisory, or the advisory database could not be fetched",
    )?;
    let binary = root().join("target/countersign-release");
    require(script("release.sh").arg(&binary), "the build failed")?;
    Ok(binary)
}

fn script(name: &str) -> Command {
    Command::new(root().join("config/deploy").join(name))
}

/// Runs a command in the workspace, and fails with the message `failure` unless it succeeds.
fn require(command: &mut Command, failure: &str) -> Result<()> {
    let status = command
        .current_dir(root())
        .env("PATH", setup::path())
        .status()
        .with_context(|| format!("start {}", command.get_program().display()))?;
    ensure!(status.success(), "{failure}; see the output above");
    Ok(())
}
