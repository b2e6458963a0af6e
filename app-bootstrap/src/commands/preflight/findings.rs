//! The results of the checks.

/// Each check by name, with its result.
#[derive(Default)]
pub(super) struct Findings(pub(super) Vec<(String, Verdict)>);

/// The result of one check. A warning does not change the exit code.
pub(super) enum Verdict {
    Passed,
    Warning(String),
    Failed(String),
}

impl Findings {
    pub(super) fn fine(&mut self, what: impl Into<String>) {
        self.0.push((what.into(), Verdict::Passed));
    }

    pub(super) fn wrong(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.0.push((what.into(), Verdict::Failed(why.into())));
    }

    pub(super) fn warn(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.0.push((what.into(), Verdict::Warning(why.into())));
    }

    pub(super) fn judge(&mut self, what: &str, wrong: &[String]) {
        match wrong {
            [] => self.fine(what),
            wrong => self.wrong(what, wrong.join("; ")),
        }
    }
}
