//! The `countersign journal` subcommands, which inspect a journal offline and never modify it.
//!
//! Each takes a shared lock and first validates the whole file, as a writer does on opening it.
//! Only `export-valid` accepts a damaged file. The lock excludes writers: a command fails while one
//! has the file open, and the reverse.

mod chain_point;
mod error;
mod export;
mod file;
mod progress;
mod records;
mod stats;
mod value;
mod verify;

pub use error::Error;

use std::io::{self, Write as _};

use clap::{Args, Subcommand};

const EXIT_CODES: &str = "\
Exit codes:
  0  success; the journal is valid
  1  a file cannot be opened, read, synced or written
  2  invalid arguments
  3  the journal failed validation; the message gives the layer, record and offset
  4  another process has the journal open for writing
  5  verify: the --expect-head record is missing
  6  export-valid: a damaged tail was omitted";

/// The arguments of `countersign journal`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Validate framing, encoding, hash chain and schemas, and compare the last batch with the disk
    Verify(verify::Arguments),
    /// Print records, one per line
    ///
    /// The journal stays locked until all output has been read, so an open pager blocks writers.
    Dump(records::Dump),
    /// Print the last records
    Tail(records::Tail),
    /// Print the last record's sequence and checksum; save them for `verify --expect-head`
    Head(verify::Head),
    /// Copy the valid prefix of a damaged journal to a new file
    ExportValid(export::Arguments),
    /// Count records and bytes by event type
    Stats(stats::Arguments),
}

impl Command {
    /// Runs the command. Data goes to standard output and progress to standard error.
    ///
    /// # Errors
    /// See [`Error`]. A closed pipe is not an error.
    pub fn run(&self) -> Result<(), Error> {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let result = match &self.action {
            Action::Verify(arguments) => verify::run(arguments, &mut out),
            Action::Dump(arguments) => records::dump(arguments, &mut out),
            Action::Tail(arguments) => records::tail(arguments, &mut out),
            Action::Head(arguments) => verify::head(arguments, &mut out),
            Action::ExportValid(arguments) => export::run(arguments, &mut out),
            Action::Stats(arguments) => stats::run(arguments, &mut out),
        };

        // Output written before a failure is part of the result.
        let flushed = out.flush().map_err(Error::Output);
        match result.and(flushed) {
            Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}
