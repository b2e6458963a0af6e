//! The results of the checks.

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
    pub(super) fn fine(&mut self, what: impl Into<String>, result: &'static str) {
        self.results.push((what.into(), Verdict::Passed(result)));
    }

    pub(super) fn wrong(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.results
            .push((what.into(), Verdict::Failed(why.into())));
    }

    /// A failure that `contracts publish` corrects.
    pub(super) fn unpublished(&mut self, what: impl Into<String>, why: impl Into<String>) {
        if self.stage.is_last() {
            self.wrong(what, why);
        }
    }

    pub(super) fn warn(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.results
            .push((what.into(), Verdict::Warning(why.into())));
    }

    pub(super) fn judge(&mut self, what: &str, result: &'static str, wrong: &[String]) {
        match wrong {
            [] => self.fine(what, result),
            wrong => self.wrong(what, wrong.join("; ")),
        }
    }
}
