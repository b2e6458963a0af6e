//! The OPERATION phase of `bundle check`. A document and its profile (the `x-nats-contract`
//! extension) must agree on each AsyncAPI operation, and the operation's stream or consumer must
//! cover its subjects.

use crate::code::{OPERATION_COVERAGE, OPERATION_QUEUE, OPERATION_REPLY, OPERATION_STREAM};
use crate::finding::Findings;
use crate::model::{Model, OperationRef};
use crate::rules::native;
use std::collections::BTreeSet;

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        let standard = contract.operations.keys().copied();
        let profile = contract.profile.operations.keys().map(String::as_str);

        for name in standard.chain(profile).collect::<BTreeSet<_>>() {
            let at = contract.at(format_args!("/operations/{name}"));
            let Some(of) = contract.own(name) else {
                let reason = format!(
                    "`{name}` must be declared both in AsyncAPI's `operations` and in x-nats-contract."
                );
                findings.add(OPERATION_COVERAGE, at, reason);
                continue;
            };
            if of.operation.sends != of.profile.publish.is_some() {
                let reason = "A `send` operation requires `publish`, and a `receive` operation requires `subscribe`.";
                findings.add(OPERATION_COVERAGE, at, reason);
                continue;
            }

            let listed = of
                .operation
                .node
                .value
                .get("messages")
                .and_then(|some| some.as_array())
                .map(Vec::len);

            if listed.is_some_and(|listed| listed != of.operation.messages.len()) {
                let reason = "Each of the operation's messages must be a message of its channel.";
                findings.add(OPERATION_COVERAGE, at.clone(), reason);
            }
            if let Some(reason) = reply(&of) {
                findings.add(OPERATION_REPLY, at.clone(), reason);
            }

            queue(&of, findings);
            if let Some(reason) = missed(model, &of) {
                findings.add(OPERATION_STREAM, at, reason);
            }
        }
    }
}

/// Checks that `requestReply` and a reply channel without an address occur together.
fn reply(of: &OperationRef<'_, '_>) -> Option<&'static str> {
    let unknown = of.has_native_reply();
    let core = of.profile.publish.as_ref().is_some_and(|publish| publish.stream.is_none());
    match (&of.profile.request_reply, unknown) {
        (Some(_), true) if core => None,
        (Some(_), true) => Some("requestReply requires a Core NATS publish; use `api: core`."),
        (Some(_), false) => {
            Some("requestReply requires a reply whose channel has `address: null`.")
        }
        // The responder has the same reply channel, but no `requestReply`.
        (None, true) if of.operation.sends => Some(
            "The reply channel has a null address; add requestReply, or give the channel an address.",
        ),
        (None, _) => None,
    }
}

fn queue(of: &OperationRef<'_, '_>, findings: &mut Findings) {
    let Some(binding) = of.operation.nats_binding() else {
        return;
    };

    let at = of.contract.at(format_args!("/operations/{}", of.name));
    if binding.text("bindingVersion").is_some_and(|version| version != "0.1.0") {
        return findings.add(OPERATION_QUEUE, at, "bindingVersion must be 0.1.0.");
    }

    match (binding.member("queue"), &of.profile.subscribe) {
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
fn missed(model: &Model<'_>, of: &OperationRef<'_, '_>) -> Option<String> {
    let pattern = of.pattern()?;
    if let Some(stream) = native::published(model, of) {
        let subject = pattern.missed_by(&stream.subjects())?;
        let name = stream.text("name");
        return Some(format!(
            "Stream {name} does not capture {subject}; add it to the stream's subjects."
        ));
    }

    let consumer = native::consumer(model, of)?;
    let name = consumer.name();
    let filter = of.contract.filter(of.operation.channel, consumer.filter());
    match filter.map(|filter| pattern.example_outside(&filter)) {
        Ok(None) => None,
        Ok(Some(subject)) => {
            Some(format!("Consumer {name} does not receive {subject}; widen its filter_subject."))
        }
        Err(error) => Some(format!("Consumer {name} has an invalid filter_subject: {error}.")),
    }
}
