//! `cargo xtask bench`: runs a benchmark in release mode, on servers with production settings.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::server::Server;
use crate::services::{BENCHMARK, Services};
use crate::step::{LONG_LIMIT, Step};
use crate::{cargo, ports, run, variables};

/// The benchmark to run, and its subjects.
#[derive(clap::Args)]
pub(crate) struct Bench {
    /// The benchmark, as its crate calls it: live, outbox, journal, …
    name: String,
    /// Measure others beside ours: Debezium for live and outbox, Watermill, pg-boss and River
    /// for the inbox.
    #[arg(long)]
    peers: bool,
    /// Measure this `countersign` binary, such as a release's.
    /// The libraries are always those of the checkout.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Arguments for the benchmark, such as --quick.
    #[arg(last = true)]
    arguments: Vec<String>,
}

impl Bench {
    /// Runs the benchmark; `false` when it failed.
    pub(crate) fn run(self) -> Result<bool> {
        // `live` is a mode of the outbox benchmark.
        let (target, mode) = match self.name.as_str() {
            "live" => ("outbox", Some("--live")),
            name => (name, None),
        };

        let mut command = cargo();
        command
            .args(["bench", "--workspace", "--exclude", "xtask"])
            .args(["--bench", target, "--"])
            .args(mode)
            .args(&self.arguments);
        if let Some(binary) = &self.binary {
            command.env(variables::BINARY, find(binary)?);
        }

        let services = Services::for_benchmark()?;

        // Peers are the other products to compare with. The outbox's peer is Debezium, which needs
        // a Kafka Connect worker. That server stops when `peer` is dropped.
        let mut peer = None;
        if self.peers && target != "outbox" {
            command.arg("--peers");
        } else if self.peers {
            let [port] = ports::reserve();
            let connect = Server::spawn("connect", port, &[services.kafka()?], &[BENCHMARK])?;
            let connect = peer.insert(connect);
            connect.wait()?;
            command.args(["--connect", connect.url()]);
            command.args(["--connect-pid", &connect.pid().to_string()]);
        }

        run::steps(vec![Step::new(&self.name, command).within(3 * LONG_LIMIT)], &services)
    }
}

/// The binary's absolute path, because the benchmarks run it in other folders.
fn find(binary: &Path) -> Result<PathBuf> {
    binary.canonicalize().with_context(|| format!("find --binary {}", binary.display()))
}
