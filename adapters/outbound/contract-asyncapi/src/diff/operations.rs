//! Compares two versions of an AsyncAPI operation, with its channel and its reply.

use super::{Diff, Version, fields};
use crate::documents::Node;
use crate::model::{Channel, Operation, OperationRef, Reply};
use crate::schema::{self, Identity};
use domain_core::subject::Pattern;
use serde_json::Value;
use std::collections::BTreeSet;

/// The fingerprints of a message's payload and headers.
type Message = (Option<Identity>, Vec<Option<Identity>>);

impl<'a> Diff<'_, '_, 'a> {
    pub(super) fn operation(&mut self, [old, new]: [OperationRef<'_, 'a>; 2]) {
        // The reply and the queue group are read from `node`.
        let Operation { sends, channel, messages, node: _ } = old.operation;
        if *sends != new.operation.sends {
            self.breaking("direction changed");
        }

        let names = [*channel, new.operation.channel].map(Value::from);
        self.value(false, "channel", names.each_ref().map(Some));
        self.channel([old, new]);
        self.messages("", [messages, &new.operation.messages]);
        self.reply([old, new]);

        let queues = [old, new].map(|of| Some(of.operation.nats_binding()?.member("queue")?.value));
        self.value(false, "queue", queues);

        let profiles = [old, new].map(|of| of.contract.setting("operations", of.name));
        self.field(&fields::OPERATION, "", profiles);
    }

    fn channel(&mut self, operations: [OperationRef<'_, 'a>; 2]) {
        let [old, new] = operations;
        // Only the messages that the operation uses matter.
        let Channel { address, parameters, pattern: _, messages: _ } = old.channel;
        self.subjects("", [old.pattern(), new.pattern()]);

        // The caller of a sending operation passes its parameters by name. For a receiver, new
        // names are harmless, but the same names in another order are not.
        let breaks = old.operation.sends || *parameters == new.channel.parameters;
        let names = [*address, new.channel.address].map(placeholders);
        self.value(breaks, "parameters", names.each_ref().map(Some));

        let profiles = operations.map(|of| of.contract.setting("channels", of.operation.channel));
        self.field(&fields::CHANNEL, "", profiles);
    }

    fn reply(&mut self, operations: [OperationRef<'_, 'a>; 2]) {
        let is_requester = operations[1].operation.sends;
        let [old, new] = match operations.map(|of| of.reply()) {
            [Some(old), Some(new)] => [old, new],
            [Some(_), None] => return self.breaking("reply removed"),
            // A requester now depends on its responders, while a responder only offers more.
            [None, Some(_)] => return self.add(is_requester, "reply added".to_owned()),
            [None, None] => return,
        };

        let Reply { pattern, address, location, messages, operation: _ } = old;
        if pattern.is_some() || new.pattern.is_some() {
            self.subjects("reply ", [pattern, new.pattern]);
        } else {
            let addresses = [address, new.address].map(|it| it.map(Value::from));
            self.value(true, "reply address", addresses.each_ref().map(Option::as_ref));
        }

        let locations = [location, new.location].map(|it| it.map(Value::from));
        self.value(true, "reply location", locations.each_ref().map(Option::as_ref));
        self.messages("reply ", [&messages, &new.messages]);

        let profiles =
            operations.map(|of| of.contract.setting("channels", of.operation.reply_channel()?));
        if profiles.iter().all(Option::is_some) {
            self.about("reply").field(&fields::CHANNEL, "", profiles);
        }
    }

    fn subjects(&mut self, prefix: &str, patterns: [Option<&Pattern>; 2]) {
        match patterns {
            [Some(old), Some(new)] => {
                if let Some(subject) = old.example_outside(new) {
                    self.breaking(format!("{prefix}no longer matches {subject}"));
                }
                if let Some(subject) = new.example_outside(old) {
                    self.breaking(format!("{prefix}now also matches {subject}"));
                }
            }
            [None, None] => {}
            _ => self.breaking(format!("{prefix}address changed between null and a subject")),
        }
    }

    fn messages(&mut self, prefix: &str, [old, new]: [&[Node<'a>]; 2]) {
        let [before, after] = self.versions;
        if before.messages(old) != after.messages(new) {
            self.breaking(format!("{prefix}messages changed"));
        }
    }
}

impl<'a> Version<'_, 'a> {
    fn messages(&self, messages: &[Node<'a>]) -> BTreeSet<Message> {
        let fingerprints = |message: &Node<'a>| {
            let payload = schema::payload(message).and_then(|it| self.fingerprint(&it));
            let headers = schema::headers(message);
            (payload, headers.iter().map(|it| self.fingerprint(it)).collect())
        };
        messages.iter().map(fingerprints).collect()
    }
}

/// The names of an address's parameters, in order.
fn placeholders(address: Option<&str>) -> Value {
    let tokens = address.unwrap_or_default().split('.');
    tokens.filter_map(|token| token.strip_prefix('{')?.strip_suffix('}')).collect()
}
