//! The description of an action, from which its route, its command and its console form are built.

use domain_core::identity::{AggregateId, ConsumerId, LogicalDestinationId, ReasonText};
use domain_core::permission::Permission;
use serde_json::Value;

/// An operator action that takes text arguments and is applied in one transaction.
#[derive(Debug)]
pub struct Descriptor {
    /// The name in the audit log and in stored requests, such as `reset_subscription`.
    /// It never changes.
    pub name: &'static str,
    /// The permissions that it needs. The audit log names the last.
    pub permissions: &'static [Permission],
    /// Whether it needs an approval reference (`--approval`).
    /// The console marks such an action as destructive.
    pub needs_approval: bool,
    /// The path of its POST route below the API's prefix.
    /// It contains `{name}` of the subject, if there is one.
    pub route: &'static str,
    /// The CLI's command group and subcommand.
    pub command: [&'static str; 2],
    /// The label of its console button.
    pub title: &'static str,
    /// Its effect, for the CLI's help, the OpenAPI document and the console: one sentence without a
    /// final period.
    pub summary: &'static str,
    /// Its target: a path segment, a positional argument and the audit entry's subject.
    /// `None` is the outbox.
    ///
    /// A principal limited to some destinations may take the action only if the subject is one of
    /// them.
    pub subject: Option<Parameter>,
    /// Its other arguments: members of the request body, and CLI flags.
    pub options: &'static [Parameter],
    /// The message after success, given the subject and the store's outcome. The CLI and the console
    /// both show it, so it is in sentences, and names no state or flag as a program spells it.
    pub success: fn(&str, &Value) -> String,
}

/// An argument. Its value is stored permanently with the request, so it must not be personal data
/// or a secret.
#[derive(Debug)]
pub struct Parameter {
    /// Its name in the route or the request body, in camel case.
    pub name: &'static str,
    /// Its spelling on the command line: a placeholder such as `SUBSCRIPTION` for the subject,
    /// otherwise a flag such as `--cluster-id`.
    pub cli: &'static str,
    /// The label of its console field.
    pub label: &'static str,
    /// Its help text, without a final period.
    pub help: &'static str,
    /// The values that it accepts.
    pub format: Format,
    /// Whether it must be given. A subject always must.
    pub required: bool,
}

impl Parameter {
    pub(super) const SUBSCRIPTION: Self = Self {
        name: "name",
        cli: "SUBSCRIPTION",
        label: "Subscription",
        help: "Subscription name",
        format: Format::Id,
        required: true,
    };
    pub(super) const EVENT: Self = Self {
        name: "eventId",
        cli: "EVENT",
        label: "Event",
        help: "Event ID",
        format: Format::Id,
        required: true,
    };
}

/// The syntax of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A destination's name.
    Destination,
    /// A subscription's name or another id: up to 128 letters, digits and `._:-`, starting with a
    /// letter or digit.
    Id,
    /// One line of up to 1,000 bytes.
    Text,
    /// An aggregate's id.
    Aggregate,
    /// An RFC 3339 timestamp. The API checks its syntax.
    Time,
    /// A whole number of up to nine digits.
    Number,
    /// `true`, or on the command line no value.
    Flag,
}

impl Format {
    /// Whether a value has this syntax.
    pub fn accepts(self, value: &str) -> bool {
        match self {
            Self::Destination => LogicalDestinationId::parse(value).is_ok(),
            Self::Id => ConsumerId::parse(value).is_ok(),
            Self::Text | Self::Time => ReasonText::parse(value).is_ok(),
            Self::Aggregate => AggregateId::parse(value).is_ok(),
            Self::Flag => value == "true",
            Self::Number => {
                (1..=9).contains(&value.len()) && value.bytes().all(|byte| byte.is_ascii_digit())
            }
        }
    }

    /// The expected syntax, worded to follow "must be" in an error message.
    pub fn expected(self) -> &'static str {
        match self {
            Self::Destination => "the name of a destination, such as shop-events",
            Self::Id => {
                "1 to 128 letters, digits or `._:-` characters, starting with a letter or digit"
            }
            Self::Text => "a single, non-blank line of at most 1,000 bytes",
            Self::Aggregate => "an aggregate's id, without its type",
            Self::Time => "a time, such as 2026-01-31T03:00:00Z",
            Self::Flag => "true, or absent",
            Self::Number => "a whole number of at most nine digits",
        }
    }
}

impl Descriptor {
    /// The route with `segment`, which the caller has percent-encoded, in place of the subject.
    pub fn path(&self, segment: &str) -> String {
        match &self.subject {
            Some(subject) => self.route.replace(&format!("{{{}}}", subject.name), segment),
            None => self.route.to_owned(),
        }
    }
}
