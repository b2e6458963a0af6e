//! `journal dump` and `journal tail`: one record per line.

use std::io::Write;
use std::num::NonZeroU64;

use crate::{OfflineReader, Record, Schemas};
use clap::Args;
use domain_core::hashing::Sha256Digest;
use serde_json::{Value, json};

use super::file::{JournalArgs, read_error};
use super::progress::{self, Progress};
use super::{Error, value};

/// A decoded record.
struct Line {
    sequence: u64,
    offset: u64,
    event_type: String,
    event_version: u32,
    payload: Value,
    /// The typed event, unless schema checks are off.
    event: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Dump {
    #[command(flatten)]
    journal: JournalArgs,
    /// First record to print
    #[arg(long, value_name = "SEQUENCE", default_value = "1")]
    from: NonZeroU64,
    /// Last record to print
    #[arg(long, value_name = "SEQUENCE")]
    through: Option<NonZeroU64>,
}

#[derive(Debug, Args)]
pub(super) struct Tail {
    #[command(flatten)]
    journal: JournalArgs,
    /// Number of records to print
    #[arg(short = 'n', long, value_name = "COUNT", default_value = "10")]
    records: NonZeroU64,
}

pub(super) fn dump(arguments: &Dump, out: &mut impl Write) -> Result<(), Error> {
    let mut reader = arguments.journal.open()?;
    let through = arguments.through.map_or(u64::MAX, NonZeroU64::get);
    print(&arguments.journal, &mut reader, arguments.from.get(), through, out)
}

pub(super) fn tail(arguments: &Tail, out: &mut impl Write) -> Result<(), Error> {
    let mut reader = arguments.journal.open()?;
    let head = reader.head().records();
    let from = head.saturating_sub(arguments.records.get()) + 1;
    print(&arguments.journal, &mut reader, from, head, out)
}

/// Prints the records numbered `from` to `through`. A journal has no index, so the earlier records
/// are read and skipped.
fn print(
    journal: &JournalArgs,
    reader: &mut OfflineReader,
    from: u64,
    through: u64,
    out: &mut impl Write,
) -> Result<(), Error> {
    let schemas = journal.registry.schemas();
    let into_file = progress::is_output_a_file();

    let mut progress = Some(Progress::new("read"));
    while reader.position().records() < through {
        let line = match reader.next_record().map_err(|error| read_error(&error))? {
            None => break,
            Some(record) if record.sequence.value() < from => None,
            Some(record) => Some(Line::of(&record, &schemas)?),
        };

        if line.is_some() && !into_file {
            // The bar would interfere with the output or with a pager.
            progress = None;
        }
        if let Some(progress) = &mut progress {
            progress.read(reader);
        }

        let Some(line) = line else { continue };
        if journal.json {
            line.write_json(reader.position().checksum(), out)?;
        } else {
            line.write_text(out)?;
        }
    }
    Ok(())
}

impl Line {
    fn of(record: &Record<'_>, schemas: &Schemas) -> Result<Line, Error> {
        let unreadable = |error: &dyn std::error::Error| {
            Error::File(format!("cannot decode record {}: {error}", record.sequence))
        };

        let event = match schemas {
            Schemas::Unchecked => None,
            Schemas::Registry(registry) => Some(
                registry
                    .decode(record.event_type, record.event_version, record.payload)
                    .map(|event| format!("{event:?}"))
                    .map_err(|error| unreadable(&error))?,
            ),
        };

        Ok(Line {
            sequence: record.sequence.value(),
            offset: record.offset,
            event_type: record.event_type.to_owned(),
            event_version: record.event_version,
            payload: value::values(record.payload).map_err(|error| unreadable(&error))?,
            event,
        })
    }

    fn write_json(&self, checksum: Sha256Digest, out: &mut impl Write) -> std::io::Result<()> {
        let line = json!({
            "sequence": self.sequence,
            "offset": self.offset,
            "checksum": checksum.to_string(),
            "eventType": self.event_type,
            "eventVersion": self.event_version,
            "payload": self.payload,
        });
        writeln!(out, "{}", printable(&line))
    }

    fn write_text(&self, out: &mut impl Write) -> std::io::Result<()> {
        write!(out, "{} ", self.sequence)?;
        match &self.event {
            Some(event) => writeln!(out, "{event}"),
            None => {
                let name = self.event_type.as_bytes().escape_ascii();
                let values = printable(&self.payload);
                writeln!(out, "{name} version {} {values}", self.event_version)
            }
        }
    }
}

/// Serializes JSON, also escaping the terminal control characters that JSON permits.
fn printable(value: &Value) -> String {
    let mut text = String::new();
    for character in value.to_string().chars() {
        if character.is_control() {
            text.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            text.push(character);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_terminal_control_characters() {
        let hostile = json!("\u{1b}[2J\u{9b}2J\u{7f}");
        let shown = printable(&hostile);
        assert_eq!(shown, r#""\u001b[2J\u009b2J\u007f""#);
        assert_eq!(serde_json::from_str::<Value>(&shown).ok(), Some(hostile));
    }
}
