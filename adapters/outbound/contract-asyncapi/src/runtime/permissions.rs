//! Finds NATS permissions that would let a user forge another peer's result, or answer a request in
//! its place. A peer is a worker whose name is a token of the subject on which it publishes
//! results.
//!
//! Invariant: a permission that cannot be shown to be harmless is reported.

use super::definitions::{domain, peer_parameter};
use crate::model::Contract;
use nats_core::subject::{Domain, Pattern};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The JetStream API calls that configure a stream or consumer.
/// They can make the server publish on any subject.
const CONFIGURING_CALLS: [&str; 5] = [
    "STREAM.CREATE.>",
    "STREAM.UPDATE.>",
    "STREAM.RESTORE.>",
    "CONSUMER.CREATE.>",
    "CONSUMER.DURABLE.CREATE.>",
];

/// Acknowledgements and flow control. They overlap with `$JS.*.API.>` without being the API of a
/// JetStream domain, so a permission for them is never reported as one for that API.
const NOT_DOMAINS: [&str; 2] = ["$JS.ACK.>", "$JS.FC.>"];

/// The subjects of one contract that only certain users may use.
#[derive(Debug)]
pub(super) struct Boundary {
    /// Channels on which a subject parameter identifies the publisher, each with that parameter.
    identities: Vec<(Address, String)>,
    /// Request/reply operations by name.
    requests: Vec<(String, Address)>,
}

/// A channel's address and its parameters' token types.
#[derive(Debug)]
struct Address {
    template: String,
    domains: BTreeMap<String, Domain>,
}

/// A user of the account.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct User {
    name: String,
    /// The peer in whose name it may publish.
    peer: Option<String>,
    /// The request/reply operations that it may answer.
    #[serde(default)]
    responds_to: Vec<String>,
    #[serde(default)]
    administrator: bool,
    publish: Permission,
    #[serde(default)]
    subscribe: Permission,
    allow_responses: bool,
}

/// As in the server's configuration, an empty `allow` list allows everything.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Permission {
    #[serde(default)]
    allow: Vec<String>,
    #[serde(default)]
    deny: Vec<String>,
}

impl Boundary {
    /// Collects the channels that have a `publisherIdentity` or carry cancellation results, and the
    /// request/reply operations.
    pub(super) fn of(contract: &Contract<'_>) -> Self {
        let profile = contract.profile;
        let channel_of = |operation: &str| Some(contract.operations.get(operation)?.channel);
        let completions = profile.interactions.values().map(|interaction| &interaction.completion);
        let cancellations: Vec<_> = completions
            .filter_map(|completion| channel_of(completion.cancel_result_operation.as_ref()?))
            .collect();
        let identities = profile.channels.iter().filter(|(name, channel)| {
            channel.publisher_identity.is_some() || cancellations.contains(&name.as_str())
        });

        let requests =
            profile.operations.iter().filter(|(_, operation)| operation.request_reply.is_some());
        Self {
            identities: identities
                .filter_map(|(name, channel)| {
                    Some((Address::of(contract, name)?, peer_parameter(channel)?.clone()))
                })
                .collect(),
            requests: requests
                .filter_map(|(name, _)| {
                    Some((name.clone(), Address::of(contract, channel_of(name)?)?))
                })
                .collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.identities.is_empty() && self.requests.is_empty()
    }

    /// Every way in which someone other than the expected peer or responder can publish. `imports`
    /// are the subjects that the account imports from other accounts, and `inbox` is the prefix of
    /// the executor's reply subjects.
    pub(super) fn violations(
        &self,
        users: &[User],
        imports: &[String],
        inbox: &str,
    ) -> Vec<String> {
        let inbox = format!("{inbox}.>");
        let mut violations = Vec::new();
        let lists = users.iter().flat_map(|user| [&user.publish, &user.subscribe]);
        let subjects = lists.flat_map(|list| list.allow.iter().chain(&list.deny)).chain(imports);
        for subject in subjects.filter(|subject| !is_plain(subject)) {
            violations.push(format!(
                "`{subject}` is not a plain subject; expand templates and omit queue names"
            ));
        }

        // The remaining checks can compare only plain subjects.
        if !violations.is_empty() {
            return violations;
        }

        for user in users {
            let reasons = self.user_violations(user, &inbox).into_iter();
            violations.extend(reasons.map(|reason| format!("user {} {reason}", user.name)));
        }

        for import in imports {
            let subject = self
                .identities
                .iter()
                .find_map(|(address, _)| address.permitted_subject(import, &[]))
                .or_else(|| intersection(import, &inbox).filter(|_| !self.requests.is_empty()));
            violations.extend(subject.map(|subject| {
                format!("import {import} lets unlisted users publish to {subject}")
            }));
        }
        violations
    }

    /// The excessive permissions of one user, each as the rest of a sentence that starts with its
    /// name. `inbox` is the filter of the reply subjects.
    fn user_violations(&self, user: &User, inbox: &str) -> Vec<String> {
        let mut violations = Vec::new();
        if user.allow_responses {
            violations.push("has allow_responses, which permits publishing to any reply subject; allow an inbox prefix instead".to_owned());
        }

        // A user may publish results only in the name of its own peer.
        for (address, parameter) in &self.identities {
            let mut exempt = user.publish.deny.clone();
            let peer = user.peer.as_deref().filter(|peer| nats_core::subject::is_token(peer));
            exempt.extend(peer.map(|peer| {
                wildcards(&address.template.replace(&format!("{{{parameter}}}"), peer))
            }));
            let subject =
                user.publish.allowed().find_map(|allow| address.permitted_subject(allow, &exempt));
            violations.extend(
                subject.map(|subject| format!("may publish to {subject} without being that peer")),
            );
        }

        // `$JS.*.API` is the API of any JetStream domain.
        let mut configuring = ["$JS.API", "$JS.*.API"]
            .into_iter()
            .flat_map(|api| CONFIGURING_CALLS.map(|call| format!("{api}.{call}")));
        if let Some(subject) = configuring.find_map(|subject| user.publish.grants(&subject))
            && (!user.administrator || user.peer.is_some())
        {
            violations.push(format!(
                "may publish to {subject}, which only an administrator that is not a peer may do"
            ));
        }

        // Only responders may receive a request, or publish to the inbox that awaits its reply.
        for (operation, address) in
            self.requests.iter().filter(|(name, _)| !user.responds_to.contains(name))
        {
            let subject = user
                .subscribe
                .allowed()
                .find_map(|allow| address.permitted_subject(allow, &user.subscribe.deny));
            violations.extend(subject.map(|subject| {
                format!("may subscribe to {subject} without being a responder of {operation}")
            }));
        }

        if !self.requests.is_empty() && user.responds_to.is_empty() {
            let subject = user.publish.grants(inbox);
            violations.extend(
                subject
                    .map(|subject| format!("may publish to {subject} without being a responder")),
            );
        }
        violations
    }
}

impl Address {
    fn of(contract: &Contract<'_>, channel: &str) -> Option<Self> {
        let parameters = contract.profile.channels.get(channel)?.parameters.iter();
        Some(Self {
            template: contract.channels.get(channel)?.address?.to_owned(),
            domains: parameters
                .filter_map(|(name, kind)| Some((name.clone(), domain(contract, kind)?)))
                .collect(),
        })
    }

    /// A subject of the channel that `allow` matches and no `exempt` subject does.
    fn permitted_subject(&self, allow: &str, exempt: &[String]) -> Option<String> {
        let common = intersection(allow, &wildcards(&self.template))?;
        // Narrows the template to `allow`: a parameter either stays a placeholder, or becomes the
        // literal that `allow` has there, provided that its token type permits that value.
        let mut tokens = Vec::new();
        for (token, original) in common.split('.').zip(self.template.split('.')) {
            let domain = self
                .domains
                .get(original.trim_matches(['{', '}']))
                .filter(|_| original.starts_with('{'));
            if token != "*" && domain.is_some_and(|domain| !domain.contains(token)) {
                return None;
            }
            tokens.push(if token == "*" { original } else { token });
        }

        match Pattern::parse(&tokens.join("."), |name| self.domains.get(name).cloned()) {
            Ok(pattern) => pattern.missed_by(exempt),
            // The permission cannot be shown to be harmless, so it is reported.
            Err(_) => Some(common),
        }
    }
}

impl Permission {
    fn allowed(&self) -> impl Iterator<Item = &str> {
        let everything = self.allow.is_empty().then_some(">");
        self.allow.iter().map(String::as_str).chain(everything)
    }

    /// The part of `subject` that is allowed, unless a single `deny` entry covers that part.
    fn grants(&self, subject: &str) -> Option<String> {
        let mut common = self.allowed().filter_map(|allow| intersection(allow, subject));
        let exempt = || self.deny.iter().map(String::as_str).chain(NOT_DOMAINS);
        common.find(|common| {
            !exempt().any(|deny| intersection(deny, common).as_ref() == Some(common))
        })
    }
}

/// Whether this is a well-formed subject or filter, without a template or a queue name.
fn is_plain(subject: &str) -> bool {
    let mut tokens = subject.strip_suffix(".>").unwrap_or(subject).split('.');
    subject == ">"
        || tokens.all(|token| !matches!(token, "" | ">") && !token.contains(['{', ' ', '\t']))
}

/// Replaces each placeholder with `*`.
fn wildcards(template: &str) -> String {
    let tokens = template.split('.').map(|token| if token.starts_with('{') { "*" } else { token });
    tokens.collect::<Vec<_>>().join(".")
}

/// The filter that matches exactly the subjects that both filters match.
fn intersection(left: &str, right: &str) -> Option<String> {
    let mut left = left.split('.');
    let mut right = right.split('.');
    let mut common = Vec::new();
    loop {
        match (left.next(), right.next()) {
            (None, None) => return Some(common.join(".")),
            (Some(">"), Some(token)) => common.extend(std::iter::once(token).chain(&mut right)),
            (Some(token), Some(">")) => common.extend(std::iter::once(token).chain(&mut left)),
            (Some("*"), Some(token)) | (Some(token), Some("*")) => common.push(token),
            (Some(token), Some(other)) if token == other => common.push(token),
            _ => return None,
        }
    }
}
