//! The steps that bulk actions and replays share: approve, start, pause, resume and cancel. Both
//! begin as a preview, and some need a second operator's approval before they start.

use super::{Action, missing};
use crate::console::page::timestamp;
use crate::console::words::label;
use application_core::operator::Principal;
use application_core::shell;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::permission::Permission;
use library_operator_api::bulk_records::Requested;
use maud::{Html, html};
use serde_json::json;

/// A bulk action or replay, as far as its buttons depend on it.
pub(crate) struct Steps<'c> {
    pub(crate) id: &'c str,
    pub(crate) state: &'c str,
    /// The permissions that every step requires.
    pub(crate) needed: &'c [Permission],
    /// Whether one operator must approve it, and another start it.
    pub(crate) needs_approver: bool,
    /// Whether it can be approved while paused, because it came to need approval after it started.
    pub(crate) approves_when_paused: bool,
    /// The operator who requested it, if the approval rule forbids them to approve it.
    pub(crate) requester: Option<&'c str>,
    /// The operator who approved it, and who therefore cannot start it.
    pub(crate) approver: Option<&'c str>,
    /// The effect of approving it.
    pub(crate) approve_effect: &'c str,
    /// The effect of starting it.
    pub(crate) start_effect: String,
    /// The CLI subcommand that starts it.
    pub(crate) start_word: &'static str,
    /// Why it can be neither approved nor started yet.
    pub(crate) uncounted: Option<String>,
    /// Why it can be approved but not started yet.
    pub(crate) unapproved: Option<String>,
    /// The API route of its steps.
    pub(crate) path: String,
    /// The CLI's command group.
    pub(crate) group: &'static str,
}

impl Steps<'_> {
    /// The steps that its state allows, for its page.
    pub(crate) fn offered(&self, principal: &Principal) -> Vec<Action> {
        let steps = BulkStep::ALL.iter().filter(|step| self.allows(**step));
        steps.map(|step| self.action(principal, *step)).collect()
    }

    /// All steps, for their forms. A form that is submitted again must reach the API, although the
    /// first submission has changed the state.
    pub(crate) fn all(&self, principal: &Principal) -> Vec<Action> {
        BulkStep::ALL.iter().map(|step| self.action(principal, *step)).collect()
    }

    /// Whether the current state allows the step, whoever takes it.
    fn allows(&self, step: BulkStep) -> bool {
        let state = BulkState::from_name(self.state);
        let is_next = state.and_then(|state| state.after(step)).is_some();
        let approves_late = self.approves_when_paused && state == Some(BulkState::Paused);
        match step {
            BulkStep::Approve => self.needs_approver && (is_next || approves_late),
            _ => is_next,
        }
    }

    /// Describes one step's button and form.
    fn action(&self, principal: &Principal, step: BulkStep) -> Action {
        // The arguments are the URL segment and CLI subcommand, the button's label, the text beside
        // it, and the message after success.
        let described = |word, name, effect: &str, confirmation| Action {
            word,
            name,
            effect: effect.to_owned(),
            confirmation,
            unavailable: missing(principal, self.needed).or_else(|| self.obstacle(principal, step)),
            destructive: self.needs_approver && step == BulkStep::Apply,
            path: self.path.clone(),
            body: json!({ "step": step.as_str() }),
            command: shell::command(&format!("{} {word}", self.group), self.id),
            ..Action::default()
        };
        match step {
            BulkStep::Approve => described(
                "approve",
                "Approve",
                &self.approval_effect(),
                "Approved. A different operator must start it.",
            ),
            BulkStep::Apply => described(self.start_word, "Start", &self.start_effect, "Started."),
            BulkStep::Pause => described(
                "pause",
                "Pause",
                "Suspends processing. Changes already made are kept.",
                "Paused.",
            ),
            BulkStep::Resume => {
                described("resume", "Resume", "Processes the remaining items.", "Resumed.")
            }
            BulkStep::Cancel => described(
                "cancel",
                "Cancel",
                "Stops processing permanently. Changes already made are kept.",
                "Cancelled.",
            ),
        }
    }

    fn approval_effect(&self) -> String {
        let replaced = self.approver.map(|name| format!(" Your approval replaces that of {name}."));
        format!(
            "{} A different operator must then start it.{}",
            self.approve_effect,
            replaced.unwrap_or_default()
        )
    }

    /// Why the principal cannot take the step now.
    fn obstacle(&self, principal: &Principal, step: BulkStep) -> Option<String> {
        let is_principal = |name: Option<&str>| {
            self.needs_approver && name.is_some_and(|name| principal.name.is_person(name))
        };
        match step {
            _ if !self.allows(step) => Some(format!("it is {}", label(self.state).to_lowercase())),
            BulkStep::Approve if is_principal(self.requester) => {
                Some("you requested it, so another operator must approve".to_owned())
            }
            BulkStep::Approve if is_principal(self.approver) => {
                Some("you have approved it already".to_owned())
            }
            BulkStep::Apply if is_principal(self.approver) => {
                Some("you approved it, so another operator must start it".to_owned())
            }
            BulkStep::Approve => self.uncounted.clone(),
            BulkStep::Apply => self.uncounted.clone().or_else(|| self.unapproved.clone()),
            BulkStep::Resume => self.unapproved.clone(),
            BulkStep::Pause | BulkStep::Cancel => None,
        }
    }
}

/// The request and the approvals, as entries of a list of facts.
pub(crate) fn request_facts(request: Option<&Requested>, approvals: &[Requested]) -> Html {
    html! {
        @if let Some(request) = request {
            dt { "Requested" } dd { "by " strong { (request.by) } " on " (timestamp(&request.at)) }
            dt { "Reason" } dd { (request.reason) " (" (request.reference) ")" }
        }
        @for (index, approval) in approvals.iter().enumerate() {
            dt { @if index + 1 < approvals.len() { "Replaced approval" } @else { "Approved" } }
            dd {
                "by " strong { (approval.by) } " on " (timestamp(&approval.at)) ": "
                (approval.reason) " (" (approval.reference) ")"
            }
        }
    }
}
