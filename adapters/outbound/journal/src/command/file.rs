//! The arguments that all `countersign journal` subcommands share, and opening the file.

use std::path::PathBuf;

use crate::{Layer, OfflineReader, OpenError, ReadError, Rejection, Schemas, broker, facts};
use clap::{Args, ValueEnum};

use super::error::{Error, chain};
use super::progress::Progress;

/// The next step when a record fails schema validation.
pub(super) const REGISTRY_HINT: &str = "pass the --registry that matches the file's event types, or `--registry none` to skip schema checks";

#[derive(Debug, Args)]
pub(super) struct JournalArgs {
    /// Journal file
    #[arg(value_name = "FILE")]
    pub(super) path: PathBuf,
    /// Event schemas to validate the records against
    #[arg(long, value_enum, default_value_t)]
    pub(super) registry: Registry,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Registry {
    /// Envelopes published to the embedded broker
    #[default]
    Broker,
    /// Events of the fact journal
    Facts,
    /// Skip schema checks; framing, encoding and hash chain are still validated
    None,
}

impl Registry {
    pub(super) fn schemas(self) -> Schemas {
        match self {
            Registry::Broker => Schemas::Registry(broker::registry()),
            Registry::Facts => Schemas::Registry(facts::registry()),
            Registry::None => Schemas::Unchecked,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Registry::Broker => "broker",
            Registry::Facts => "facts",
            Registry::None => "none",
        }
    }
}

impl JournalArgs {
    pub(super) fn open(&self) -> Result<OfflineReader, Error> {
        self.try_open().map_err(|error| open_error(self, &error))
    }

    /// Like `open`, but returns the original error.
    pub(super) fn try_open(&self) -> Result<OfflineReader, OpenError> {
        let mut progress = Progress::new("validate");
        OfflineReader::open_watched(&self.path, self.registry.schemas(), |done, total| {
            progress.reached(done, total);
        })
    }
}

/// The invalid record, if one caused the error.
pub(super) fn rejection(error: &OpenError) -> Option<&Rejection> {
    match error {
        OpenError::History { source: ReadError::Rejected(rejection), .. } => Some(rejection),
        _ => None,
    }
}

/// Classifies a failure to open the journal and adds the next step.
pub(super) fn open_error(journal: &JournalArgs, error: &OpenError) -> Error {
    let path = journal.path.display();
    let registry = journal.registry.name();
    let cause = chain(error);

    match (error, rejection(error).map(Rejection::layer)) {
        (OpenError::Locked { .. }, _) => Error::Locked(format!("{cause}; stop the writer first")),
        (_, Some(Layer::Schema)) => Error::Invalid(format!("{cause}; {REGISTRY_HINT}")),
        (_, Some(_)) => Error::Invalid(format!(
            "{cause}; restore the file from a backup, or drop this record and all later ones with \
             `countersign journal export-valid --registry {registry} {path} NEW`"
        )),
        _ => Error::File(cause),
    }
}

/// A read that failed after the file had passed validation.
pub(super) fn read_error(error: &ReadError) -> Error {
    Error::File(chain(error))
}
