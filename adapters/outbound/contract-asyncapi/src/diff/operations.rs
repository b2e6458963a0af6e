//! Compares two versions of an AsyncAPI operation, with its channel, its messages and its reply.
//!
//! The model's structs are destructured without `..`, so that a new field must be handled here.
//! `fields` says how the operation's and the channel's `x-nats-contract` settings are compared.

use super::Impact::{Breaking, Compatible};
use super::{Diff, Sides, Version, fields};
use crate::documents::Node;
use crate::model::{Channel, Operation, OperationRef, Reply};
use crate::schema::{self, Identity};
use nats_core::subject::Pattern;
use std::collections::BTreeSet;
use std::fmt;

/// Digests of a message's schemas. `None` stands for a schema that is absent or unreadable.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MessageSchemas {
    payload: Option<Identity>,
    headers: Vec<Option<Identity>>,
}

/// The part of an operation that a change is about. It is displayed as the start of its text.
#[derive(Clone, Copy)]
enum Part {
    Request,
    Reply,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Request => "",
            Self::Reply => "reply ",
        })
    }
}

impl<'a> Diff<'_, '_, 'a> {
    pub(super) fn operation(&mut self, operations: Sides<OperationRef<'_, 'a>>) {
        // The reply and the queue group are read from `node` below.
        let Operation { sends, channel, messages, node: _ } = operations.old.operation;
        let new = operations.new.operation;
        if *sends != new.sends {
            self.breaking("direction changed");
        }

        self.value(Compatible, "channel", Sides { old: Some(*channel), new: Some(new.channel) });
        self.channel(operations);
        self.messages(Part::Request, Sides { old: messages, new: &new.messages });
        self.reply(operations);

        let queue_groups = operations
            .map(|side| Some(side.operation.nats_binding()?.member("queue")?.value.clone()));
        self.value(Compatible, "queue", queue_groups);

        let settings = operations.map(|side| side.contract.setting("operations", side.name));
        self.field(&fields::OPERATION, "", settings);
    }

    fn channel(&mut self, operations: Sides<OperationRef<'_, 'a>>) {
        // Only the messages that the operation uses matter.
        let Channel { address, parameters, pattern: _, messages: _ } = operations.old.channel;
        let new = operations.new.channel;
        self.subjects(
            Part::Request,
            Sides { old: operations.old.pattern(), new: operations.new.pattern() },
        );

        // The caller of a sending operation passes its parameters by name. For a receiver, new
        // names are harmless, but the same names in another order are not.
        let is_sender = operations.old.operation.sends;
        let has_same_names = *parameters == new.parameters;
        let impact = if is_sender || has_same_names { Breaking } else { Compatible };
        let addresses = Sides { old: *address, new: new.address };
        self.value(impact, "parameters", addresses.map(|address| Some(parameter_names(address))));

        let settings =
            operations.map(|side| side.contract.setting("channels", side.operation.channel));
        self.field(&fields::CHANNEL, "", settings);
    }

    fn reply(&mut self, operations: Sides<OperationRef<'_, 'a>>) {
        let is_requester = operations.new.operation.sends;
        match (operations.old.reply(), operations.new.reply()) {
            (Some(old), Some(new)) => self.reply_contents(Sides { old, new }),
            (Some(_), None) => return self.breaking("reply removed"),
            // A requester now depends on its responders, while a responder only offers more.
            (None, Some(_)) if is_requester => return self.breaking("reply added"),
            (None, Some(_)) => return self.compatible("reply added"),
            (None, None) => return,
        }

        let settings = operations
            .map(|side| side.contract.setting("channels", side.operation.reply_channel()?));
        if settings.old.is_some() && settings.new.is_some() {
            self.about("reply").field(&fields::CHANNEL, "", settings);
        }
    }

    fn reply_contents(&mut self, Sides { old, new }: Sides<Reply<'_, 'a>>) {
        let Reply { pattern, address, location, messages, operation: _ } = old;
        if pattern.is_some() || new.pattern.is_some() {
            self.subjects(Part::Reply, Sides { old: pattern, new: new.pattern });
        } else {
            self.value(Breaking, "reply address", Sides { old: address, new: new.address });
        }

        self.value(Breaking, "reply location", Sides { old: location, new: new.location });
        self.messages(Part::Reply, Sides { old: &messages, new: &new.messages });
    }

    /// Reports an example of a NATS subject that only one of the two patterns matches.
    fn subjects(&mut self, part: Part, patterns: Sides<Option<&Pattern>>) {
        match (patterns.old, patterns.new) {
            (Some(old), Some(new)) => {
                if let Some(subject) = old.example_outside(new) {
                    self.breaking(format!("{part}no longer matches {subject}"));
                }
                if let Some(subject) = new.example_outside(old) {
                    self.breaking(format!("{part}now also matches {subject}"));
                }
            }
            (None, None) => {}
            _ => self.breaking(format!("{part}address changed between null and a subject")),
        }
    }

    fn messages(&mut self, part: Part, messages: Sides<&[Node<'a>]>) {
        let schemas =
            self.versions.map_with(messages, |version, messages| version.schemas_of(messages));
        if schemas.differ() {
            self.breaking(format!("{part}messages changed"));
        }
    }
}

impl<'a> Version<'_, 'a> {
    fn schemas_of(&self, messages: &[Node<'a>]) -> BTreeSet<MessageSchemas> {
        let schemas = |message: &Node<'a>| MessageSchemas {
            payload: schema::payload(message).and_then(|schema| self.fingerprint(&schema)),
            headers: schema::headers(message)
                .iter()
                .map(|schema| self.fingerprint(schema))
                .collect(),
        };
        messages.iter().map(schemas).collect()
    }
}

/// The names of an address's parameters, in order: `site` for `jobs.{site}.done`.
fn parameter_names(address: Option<&str>) -> Vec<&str> {
    let tokens = address.unwrap_or_default().split('.');
    tokens.filter_map(|token| token.strip_prefix('{')?.strip_suffix('}')).collect()
}
