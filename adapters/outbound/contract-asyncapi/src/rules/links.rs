//! The LINK phase of `bundle check`. A link connects one contract's send operation to another's
//! receive operation, and both must agree on subjects and payloads.

use crate::code::{LINK_DIRECTION, LINK_PAYLOAD, LINK_SUBJECTS, LINK_UNPROVED};
use crate::documents::Node;
use crate::finding::Findings;
use crate::model::{Link, Model, OperationRef};
use crate::schema::{self, Role};
use nats_core::subject::{Domain, Segment};
use std::collections::BTreeMap;

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for link in model.links() {
        let Link { send, receive, .. } = &link;
        let is_same_contract = send.contract.file == receive.contract.file;
        if !send.operation.sends || receive.operation.sends || is_same_contract {
            let reason = "A link must connect a send operation of one contract to a receive operation of \
                another.";
            findings.add(LINK_DIRECTION, link.place(), reason);
            continue;
        }

        if let Some(reason) = subjects(send, receive) {
            findings.add(LINK_SUBJECTS, link.place(), reason);
        }

        match payloads(model, send, receive) {
            Ok(None) => {}
            Ok(Some(reason)) => findings.add(LINK_PAYLOAD, link.place(), reason),
            Err(crate::schema::Recursive) => {
                let reason = "A schema is recursive and cannot be compared; remove the recursion.";
                findings.add(LINK_UNPROVED, link.place(), reason);
            }
        }
    }
}

/// Explains how the two operations' sets of subjects differ, if they do.
pub(crate) fn subjects(
    send: &OperationRef<'_, '_>,
    receive: &OperationRef<'_, '_>,
) -> Option<String> {
    let (Some(ours), Some(theirs)) = (send.pattern(), receive.pattern()) else {
        // At least one is a reply channel without an address.
        return (send.channel.address != receive.channel.address).then(|| {
            "Only one of the two channels has a null address; give both the same address."
                .to_owned()
        });
    };

    if let Some(subject) = ours.example_outside(theirs) {
        let why = mismatch_reason(&subject, receive);
        Some(format!(
            "{} can publish to {subject}, but {} {why}. Use the same address and token types on both sides.",
            send.name, receive.name
        ))
    } else {
        let subject = theirs.example_outside(ours)?;
        let why = mismatch_reason(&subject, send);
        Some(format!(
            "{} subscribes to {subject}, but {} {why}. Use the same address and token types on both sides.",
            receive.name, send.name
        ))
    }
}

/// Explains why an operation does not match a subject. If a parameter's domain (the values that it
/// allows) is the cause, names that parameter; otherwise quotes the address.
fn mismatch_reason(subject: &str, endpoint: &OperationRef<'_, '_>) -> String {
    let address = endpoint.channel.address.unwrap_or_default();
    let segments = endpoint.pattern().map_or(&[][..], |pattern| pattern.segments());
    let tokens: Vec<&str> = subject.split('.').collect();
    let mut positions = address.split('.').zip(segments).zip(&tokens);
    let first_rejected = positions.find_map(|((name, segment), token)| match segment {
        Segment::Token(domain) if !domain.contains(token) => Some((name, domain, token)),
        _ => None,
    });

    match first_rejected {
        Some((name, domain, token)) if name.starts_with('{') && tokens.len() == segments.len() => {
            let name = name.trim_matches(['{', '}']);
            format!("accepts `{name}` only {}", violated_constraint(domain, token))
        }
        _ => format!("has the address {address}"),
    }
}

/// Describes the rule of the domain that `token` breaks, to follow the words "accepts only".
fn violated_constraint(domain: &Domain, token: &str) -> String {
    if token.len() > domain.longest() {
        format!("up to {} bytes", domain.longest())
    } else {
        format!("as {domain}")
    }
}

/// Describes the first sent message that does not match exactly one received message, if any.
/// Messages match if `Model::message` gives the same digests of their schemas, which fails for a
/// recursive schema.
pub(crate) fn payloads<'a>(
    model: &Model<'a>,
    send: &OperationRef<'_, 'a>,
    receive: &OperationRef<'_, 'a>,
) -> Result<Option<String>, crate::schema::Recursive> {
    let mut received_counts: BTreeMap<_, usize> = BTreeMap::new();
    for message in &receive.operation.messages {
        *received_counts.entry(model.message(message)?).or_default() += 1;
    }

    for message in &send.operation.messages {
        let count = received_counts.get(&model.message(message)?).copied().unwrap_or(0);
        if count != 1 {
            let received = &receive.operation.messages;
            let difference = (count == 0).then(|| difference(model, message, received)).flatten();
            return Ok(Some(format!(
                "{} sends `{}`, which matches {count} messages of {}; it must match exactly one.{}",
                send.name,
                name(message),
                receive.name,
                difference.unwrap_or_default()
            )));
        }
    }
    Ok(None)
}

/// A message's name, which is the last segment of its JSON pointer.
pub(super) fn name<'s>(message: &'s Node<'_>) -> &'s str {
    message.pointer.rsplit('/').next().unwrap_or_default()
}

/// Describes the first difference between a sent message and the received one of the same name, or
/// else the first received one.
pub(super) fn difference<'a>(
    model: &Model<'a>,
    sent: &Node<'a>,
    messages: &[Node<'a>],
) -> Option<String> {
    let namesake = messages.iter().find(|message| name(message) == name(sent));
    let received = namesake.or(messages.first())?;
    let has_payload = schema::payload(sent).or(schema::payload(received)).is_some();
    // Each list has the payload's schema, if any, and then those of the headers.
    let [sent_parts, received_parts] = [sent, received].map(schema::parts);

    (0..sent_parts.len().max(received_parts.len())).find_map(|index| {
        let pair = [sent_parts.get(index).cloned(), received_parts.get(index).cloned()];
        let (pointer, values) = model.schemas.difference(pair, Role::Schema)?;
        let [ours, theirs] =
            values.map(|value| value.map_or("nothing".to_owned(), ToString::to_string));
        let part = if index == 0 && has_payload { "payload" } else { "headers" };
        Some(format!(
            " It first differs from `{}` at /{part}{pointer}: the sender has {ours:.200}, \
             and the receiver has {theirs:.200}.",
            name(received)
        ))
    })
}
