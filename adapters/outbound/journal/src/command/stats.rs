//! `journal stats`: record and byte counts by event type.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use serde_json::json;

use super::Error;
use super::file::{JournalArgs, read_error};
use super::progress::Progress;

#[derive(Debug, Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    journal: JournalArgs,
}

/// Totals for one event type and version.
#[derive(Default)]
struct Totals {
    records: u64,
    bytes: u64,
    largest: u64,
}

pub(super) fn run(arguments: &Arguments, out: &mut impl Write) -> Result<(), Error> {
    let mut reader = arguments.journal.open()?;
    let mut kinds: BTreeMap<(String, u32), Totals> = BTreeMap::new();
    let mut previous_end = 0;
    let mut progress = Progress::new("count");
    while let Some(record) = reader.next_record().map_err(|error| read_error(&error))? {
        let name = record.event_type.as_bytes().escape_ascii().to_string();
        let kind = kinds.entry((name, record.event_version)).or_default();
        let end = reader.position().end_offset();
        let bytes = end - previous_end;
        previous_end = end;
        kind.records += 1;
        kind.bytes += bytes;
        kind.largest = kind.largest.max(bytes);
        progress.read(&reader);
    }
    drop(progress);

    let head = reader.head();
    if arguments.journal.json {
        let kinds: Vec<_> = kinds
            .iter()
            .map(|((name, version), kind)| {
                json!({
                    "eventType": name,
                    "eventVersion": version,
                    "records": kind.records,
                    "bytes": kind.bytes,
                    "largestRecord": kind.largest,
                })
            })
            .collect();

        let stats = json!({
            "records": head.records(),
            "bytes": head.end_offset(),
            "events": kinds,
        });
        writeln!(out, "{stats}")?;
        return Ok(());
    }

    writeln!(
        out,
        "{:<32} {:>7} {:>12} {:>15} {:>8}",
        "event", "version", "records", "bytes", "largest"
    )?;

    for ((name, version), kind) in &kinds {
        writeln!(
            out,
            "{name:<32} {version:>7} {:>12} {:>15} {:>8}",
            kind.records, kind.bytes, kind.largest
        )?;
    }

    writeln!(out, "{:<32} {:>7} {:>12} {:>15}", "total", "", head.records(), head.end_offset())?;
    Ok(())
}
