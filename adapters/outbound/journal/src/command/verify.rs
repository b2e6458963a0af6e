//! `journal verify` validates a whole file, and `journal head` prints its last record's sequence
//! and checksum.

use std::io::Write;

use crate::{OfflineReader, ReadBack};
use clap::Args;
use serde_json::json;

use super::chain_point::ChainPoint;
use super::error::{Error, chain};
use super::file::{self, JournalArgs, Registry};
use super::progress::Progress;

#[derive(Debug, Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    journal: JournalArgs,
    /// Require this record, saved earlier from `journal head`. Detects whole records removed from
    /// the end, which the hash chain cannot
    #[arg(long, value_name = "SEQUENCE:CHECKSUM")]
    expect_head: Option<ChainPoint>,
}

#[derive(Debug, Args)]
pub(super) struct Head {
    #[command(flatten)]
    journal: JournalArgs,
}

pub(super) fn run(arguments: &Arguments, out: &mut impl Write) -> Result<(), Error> {
    let journal = &arguments.journal;
    let mut reader = match journal.try_open() {
        Ok(reader) => reader,
        Err(error) => {
            if journal.json
                && let Some(rejection) = file::rejection(&error)
            {
                writeln!(out, "{}", rejection_json(rejection))?;
            }
            return Err(file::open_error(journal, &error));
        }
    };
    let head = reader.head();

    // How many of the last bytes were read directly from the disk and matched the page cache.
    let compared = match reader.read_back() {
        ReadBack::Compared { bytes } => Some(bytes),
        ReadBack::Unavailable => None,
    };

    let found = match &arguments.expect_head {
        Some(expected) => contains(&mut reader, expected)?,
        None => true,
    };

    if journal.json {
        let verified = json!({
            "valid": true,
            "records": head.records(),
            "bytes": head.end_offset(),
            "head": head_json(&head.into()),
            "registry": journal.registry.name(),
            "comparedWithDisk": compared,
            "holdsExpectedHead": arguments.expect_head.map(|_| found),
        });
        writeln!(out, "{verified}")?;
    } else {
        let records = head.records();
        let bytes = head.end_offset();
        writeln!(out, "valid: {records} records, {bytes} bytes")?;
        writeln!(out, "head: {}", ChainPoint::from(head))?;

        writeln!(
            out,
            "schemas: {}",
            match journal.registry {
                Registry::None => "not checked (--registry none)",
                registry => registry.name(),
            }
        )?;

        match compared {
            Some(bytes) => writeln!(out, "disk: the last {bytes} bytes match the page cache")?,
            None => {
                writeln!(out, "disk: not compared; the file system does not support direct reads")?
            }
        }
    }

    match &arguments.expect_head {
        Some(expected) if !found => Err(Error::HeadMismatch(format!(
            "{} does not contain record {expected}: it was truncated or is a different journal; compare it with a backup",
            journal.path.display(),
        ))),
        _ => Ok(()),
    }
}

fn rejection_json(rejection: &crate::Rejection) -> serde_json::Value {
    json!({
        "valid": false,
        "layer": rejection.layer().name(),
        "sequence": rejection.sequence,
        "offset": rejection.offset,
        "position": rejection.position(),
        "truncatedTail": rejection.is_truncated_tail(),
        "cause": chain(&rejection.fault),
    })
}

pub(super) fn head(arguments: &Head, out: &mut impl Write) -> Result<(), Error> {
    let head = ChainPoint::from(arguments.journal.open()?.head());
    if arguments.journal.json {
        writeln!(out, "{}", head_json(&head))?;
    } else {
        writeln!(out, "{head}")?;
    }
    Ok(())
}

fn head_json(head: &ChainPoint) -> serde_json::Value {
    json!({ "sequence": head.sequence, "checksum": head.checksum.to_string() })
}

/// Whether the journal, which may have grown since, contains the record.
fn contains(reader: &mut OfflineReader, expected: &ChainPoint) -> Result<bool, Error> {
    if expected.sequence >= reader.head().records() {
        return Ok(ChainPoint::from(reader.head()) == *expected);
    }
    let mut progress = Progress::new("find");
    while reader.position().records() < expected.sequence {
        reader.next_record().map_err(|error| file::read_error(&error))?;
        progress.read(reader);
    }
    Ok(ChainPoint::from(reader.position()) == *expected)
}
