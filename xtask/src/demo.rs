//! `cargo xtask demo`: shows a component working, with the binaries of the test build.

use std::process::Command;

use anyhow::{Context, Result};

use crate::server::Server;
use crate::services::TOPIC;
use crate::step::Step;
use crate::{deployable, nextest, ports, root, setup};

/// A component.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Demo {
    /// Deliver orders through Kafka to a webhook, across a killed relay and a stopped receiver.
    Outbox,
    /// Append to a journal, replay it, and detect a changed byte.
    Journal,
    /// Submit commands and follow their session across a restart of the host.
    Sessions,
    /// Run a contract on a NATS cluster, with a Rust and a TypeScript worker.
    Nats,
}

impl Demo {
    /// Installs its tools and builds its programs.
    pub(crate) fn prepare(self) -> Result<()> {
        let targets: &[&str] = match self {
            Self::Outbox => &[],
            Self::Journal => &["--example=owners"],
            Self::Sessions => &["--example=print-client", "--bin=printing"],
            Self::Nats => &["--example=plant-worker"],
        };
        if self != Self::Journal {
            setup::install([])?;
        }

        let mut build = nextest::on_build("build --bin=countersign");
        build.args(targets);
        Step::build("the demo's build", build)
    }

    /// Starts the demo's servers and runs its script, to which `keep` passes `--keep`.
    /// Returns whether the script succeeded.
    pub(crate) fn run(self, keep: bool) -> Result<bool> {
        let script = match self {
            Self::Outbox => "xtask/demo/outbox.sh",
            Self::Journal => "adapters/outbound/journal/examples/demo.sh",
            Self::Sessions => "examples/printing/demo.sh",
            Self::Nats => "examples/plant-workers/run.sh",
        };
        // The folder with the built programs.
        let build = deployable::path()?.with_file_name("");
        let mut command = Command::new(root().join(script));
        command.arg(&build).env("PLANT_BUILD", &build).env("PATH", setup::path());
        command.args(keep.then_some("--keep"));

        // The servers stop when these are dropped.
        let (mut postgres, mut kafka) = (None, None);
        if self == Self::Outbox {
            println!("== Start PostgreSQL and Kafka");
            // Kafka also uses the port after its own.
            let [port, _, receiver, console] = ports::reserve();
            let server = kafka.insert(Server::spawn("kafka", port, &[TOPIC], &[])?);
            server.wait()?;
            command.env("KAFKA", server.url());
            command.env("RECEIVER_PORT", receiver.to_string());
            command.env("CONSOLE_PORT", console.to_string());
        }
        if self == Self::Nats {
            // The script takes six consecutive ports. Its default ones could collide with those of
            // a running test's servers, so reserve others.
            let [first, ..] = ports::reserve::<6>();
            command.env("PLANT_PORT", first.to_string());
        }
        if matches!(self, Self::Outbox | Self::Sessions) {
            let [port] = ports::reserve();
            let server = postgres.insert(Server::spawn("postgres", port, &[], &[])?);
            server.wait()?;
            command.env("DATABASE_URL", server.url());
        }
        Ok(command.status().with_context(|| format!("start {script}"))?.success())
    }
}
