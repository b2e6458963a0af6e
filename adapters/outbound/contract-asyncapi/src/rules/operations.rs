//! The OPERATION phase of `bundle check`. A document and its profile must agree on each AsyncAPI
//! operation, and the operation's stream or consumer must cover its subjects.

use crate::code::{OPERATION_COVERAGE, OPERATION_QUEUE, OPERATION_REPLY, OPERATION_STREAM};
use crate::finding::Findings;
use crate::model::{Model, OperationRef};
use crate::rules::native;
use crate::validate::{MAX_ENTRIES, too_many_entries};
use std::collections::BTreeSet;

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        // Each operation needs an entry in the profile, which cannot have this many.
        if contract.operations.len() > MAX_ENTRIES {
            findings.add(OPERATION_COVERAGE, (contract.file, "/operations"), too_many_entries());
            continue;
        }

        let in_document = contract.operations.keys().copied();
        let in_profile = contract.profile.operations.keys().map(String::as_str);

        for name in in_document.chain(in_profile).collect::<BTreeSet<_>>() {
            let at = contract.at(format_args!("/operations/{name}"));
            // An endpoint is an operation with its channel and its entry in the profile.
            let Some(endpoint) = contract.own(name) else {
                let reason = format!(
                    "`{name}` must be declared both in AsyncAPI's `operations` and in x-nats-contract."
                );
                findings.add(OPERATION_COVERAGE, at, reason);
                continue;
            };
            if endpoint.operation.sends != endpoint.profile.publish.is_some() {
                let reason = "A `send` operation requires `publish`, and a `receive` operation requires `subscribe`.";
                findings.add(OPERATION_COVERAGE, at, reason);
                continue;
            }

            // The model omits a listed message that is not the channel's, so the counts then
            // differ.
            let listed = endpoint
                .operation
                .node
                .value
                .get("messages")
                .and_then(|messages| messages.as_array())
                .map(Vec::len);

            if listed.is_some_and(|listed| listed != endpoint.operation.messages.len()) {
                let reason = "Each of the operation's messages must be a message of its channel.";
                findings.add(OPERATION_COVERAGE, at.clone(), reason);
            }
            if let Some(reason) = reply_violation(&endpoint) {
                findings.add(OPERATION_REPLY, at.clone(), reason);
            }

            check_queue_group(&endpoint, findings);
            if let Some(reason) = uncovered_subject(model, &endpoint) {
                findings.add(OPERATION_STREAM, at, reason);
            }
        }
    }
}

/// Checks that `requestReply` and a reply channel without an address occur together.
fn reply_violation(endpoint: &OperationRef<'_, '_>) -> Option<&'static str> {
    let replies_to_inbox = endpoint.has_native_reply();
    let is_core_publish =
        endpoint.profile.publish.as_ref().is_some_and(|publish| publish.stream.is_none());
    match (&endpoint.profile.request_reply, replies_to_inbox) {
        (Some(_), true) if is_core_publish => None,
        (Some(_), true) => Some("requestReply requires a Core NATS publish; use `api: core`."),
        (Some(_), false) => {
            Some("requestReply requires a reply whose channel has `address: null`.")
        }
        // The responder has the same reply channel, but no `requestReply`.
        (None, true) if endpoint.operation.sends => Some(
            "The reply channel has a null address; add requestReply, or give the channel an address.",
        ),
        (None, _) => None,
    }
}

fn check_queue_group(endpoint: &OperationRef<'_, '_>, findings: &mut Findings) {
    let Some(binding) = endpoint.operation.nats_binding() else {
        return;
    };

    let at = endpoint.contract.at(format_args!("/operations/{}", endpoint.name));
    if binding.text("bindingVersion").is_some_and(|version| version != "0.1.0") {
        return findings.add(OPERATION_QUEUE, at, "bindingVersion must be 0.1.0.");
    }

    match (binding.member("queue"), &endpoint.profile.subscribe) {
        (Some(queue), None) => {
            let reason = "`queue` applies only to receivers; remove it from this `send` operation.";
            findings.add(OPERATION_QUEUE, queue.place(), reason);
        }
        (Some(_), Some(subscribe)) if subscribe.consumer.is_some() => {
            let reason =
                "`queue` requires a Core NATS subscription; remove it, or use `api: core`.";
            findings.add(OPERATION_QUEUE, at, reason);
        }
        _ => {}
    }
}

/// Reports a subject that the operation's stream or consumer does not cover.
fn uncovered_subject(model: &Model<'_>, endpoint: &OperationRef<'_, '_>) -> Option<String> {
    let pattern = endpoint.pattern()?;
    if let Some(stream) = native::published(model, endpoint) {
        let subject = pattern.missed_by(&stream.subjects())?;
        let name = stream.text("name");
        return Some(format!(
            "Stream {name} does not capture {subject}; add it to the stream's subjects."
        ));
    }

    let consumer = native::consumer(model, endpoint)?;
    let name = consumer.name();
    let filter = endpoint.contract.filter(endpoint.operation.channel, consumer.filter());
    match filter.map(|filter| pattern.example_outside(&filter)) {
        Ok(None) => None,
        Ok(Some(subject)) => {
            Some(format!("Consumer {name} does not receive {subject}; widen its filter_subject."))
        }
        Err(error) => Some(format!("Consumer {name} has an invalid filter_subject: {error}.")),
    }
}
