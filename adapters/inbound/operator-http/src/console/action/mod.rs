//! The available actions, shared by a page's buttons and their forms.
//!
//! Invariant: this module only describes actions. The API decides whether one is allowed.

mod bulk;
mod erasure;
mod event;
mod inbox;
mod outbox;
mod recovery;
mod replay;
mod selected;
mod steps;

pub(super) use bulk::{FILTER, about_all_records, about_bulk, about_selection, is_futile, options};
pub(super) use erasure::{about_erasure, about_new_erasure};
pub(super) use event::about_event;
pub(super) use inbox::about_record;
pub(super) use outbox::about_outbox;
pub(super) use recovery::{about_republish, about_verification};
pub(super) use replay::{about_replay, about_topic};
pub(super) use selected::{about_selected_events, about_selected_records};

use super::context::Params;
use application_core::operate::Principal;
use domain_core::permission::Permission;
pub(super) use library_operator_api::shell::quoted;
use serde_json::Value;

/// An operator action, as the console presents it.
#[derive(Debug)]
pub(super) struct Action {
    /// The last segment of its form's URL.
    pub(super) word: &'static str,
    /// The button's label.
    pub(super) name: &'static str,
    /// Its effect in the current state.
    pub(super) effect: String,
    /// Why the current state or the principal's roles do not allow it.
    pub(super) unavailable: Option<String>,
    /// Whether it cannot be undone, such as abandoning an event.
    pub(super) destructive: bool,
    /// Whether the form asks for an approval ticket.
    pub(super) approval: bool,
    /// The version that the operator saw: an event's generation and row version, or the epoch.
    pub(super) seen: String,
    /// The API route.
    pub(super) path: String,
    /// The fixed part of the request body.
    pub(super) body: Value,
    /// The form's fields, besides the reference, reason and approval.
    pub(super) fields: Vec<Field>,
    /// The equivalent CLI command, without the form's fields.
    pub(super) command: String,
}

/// A form field.
#[derive(Debug, Clone)]
pub(super) struct Field {
    /// Its name in the request body.
    pub(super) name: &'static str,
    /// The member of the request body that contains it, unless it is at the top level.
    pub(super) parent: Option<&'static str>,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    /// The CLI flag, or empty if it has none.
    pub(super) option: &'static str,
    /// The allowed values with their labels. Empty for free text.
    pub(super) choices: Vec<(&'static str, &'static str)>,
    pub(super) optional: bool,
    /// Converts the input to its JSON value.
    pub(super) read: fn(&str) -> Value,
}

const fn field(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    option: &'static str,
) -> Field {
    Field {
        name,
        parent: None,
        label,
        hint,
        option,
        choices: Vec::new(),
        optional: false,
        read: text,
    }
}

fn text(typed: &str) -> Value {
    typed.into()
}

/// An optional integer field.
fn number(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    option: &'static str,
) -> Field {
    Field {
        optional: true,
        // Other input is passed on for the API to reject.
        read: |typed| {
            typed
                .parse::<u64>()
                .map_or_else(|_| typed.into(), Value::from)
        },
        ..field(name, label, hint, option)
    }
}

impl Action {
    /// All of the form's fields.
    pub(super) fn all_fields(&self) -> Vec<Field> {
        let mut fields = self.fields.clone();
        fields.push(field(
            "reference",
            "Incident or change",
            "The ticket for this action, such as INC-4711.",
            "--reference",
        ));
        fields.push(field(
            "reason",
            "Reason",
            "Recorded in the audit log.",
            "--reason",
        ));
        if self.approval {
            fields.push(field(
                "approval",
                "Approval",
                "The ticket in which another person approved this action, such as CHG-12. The audit log marks it as unverified.",
                "--approval",
            ));
        }
        fields
    }

    /// The request body, with the values entered in the form.
    pub(super) fn request(&self, params: &Params) -> Value {
        let mut request = self.body.clone();
        request["reasonCode"] = "OPERATOR".into();
        for field in self.all_fields() {
            if let Some(typed) = params.get(field.name) {
                let object = match field.parent {
                    Some(parent) => &mut request[parent],
                    None => &mut request,
                };
                object[field.name] = (field.read)(typed);
            }
        }
        request
    }

    /// The equivalent CLI command, with the values entered so far.
    pub(super) fn as_command(&self, params: &Params) -> String {
        let fields = self.all_fields();
        let options = fields.iter().filter(|field| {
            !field.option.is_empty() && (!field.optional || params.get(field.name).is_some())
        });
        options.fold(self.command.clone(), |command, field| {
            let text = params
                .get(field.name)
                .map_or_else(|| field.name.to_uppercase(), quoted);
            format!("{command} {} {text}", field.option)
        })
    }
}

/// Names the first of these permissions that the principal lacks.
fn missing(who: &Principal, needed: &[Permission]) -> Option<String> {
    let missing = needed.iter().find(|one| !who.may(**one))?;
    Some(format!("you lack the permission {missing}"))
}
