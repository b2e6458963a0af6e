//! Compares the reply that a NATS requester expects with the one that its responder declares, for
//! each pair of operations that a contract links. A *finding* is a reported violation.
//!
//! Invariant: only `bundle check` and `bundle init` fail on these findings. Bundles were locked and
//! deployed without this rule, and they must still be provisioned and run.

use super::links;
use crate::code::{Code, LINK_REPLY, LINK_UNPROVED};
use crate::documents::Node;
use crate::finding::Findings;
use crate::model::{Model, OperationRef, Reply};
use crate::schema::{self, ANNOTATIONS, Identity};
use std::collections::{BTreeMap, BTreeSet};

/// Why a requester may not get a reply that it accepts.
#[derive(Debug)]
pub(crate) struct Mismatch {
    code: Code,
    pub(crate) reason: String,
}

/// Compares the replies of one bundle.
pub(crate) struct Replies<'m, 'a> {
    model: &'m Model<'a>,
    /// The file and name of each operation that is linked to a receiver with a reply.
    answered: BTreeSet<(&'m str, &'m str)>,
}

/// What a message requires of a value. A schema that allows everything requires nothing.
#[derive(Default)]
struct Shape {
    payload: Option<Schema>,
    headers: BTreeSet<Schema>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Schema {
    Finite(Identity),
    /// A recursive schema is known to equal only itself, so its file and pointer identify it.
    Recursive(String, String),
}

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    let replies = Replies::of(model);
    for link in model.links() {
        if let Err(Mismatch { code, reason }) = replies.compare(&link.send, &link.receive) {
            findings.add(code, link.place(), reason);
        }
    }
}

impl<'m, 'a> Replies<'m, 'a> {
    pub(crate) fn of(model: &'m Model<'a>) -> Self {
        let links = model.links().filter(|link| link.receive.operation.node.get("reply").is_some());
        let answered = links.map(|link| (link.send.contract.file, link.send.name)).collect();
        Self { model, answered }
    }

    pub(crate) fn compare(
        &self,
        requester: &OperationRef<'_, 'a>,
        responder: &OperationRef<'_, 'a>,
    ) -> Result<(), Mismatch> {
        check_correlation_ids(
            (requester.name, &requester.operation.messages),
            (responder.name, &responder.operation.messages),
        )?;
        let Some(expected) = requester.reply() else {
            return Ok(());
        };

        let Some(declared) = responder.reply() else {
            // A receiver may only watch the requests that another one answers.
            if self.answered.contains(&(requester.contract.file, requester.name)) {
                return Ok(());
            }
            return Err(Mismatch::new(format!(
                "{} expects a reply, but {} declares none; give both operations the same `reply`.",
                requester.name, responder.name
            )));
        };

        check_subjects(&expected, &declared)?;
        check_address_locations(&expected, &declared)?;
        check_correlation_ids(
            (declared.operation, &declared.messages),
            (expected.operation, &expected.messages),
        )?;
        self.check_messages(&expected, &declared)
    }

    /// Checks that the requester accepts every message that the responder may reply with.
    fn check_messages(
        &self,
        expected: &Reply<'_, 'a>,
        declared: &Reply<'_, 'a>,
    ) -> Result<(), Mismatch> {
        if expected.messages.is_empty() {
            return Ok(());
        }

        // By payload schema, the sets of header schemas that the requester accepts with it. The key
        // `None` stands for any payload. A reply may have more header schemas than are required.
        let mut accepted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for Shape { payload, headers } in
            expected.messages.iter().map(|message| self.shape(message))
        {
            accepted.entry(payload).or_default().push(headers);
        }
        let accepts = |shape: &Shape| {
            let candidates = [&None, &shape.payload].map(|payload| accepted.get(payload));
            candidates
                .into_iter()
                .flatten()
                .flatten()
                .any(|required| required.is_subset(&shape.headers))
        };

        let responder = declared.operation;
        let requester = expected.operation;
        if declared.messages.is_empty() && !accepts(&Shape::default()) {
            return Err(Mismatch::new(format!(
                "The reply of {responder} has no messages and so allows any payload, but {requester} accepts only \
                 its own; declare the same messages on both sides."
            )));
        }

        let Some(rejected) =
            declared.messages.iter().find(|message| !accepts(&self.shape(message)))
        else {
            return Ok(());
        };
        if self.model.message(rejected).is_err() {
            let reason = "A schema of the reply is recursive and cannot be compared; let both sides refer to one \
                shared schema, or remove the recursion.";
            return Err(Mismatch { code: LINK_UNPROVED, reason: reason.to_owned() });
        }

        Err(Mismatch::new(format!(
            "{responder} can reply with `{}`, which matches no reply message of {requester}; declare the same \
             message on both sides.{}",
            links::name(rejected),
            links::difference(self.model, rejected, &expected.messages).unwrap_or_default()
        )))
    }

    fn shape(&self, message: &Node<'a>) -> Shape {
        Shape {
            payload: schema::payload(message).and_then(|payload| self.schema(&payload)),
            headers: schema::headers(message)
                .iter()
                .filter_map(|header| self.schema(header))
                .collect(),
        }
    }

    /// `None` if the schema allows every value.
    fn schema(&self, node: &Node<'a>) -> Option<Schema> {
        // The schema `false` has no keywords either, but allows nothing.
        let has_keywords = node.members().any(|(key, _)| !ANNOTATIONS.contains(&key));
        if !has_keywords && *node.value != false {
            return None;
        }

        Some(match self.model.schemas.identity(node) {
            Ok(identity) => Schema::Finite(identity),
            Err(schema::Recursive) => Schema::Recursive(node.file.to_owned(), node.pointer.clone()),
        })
    }
}

impl Mismatch {
    fn new(reason: String) -> Self {
        Self { code: LINK_REPLY, reason }
    }
}

fn check_subjects(expected: &Reply<'_, '_>, declared: &Reply<'_, '_>) -> Result<(), Mismatch> {
    let difference = match (expected.pattern, declared.pattern) {
        (Some(ours), Some(theirs)) => {
            let subject = theirs.example_outside(ours).or_else(|| ours.example_outside(theirs));
            subject.map(|subject| format!(" Only one of them matches {subject}."))
        }
        _ => (expected.address != declared.address).then(String::new),
    };
    let Some(difference) = difference else {
        return Ok(());
    };

    let [ours, theirs] =
        [expected, declared].map(|reply| reply.address.unwrap_or("the request's inbox"));
    Err(Mismatch::new(format!(
        "{} expects its reply on {ours}, but {} replies on {theirs}.{difference} Give both reply channels the same \
         address and token types.",
        expected.operation, declared.operation
    )))
}

fn check_address_locations(
    expected: &Reply<'_, '_>,
    declared: &Reply<'_, '_>,
) -> Result<(), Mismatch> {
    match (expected.location, declared.location) {
        (Some(ours), Some(theirs)) if ours != theirs => Err(Mismatch::new(format!(
            "{} puts its reply subject in {ours}, but {} reads it from {theirs}; give both replies the same \
             `address.location`.",
            expected.operation, declared.operation
        ))),
        (None, Some(theirs)) => Err(Mismatch::new(format!(
            "{} reads the reply subject from {theirs}, but {} does not send one there; give both \
             replies the same `address.location`, or neither.",
            declared.operation, expected.operation
        ))),
        _ => Ok(()),
    }
}

/// Compares where two operations, each with its messages, have their correlation ids. One that does
/// not say so fits any other.
fn check_correlation_ids(
    (sender, sent): (&str, &[Node<'_>]),
    (receiver, received): (&str, &[Node<'_>]),
) -> Result<(), Mismatch> {
    let expected: Vec<_> = received.iter().filter_map(correlation_location).collect();
    let unexpected =
        sent.iter().filter_map(correlation_location).find(|location| !expected.contains(location));

    match (unexpected, expected.first()) {
        (Some(written), Some(read)) => Err(Mismatch::new(format!(
            "{sender} puts its correlation id in {written}, but {receiver} reads it from {read}; \
             give both messages the same `correlationId.location`."
        ))),
        _ => Ok(()),
    }
}

/// A message's own setting overrides those of its traits, and a later trait an earlier one.
fn correlation_location<'a>(message: &Node<'a>) -> Option<&'a str> {
    let message = message.resolved().ok()?;
    let traits = Vec::from_iter(message.get("traits").iter().flat_map(Node::items));
    let mut holders = std::iter::once(message).chain(traits.into_iter().rev());
    holders.find_map(|holder| holder.resolved().ok()?.get("correlationId")?.text("location"))
}
