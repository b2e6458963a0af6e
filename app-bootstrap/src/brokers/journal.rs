//! The embedded journal as the broker of `countersign demo`.

use anyhow::Context as _;
use outbound_journal::broker::{JournalBroker, registry};
use outbound_journal::{OpenError, ReadError, Schemas, export_valid};
use std::path::{Path, PathBuf};

/// Opens a broker's journal. A process that was killed while writing may have left an incomplete
/// record. It was never acknowledged, so it is dropped and the outbox sends its event again. A file
/// that was truncated later looks the same, so the original is kept.
pub(crate) fn open(path: &Path) -> anyhow::Result<JournalBroker> {
    let torn = match JournalBroker::open(path) {
        Err(OpenError::History { source: ReadError::Rejected(torn), .. })
            if torn.is_truncated_tail() =>
        {
            torn
        }
        opened => return Ok(opened?),
    };

    // Copy the valid records to a file on the same file system, which then replaces the journal.
    let draft = tempfile::tempdir_in(path.parent().context("the journal has no directory")?)?;
    let whole = draft.path().join("whole");
    export_valid(path, &whole, Schemas::Registry(registry()), |_, _| {})?;

    let original = keep_original(path)
        .with_context(|| format!("cannot copy {} before repairing it", path.display()))?;
    std::fs::rename(whole, path)?;
    tracing::warn!(
        journal = %path.display(), original = %original.display(), cause = %torn,
        "dropped an incomplete last record and kept the original file"
    );
    Ok(JournalBroker::open(path)?)
}

/// Copies the journal to `PATH.torn-N`, with the first unused number.
fn keep_original(path: &Path) -> anyhow::Result<PathBuf> {
    let mut names = (1..u32::MAX).map(|number| path.with_added_extension(format!("torn-{number}")));
    let copy = names.find(|name| !name.exists()).context("no unused name")?;
    std::fs::copy(path, &copy)?;
    std::fs::File::open(&copy)?.sync_all()?;
    Ok(copy)
}
