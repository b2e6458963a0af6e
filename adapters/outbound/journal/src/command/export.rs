//! `journal export-valid`: copies the valid prefix of a damaged journal.

use std::io::Write;
use std::path::PathBuf;

use crate::{ExportError, export_valid};
use clap::Args;
use serde_json::json;

use super::chain_point::ChainPoint;
use super::error::{Error, chain};
use super::file::{JournalArgs, REGISTRY_HINT, open_error};
use super::progress::Progress;

#[derive(Debug, Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    journal: JournalArgs,
    /// Output file; must not exist
    #[arg(value_name = "NEW")]
    to: PathBuf,
}

pub(super) fn run(arguments: &Arguments, out: &mut impl Write) -> Result<(), Error> {
    let Arguments { journal, to } = arguments;
    let mut progress = Progress::new("export");
    let exported = export_valid(&journal.path, to, journal.registry.schemas(), |done, total| {
        progress.reached(done, total);
    });
    drop(progress);

    let exported = exported.map_err(|error| match &error {
        ExportError::Open(source) => open_error(journal, source),
        ExportError::Schema(_) => Error::Invalid(format!("{}; {REGISTRY_HINT}", chain(&error))),
        _ => Error::File(chain(&error)),
    })?;

    let head = ChainPoint::from(exported.head);
    let cause = exported.reason.as_ref().map(|error| chain(error));
    if journal.json {
        let summary = json!({
            "records": exported.head.records(),
            "bytes": exported.head.end_offset(),
            "head": { "sequence": head.sequence, "checksum": head.checksum.to_string() },
            "leftOutBytes": exported.left_out,
            "cause": cause,
        });
        writeln!(out, "{summary}")?;
    } else {
        let records = exported.head.records();
        let bytes = exported.head.end_offset();
        writeln!(out, "wrote {}: {records} records, {bytes} bytes", to.display())?;
        writeln!(out, "head: {head}")?;
    }

    match cause {
        None => Ok(()),
        Some(cause) => Err(Error::PartialExport(format!(
            "the export omits the last {} bytes: {cause}",
            exported.left_out
        ))),
    }
}
