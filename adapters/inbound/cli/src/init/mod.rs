//! `countersign init`: creates a profile, a sample contract and an example append.

use crate::print_line;
use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use std::fs;
use std::path::Path;

const CONTRACTS: &str = "messaging/contracts";

/// The broker of a new profile.
#[derive(Debug, Clone, Copy, Default, ValueEnum)]
pub enum Broker {
    /// Publish events to Kafka topics
    #[default]
    Kafka,
    /// Keep events in the database, and deliver them to workers and webhooks
    Postgresql,
}

/// Writes the starter files into `folder`.
///
/// # Errors
/// One of them exists, in which case nothing is written, or a write fails.
pub fn init(folder: &Path, broker: Broker) -> anyhow::Result<()> {
    let (profile, introduction) = match broker {
        Broker::Kafka => (
            include_str!("countersign.toml"),
            "To work without Kafka, set DATABASE_URL and run `countersign dev`.\n\
             \nCreate the Kafka topic shop.events, set DATABASE_URL, then run:",
        ),
        Broker::Postgresql => (
            include_str!("postgresql.toml"),
            "To develop, set DATABASE_URL and run `countersign dev`.\n\
             \nTo run as in production, set DATABASE_URL, then run:",
        ),
    };
    let files = [
        ("countersign.toml", profile),
        ("append.sql", include_str!("append.sql")),
        ("order.json", include_str!("order.json")),
    ];

    let names = files.iter().map(|(name, _)| *name).chain([CONTRACTS]);
    let existing: Vec<_> = names.filter(|name| folder.join(name).exists()).collect();
    ensure!(
        existing.is_empty(),
        "directory {} already contains {}; nothing was written. Choose another directory",
        folder.display(),
        existing.join(", ")
    );

    fs::create_dir_all(folder)
        .with_context(|| format!("cannot create directory {}", folder.display()))?;
    for (name, text) in files {
        let file = folder.join(name);
        fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        print_line(format_args!("wrote {}", file.display()))?;
    }

    // The report of `add_sample` is left out, because its warnings about inferred types do not
    // concern the example.
    let payload_version = 1;
    let destination = Some("shop-events");
    let aggregate_type = Some("order");
    let directory = folder.join(CONTRACTS);
    contracts::command::add_sample(
        &directory,
        &[folder.join("order.json")],
        "shop.order.placed",
        payload_version,
        destination,
        aggregate_type,
    )?;
    for name in ["shop.order.placed.v1.toml", "shop.order.placed.v1.schema.json"] {
        print_line(format_args!("Wrote {}", directory.join(name).display()))?;
    }

    print_line(format_args!(
        "\n{introduction}\n\
         \x20 countersign prepare    # check the settings, create the tables and store the contract\n\
         \x20 countersign serve      # start the relay\n\
         \nAppend an event from another terminal:\n\
         \x20 psql \"$DATABASE_URL\" -v ON_ERROR_STOP=1 -f append.sql",
    ))?;
    Ok(())
}
