//! An operator's request, validated against the action's `Descriptor`, and the reasons why a store
//! rejects one.

use super::{ActionKind, Format, Parameter};
use crate::operator::ports::{ActionContext, Refusal};
use domain_core::command::Command;
use domain_core::identity::{CommandId, CommandName, LogicalDestinationId};
use serde_json::json;
use std::collections::BTreeMap;

/// The subject of an action on the whole outbox.
const OUTBOX: &str = "outbox";

/// An action with valid arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invocation {
    kind: ActionKind,
    subject: String,
    options: BTreeMap<&'static str, String>,
}

/// An argument is missing or malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{name}: must be {}", .format.expected())]
pub struct InvalidArgument {
    /// The parameter's name.
    pub name: &'static str,
    /// The syntax that it needs.
    pub format: Format,
}

/// Why a store rejected an [`Invocation`].
/// Its transaction is rolled back, and the idempotency key can be used again.
///
/// A message is shown as it is by every interface: whole sentences that state the fact and the next
/// step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The subject does not exist: `NOT_FOUND`.
    #[error("{0}")]
    NotFound(String),
    /// The current state does not allow the action: `NO_SUCH_STEP`.
    #[error("{0}")]
    NotAllowed(String),
    /// There is nothing to do: `UNCHANGED`.
    #[error("{0}")]
    Unchanged(String),
    /// A reason that other actions share, with its own code and message.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl Invocation {
    /// Validates the arguments, which `argument` looks up by parameter name.
    ///
    /// # Errors
    /// The first invalid argument.
    pub fn new<'a>(
        kind: ActionKind,
        argument: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, InvalidArgument> {
        let read = |parameter: &Parameter| {
            let Parameter { name, format, .. } = *parameter;
            match argument(name) {
                Some(value) if format.accepts(value) => Ok(Some(value.to_owned())),
                None if !parameter.required => Ok(None),
                _ => Err(InvalidArgument { name, format }),
            }
        };

        let descriptor = kind.descriptor();
        let subject = descriptor.subject.as_ref().map_or(Ok(None), read)?;
        let mut options = BTreeMap::new();
        for option in descriptor.options {
            options.extend(read(option)?.map(|value| (option.name, value)));
        }
        Ok(Self { kind, subject: subject.unwrap_or_else(|| OUTBOX.to_owned()), options })
    }

    /// The action.
    pub fn kind(&self) -> ActionKind {
        self.kind
    }

    /// The subject's value, or `outbox` if the action has none.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The subject, if it is a destination.
    pub fn destination(&self) -> Option<LogicalDestinationId> {
        let subject = self.kind.descriptor().subject.as_ref();
        subject.filter(|subject| subject.format == Format::Destination)?;
        self.subject.parse().ok()
    }

    /// An option's value, if it was given.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// The stored request, which identifies a duplicate.
    /// It omits absent options, so an action can gain optional ones.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        let name = CommandName::parse(self.kind.descriptor().name).expect("a valid literal");
        context.command(id, name, &self.subject, &json!(self.options))
    }
}
