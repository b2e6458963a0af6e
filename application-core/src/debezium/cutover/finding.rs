//! The health finding for a cutover (a change of the outbox's publisher) that no process is
//! running. A cutover is `committed` once it can no longer be aborted.

use crate::debezium::cutover::Cutover;
use crate::health::{About, Finding};
use domain_core::cutover::CutoverState;
use domain_core::severity::code;

impl Finding {
    /// Reports a cutover whose runner has failed or died.
    /// It does not affect readiness, because a freeze of appends has its own finding.
    pub fn cutover_stalled(cutover: &Cutover) -> Option<Self> {
        let Cutover { id, kind, .. } = cutover;
        let step = cutover.next_step().map_or("finish", |step| &step.name);
        let appends = if cutover.frozen {
            "it has frozen appends, so they fail"
        } else {
            "it does not hold appends frozen"
        };

        let remedy = match (cutover.state, cutover.committed) {
            (CutoverState::Aborting, _) => "Finish its abort with `countersign cutover abort`",
            (_, true) => "Resume it with `countersign cutover run`",
            (_, false) => {
                "Resume it with `countersign cutover run`, or undo it with `countersign cutover abort`"
            }
        };

        cutover.is_stalled().then(|| Self {
            code: code::CUTOVER_STALLED,
            about: About::Whole("outbox"),
            stops: &[],
            text: format!(
                "cutover {id} ({kind}) stopped at step {step} and no process is running \
                 it; {appends}. {remedy}"
            ),
        })
    }
}
