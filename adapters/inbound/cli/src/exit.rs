//! Exit codes.

use std::process::ExitCode;

/// Every exit code, as listed in `docs/reference/exit-codes.md`.
/// A code is never reused for another meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Done = 0,
    /// The command failed, or `bundle` reported findings.
    Failed = 1,
    /// The command line is invalid, or names a path that `bundle` cannot use.
    Usage = 2,
    /// `journal`: the file failed validation.
    InvalidJournal = 3,
    /// `journal`: another process has the file open for writing.
    JournalLocked = 4,
    /// `journal verify`: the file is valid but lacks the expected record.
    HeadMismatch = 5,
    /// `journal export-valid`: a damaged tail was omitted.
    PartialExport = 6,
    /// `status`: there are problems. `describe`: a process is not ready.
    /// `preflight`: a check failed. `describe`, `outbox verify` and
    /// `reconciliation status`: events are missing or differ, or records are unexplained.
    NotReady = 7,
    /// `describe`: no process serves the profile on this machine.
    NotRunning = 8,
    /// `bundle provision`: the NATS server rejected a request or did not respond.
    NatsError = 9,
    /// An operator action was rejected and changed nothing.
    Rejected = 10,
    /// An operator action may or may not have been applied.
    OutcomeUnknown = 11,
    /// An operator action was applied to only some of its targets.
    PartlyApplied = 12,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_lists_exactly_these_codes() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/exit-codes.md");
        let page = std::fs::read_to_string(page).expect("the page");
        let rows = page
            .lines()
            .filter_map(|line| line.strip_prefix("| ")?.split(' ').next()?.parse().ok());

        let all = [
            Exit::Done,
            Exit::Failed,
            Exit::Usage,
            Exit::InvalidJournal,
            Exit::JournalLocked,
            Exit::HeadMismatch,
            Exit::PartialExport,
            Exit::NotReady,
            Exit::NotRunning,
            Exit::NatsError,
            Exit::Rejected,
            Exit::OutcomeUnknown,
            Exit::PartlyApplied,
        ];
        assert_eq!(rows.collect::<Vec<u8>>(), all.map(|exit| exit as u8));
    }
}
