//! Describes an operator action for the console, and builds its form fields, API request and
//! equivalent CLI command.
//!
//! Invariant: this module only describes actions. The API decides whether one is allowed.

pub(crate) mod steps;

pub(crate) use crate::history::console::erasure_actions::{erasure_preview, erasure_steps};
pub(crate) use crate::history::console::recovery_actions::{
    republish_preview, verification_action,
};
pub(crate) use crate::inbox::console::record_actions::actions_on_record;
pub(crate) use crate::inbox::console::replay_actions::{replay_preview, replay_steps};
pub(crate) use crate::operator::console::bulk_actions::{
    FILTER, actions_on_matching_events, actions_on_matching_records, bulk_steps, is_futile, options,
};
pub(crate) use crate::operator::console::event_actions::actions_on_event;
pub(crate) use crate::operator::console::outbox_actions::actions_on_outbox;
pub(crate) use crate::operator::console::selected_actions::{
    actions_on_selected_events, actions_on_selected_records,
};

use super::banner;
use super::context::Params;
use super::suggestions::Known;
use application_core::operator::Principal;
use application_core::operator::ports::development::DEFAULT_JUSTIFICATION;
use application_core::shell;
use domain_core::permission::Permission;
use serde_json::Value;
use std::collections::BTreeSet;

/// An operator action, as the console presents it.
#[derive(Debug, Default)]
pub(crate) struct Action {
    /// The last segment of its form's URL.
    pub(crate) word: &'static str,
    /// The button's label.
    pub(crate) name: &'static str,
    /// Its effect in the current state.
    pub(crate) effect: String,
    /// The message after it has succeeded. Empty for a read.
    pub(crate) confirmation: &'static str,
    /// Why the current state or the principal's roles do not allow it.
    pub(crate) unavailable: Option<String>,
    /// Whether it cannot be undone, such as abandoning an event.
    pub(crate) destructive: bool,
    /// Whether the form asks for an approval ticket.
    pub(crate) approval: bool,
    /// The version of the target that the operator saw. The form keeps it in a hidden field, so
    /// that the action is rejected if the target has changed meanwhile.
    pub(crate) seen: String,
    /// The API route.
    pub(crate) path: String,
    /// The fixed part of the request body, or null if there is none.
    pub(crate) body: Value,
    /// The form's fields, besides the reference, reason and approval.
    pub(crate) fields: Vec<Field>,
    /// The equivalent CLI command, without the form's fields. Empty if there is none.
    pub(crate) command: String,
}

/// The wording of the button for one decision about several events or records.
pub(crate) struct Button<D> {
    pub(crate) decision: D,
    /// The last segment of its form's URL, and the CLI's subcommand.
    pub(crate) word: &'static str,
    /// Its label.
    pub(crate) name: &'static str,
    pub(crate) effect: &'static str,
}

/// An action whose button links to a form.
pub(crate) struct LinkedAction {
    pub(crate) form_url: String,
    pub(crate) action: Action,
}

/// A form field.
#[derive(Debug, Clone)]
pub(crate) struct Field {
    /// Its name in the request body.
    pub(crate) name: &'static str,
    /// The member of the request body that contains it, unless it is at the top level.
    pub(crate) parent: Option<&'static str>,
    pub(crate) label: &'static str,
    pub(crate) hint: &'static str,
    /// The CLI flag, such as `--reason`, or empty if it has none.
    pub(crate) option: &'static str,
    pub(crate) input: Input,
    /// The names that it offers, if its input is [`Input::Name`].
    pub(crate) suggestions: BTreeSet<String>,
    /// Whether its value is a member of the request body.
    pub(crate) is_sent: bool,
    pub(crate) optional: bool,
    /// Converts the input to its JSON value.
    pub(crate) read: fn(&str) -> Value,
}

/// How a field's value is entered.
#[derive(Debug, Clone)]
pub(crate) enum Input {
    Text,
    /// Text, with the known names of a kind as suggestions.
    Name(Known),
    /// Yes or no. Its CLI flag takes no value.
    Flag,
    Choice(Vec<Choice>),
}

/// An entry of a drop-down list.
#[derive(Debug, Clone)]
pub(crate) struct Choice {
    pub(crate) value: String,
    pub(crate) label: String,
}

impl Input {
    /// A drop-down list of values with their labels.
    pub(crate) fn choice(
        entries: impl IntoIterator<Item = (impl ToString, impl ToString)>,
    ) -> Self {
        let choices = entries.into_iter();
        let choices = choices
            .map(|(value, label)| Choice { value: value.to_string(), label: label.to_string() });
        Self::Choice(choices.collect())
    }
}

impl Field {
    pub(crate) fn suggesting(self, known: Known) -> Self {
        Self { input: Input::Name(known), ..self }
    }

    pub(crate) fn optional(mut self) -> Self {
        self.optional = true;
        self
    }

    /// A message with this field's label in place of its CLI flag.
    pub(crate) fn labelled_in(&self, message: &str) -> String {
        message.replace(&format!("`{}`", self.option), &format!("\"{}\"", self.label))
    }
}

/// A required text field. `option` is its CLI flag; see [`Field`] for the other arguments.
pub(crate) const fn field(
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
        input: Input::Text,
        suggestions: BTreeSet::new(),
        is_sent: true,
        optional: false,
        read: |input| input.into(),
    }
}

/// An optional integer field.
pub(crate) fn number(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    option: &'static str,
) -> Field {
    Field {
        optional: true,
        // Other input is passed on for the API to reject.
        read: |input| input.parse::<u64>().map_or_else(|_| input.into(), Value::from),
        ..field(name, label, hint, option)
    }
}

/// The confirmation of an action that only creates a preview.
pub(crate) const PREVIEWED: &str = "Created the preview. Nothing has been changed yet.";

/// The hint of a field for a time.
pub(crate) const TIME_HINT: &str =
    "A date or a time in UTC, such as 2026-01-31 or 2026-01-31 03:00:00.";

impl Action {
    /// All of the form's fields.
    pub(crate) fn all_fields(&self) -> Vec<Field> {
        self.fields.iter().cloned().chain(self.justification()).collect()
    }

    /// The reference, reason and approval. They are optional on a development database.
    fn justification(&self) -> Vec<Field> {
        let mut fields = vec![
            field(
                "reference",
                "Incident or change",
                "The ticket for this action, such as INC-4711.",
                "--reference",
            ),
            field("reason", "Reason", "Recorded in the audit log.", "--reason"),
        ];
        if self.approval {
            fields.push(field(
                "approval",
                "Approval",
                "The ticket in which another person approved this action, such as CHG-12. \
                 The audit log marks it as unverified.",
                "--approval",
            ));
        }

        if banner::development().is_some() {
            for field in &mut fields {
                field.optional = true;
                field.hint = "Optional on a development database.";
            }
        }
        fields
    }

    /// The request body, with the values entered in the form.
    pub(crate) fn request(&self, params: &Params) -> Value {
        let mut request = self.body.clone();
        request["reasonCode"] = "OPERATOR".into();
        // The API always requires the audit fields, so those that are optional get a default.
        for field in self.justification().iter().filter(|field| field.optional) {
            request[field.name] = DEFAULT_JUSTIFICATION.into();
        }

        for field in self.all_fields().iter().filter(|field| field.is_sent) {
            if let Some(input) = params.get(field.name) {
                let object = match field.parent {
                    Some(parent) => &mut request[parent],
                    None => &mut request,
                };
                object[field.name] = (field.read)(input);
            }
        }
        request
    }

    /// The equivalent CLI command, with the values entered so far.
    pub(crate) fn as_command(&self, params: &Params) -> String {
        let fields = self.all_fields();
        let options = fields.iter().filter(|field| {
            !field.option.is_empty() && (!field.optional || params.get(field.name).is_some())
        });
        options.fold(self.command.clone(), |command, field| {
            let placeholder = field.name.to_uppercase();
            let flag = match field.input {
                Input::Flag => field.option.to_owned(),
                _ => shell::option(field.option, params.get(field.name).unwrap_or(&placeholder)),
            };
            shell::with_flags(&command, &flag)
        })
    }
}

/// Names the first of these permissions that the principal lacks.
pub(crate) fn missing(principal: &Principal, needed: &[Permission]) -> Option<String> {
    let missing = needed.iter().find(|permission| !principal.may(**permission))?;
    Some(format!("you lack the permission {missing}"))
}

/// Like [`missing`], for an action that a principal cannot take if it is limited to some
/// destinations or tenants.
pub(crate) fn missing_or_limited(principal: &Principal, needed: &[Permission]) -> Option<String> {
    let limited = || {
        principal
            .is_limited()
            .then(|| "your roles are limited to some destinations or tenants".to_owned())
    };
    missing(principal, needed).or_else(limited)
}
