//! The steps that bulk actions and replays share: approve, start, pause, resume and cancel.

use super::{Action, missing};
use application_core::operator::Principal;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::permission::Permission;
use serde_json::json;

/// A bulk action or replay, as far as its buttons depend on it.
pub(crate) struct Steps<'c> {
    pub(crate) state: &'c str,
    pub(crate) needed: &'c [Permission],
    /// Whether a second operator must approve it.
    pub(crate) needs_approver: bool,
    /// Whether it came to need that approval after it started.
    pub(crate) approves_when_paused: bool,
    /// The operator who requested it, if the approval rule forbids them to approve it.
    pub(crate) requester: Option<&'c str>,
    /// The operator who approved it, and who therefore cannot start it.
    pub(crate) approver: Option<&'c str>,
    /// The effect of approving it.
    pub(crate) approve: &'c str,
    /// The CLI subcommand that starts it, and the effect of starting it.
    pub(crate) begin: (&'static str, String),
    /// Why it can be neither approved nor started yet.
    pub(crate) uncounted: Option<String>,
    /// Why it can be approved but not started yet.
    pub(crate) unapproved: Option<String>,
    pub(crate) path: String,
    /// The CLI command, and the id to pass to it.
    pub(crate) command: (&'static str, &'c str),
}

impl Steps<'_> {
    /// The steps that its state allows.
    pub(crate) fn actions(&self, who: &Principal) -> Vec<Action> {
        let state = BulkState::from_name(self.state);
        let late = self.approves_when_paused && state == Some(BulkState::Paused);
        let possible = |step: &&BulkStep| {
            state.and_then(|state| state.after(**step)).is_some()
                || (late && **step == BulkStep::Approve)
        };
        let steps = BulkStep::ALL
            .iter()
            .filter(possible)
            .filter(|step| self.needs_approver || **step != BulkStep::Approve);
        steps.map(|step| self.action(who, *step)).collect()
    }

    fn action(&self, who: &Principal, step: BulkStep) -> Action {
        let (word, name, effect) = match step {
            BulkStep::Approve => ("approve", "Approve", self.approve),
            BulkStep::Apply => (self.begin.0, "Start", &*self.begin.1),
            BulkStep::Pause => {
                ("pause", "Pause", "Suspends processing. Changes already made are kept.")
            }
            BulkStep::Resume => ("resume", "Resume", "Processes the remaining items."),
            BulkStep::Cancel => {
                ("cancel", "Cancel", "Stops processing permanently. Changes already made are kept.")
            }
        };

        let blocked = match step {
            BulkStep::Approve => self.uncounted.clone(),
            BulkStep::Apply => self.uncounted.clone().or_else(|| self.unapproved.clone()),
            BulkStep::Resume => self.unapproved.clone(),
            _ => None,
        };

        let (earlier, why) = match step {
            BulkStep::Approve => {
                (self.requester, "you requested it, so another operator must approve")
            }
            BulkStep::Apply => {
                (self.approver, "you approved it, so another operator must start it")
            }
            _ => (None, ""),
        };
        let same_person =
            self.needs_approver && earlier.is_some_and(|name| who.name.is_person(name));
        let blocked = same_person.then(|| why.to_owned()).or(blocked);
        let (command, id) = self.command;

        Action {
            word,
            name,
            effect: effect.to_owned(),
            unavailable: missing(who, self.needed).or(blocked),
            destructive: self.needs_approver && step == BulkStep::Apply,
            path: self.path.clone(),
            body: json!({ "step": step.as_str() }),
            command: format!("{command} {word} {id}"),
            ..Action::default()
        }
    }
}
