//! `cargo xtask deploy-test`: runs the deployment files on Docker, Kubernetes and systemd.
//!
//! Invariant: each part has its own engines and servers, so it can run alone.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::root;
use crate::run::Report;
use crate::step::{LONG_LIMIT, Step};

/// The scripts in `xtask/deploy/parts`.
const PARTS: [&str; 6] =
    ["compose", "helm", "helm-examples", "manifests", "systemd", "testcontainers"];

/// The binary to deploy, and the ways to deploy it.
#[derive(clap::Args)]
pub(crate) struct DeployTest {
    /// A release's binary, or a debug build with `LIBZ_SYS_STATIC=1`.
    #[arg(long, default_value = "target/countersign-release")]
    binary: PathBuf,
    /// Run only these parts.
    #[arg(value_parser = PARTS, default_values = PARTS, hide_default_value = true)]
    parts: Vec<String>,
}

impl DeployTest {
    /// Runs the parts and prints their times; `false` when one failed.
    pub(crate) fn run(self) -> Result<bool> {
        let binary = std::path::absolute(self.binary).context("find the binary")?;
        let mut report = Report::default();

        for part in self.parts {
            let mut command = Command::new(root().join("xtask/deploy/run.sh"));
            command.arg(&binary).arg(&part);
            report.run(vec![Step::new(part, command).within(LONG_LIMIT)], &[]);
        }
        Ok(report.finish())
    }
}
