//! Collects the results of the preflight checks, which `countersign prepare` runs at three stages
//! of a rollout.

/// How far a rollout has come. A check that a later step will satisfy does not fail yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    BeforeMigration,
    BeforePublication,
    Prepared,
    /// `preflight` runs by itself.
    Standalone,
}

impl Stage {
    pub(super) fn is_last(self) -> bool {
        matches!(self, Self::Prepared | Self::Standalone)
    }
}

pub(super) struct Findings {
    pub(super) stage: Stage,
    /// Each check by name, with its result.
    pub(super) results: Vec<(String, Verdict)>,
}

/// The result of one check. A warning does not change the exit code.
pub(super) enum Verdict {
    Passed(&'static str),
    Warning(String),
    Failed(String),
}

impl Findings {
    pub(super) fn pass(&mut self, check: impl Into<String>, result: &'static str) {
        self.results.push((check.into(), Verdict::Passed(result)));
    }

    pub(super) fn fail(&mut self, check: impl Into<String>, reason: impl Into<String>) {
        self.results.push((check.into(), Verdict::Failed(reason.into())));
    }

    /// A failure that `contracts publish` corrects.
    pub(super) fn unpublished(&mut self, check: impl Into<String>, reason: impl Into<String>) {
        if self.stage.is_last() {
            self.fail(check, reason);
        }
    }

    /// Something that `contracts publish` refuses, but that a relay can run with. A service manager
    /// may run `preflight` before `serve`, so it fails only a rollout.
    pub(super) fn unpublishable(&mut self, check: impl Into<String>, reason: impl Into<String>) {
        match self.stage {
            Stage::Standalone => self.warn(check, reason),
            _ => self.fail(check, reason),
        }
    }

    pub(super) fn warn(&mut self, check: impl Into<String>, reason: impl Into<String>) {
        self.results.push((check.into(), Verdict::Warning(reason.into())));
    }

    /// Passes if there are no `problems`, and otherwise fails with all of them.
    pub(super) fn record(&mut self, check: &str, result: &'static str, problems: &[String]) {
        match problems {
            [] => self.pass(check, result),
            _ => self.fail(check, problems.join("; ")),
        }
    }
}
