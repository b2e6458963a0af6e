//! The TOKEN and CHANNEL phases of `bundle check`. Channel addresses and token types (the values
//! that a `{parameter}` may take) must be valid. Two channels may share subjects only if they are
//! in different contracts and are linked, that is, declared to be the two ends of one exchange.
//!
//! A contract's `profile` is its `x-nats-contract` extension, and its `domains` are its parsed
//! token types. Two patterns *meet* if some subject matches both.

use crate::code::{
    CHANNEL_ADDRESS, CHANNEL_FILTER, CHANNEL_FOREIGN, CHANNEL_OVERLAP, CHANNEL_PARAMETERS,
    TOKEN_DOMAIN,
};
use crate::finding::Findings;
use crate::model::{Channel, Contract, Link, Model};
use crate::validate::{MAX_ENTRIES, too_many_entries};
use nats_core::subject::{Index, Pattern, PatternError};
use std::collections::{BTreeSet, HashMap};

pub(crate) fn tokens(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        for (name, domain) in &contract.domains {
            if let Err(error) = domain {
                let at = contract.at(format_args!("/tokenTypes/{name}"));
                findings.add(TOKEN_DOMAIN, at, format!("Invalid token type: {error}."));
            }
        }
    }
}

pub(crate) fn channels(model: &Model<'_>, findings: &mut Findings) {
    for contract in &model.contracts {
        // Each channel needs an entry in the profile, which cannot have this many.
        if contract.channels.len() > MAX_ENTRIES {
            findings.add(CHANNEL_PARAMETERS, (contract.file, "/channels"), too_many_entries());
            continue;
        }

        for (name, channel) in &contract.channels {
            check_address(contract, name, channel, findings);
            check_filters(contract, name, channel, findings);
        }
        check_overlap_within_contract(contract, findings);
    }
    check_overlap_between_contracts(model, findings);
}

fn check_address(
    contract: &Contract<'_>,
    name: &str,
    channel: &Channel<'_>,
    findings: &mut Findings,
) {
    let at = (contract.file, format!("/channels/{name}"));
    let profile = contract.profile.channels.get(name);
    let declared: BTreeSet<&str> =
        profile.iter().flat_map(|profile| profile.parameters.keys().map(String::as_str)).collect();

    let address = channel.address.unwrap_or_default();
    let placeholders: Vec<&str> =
        address.split('{').skip(1).filter_map(|rest| rest.split('}').next()).collect();
    let distinct: BTreeSet<&str> = placeholders.iter().copied().collect();
    let whole_tokens = address
        .split('.')
        .filter(|token| token.contains('{'))
        .filter(|token| token.starts_with('{') && token.ends_with('}'));

    if profile.is_none() {
        let reason = format!(
            "Channel `{name}` is missing from x-nats-contract; add it to `channels` there."
        );
        findings.add(CHANNEL_PARAMETERS, at, reason);
    } else if distinct != channel.parameters || distinct != declared {
        let reason = "The address, the channel's `parameters` and x-nats-contract must name the same parameters.";
        findings.add(CHANNEL_PARAMETERS, at, reason);
    } else if distinct.len() != placeholders.len() || whole_tokens.count() != placeholders.len() {
        let reason = "Each placeholder must be a whole token and appear only once.";
        findings.add(CHANNEL_PARAMETERS, at, reason);
    } else if let Some(Err(error)) = &channel.pattern {
        findings.add(CHANNEL_ADDRESS, at, format!("Invalid address: {error}."));
    } else if address.split('.').any(|token| matches!(token, "*" | ">")) {
        let reason = "An address cannot contain wildcards; move them to `filters`.";
        findings.add(CHANNEL_ADDRESS, at, reason);
    } else if channel.address.is_none() && !is_reply_channel(contract, name) {
        let reason =
            "The channel has no address; add one, or make it the reply channel of a requestReply.";
        findings.add(CHANNEL_ADDRESS, at, reason);
    }
}

/// Whether this is the reply channel of a request, on either the requester's or the responder's
/// side.
fn is_reply_channel(contract: &Contract<'_>, channel: &str) -> bool {
    contract.operations.iter().any(|(name, operation)| {
        let profile = contract.profile.operations.get(*name);
        let requests = profile.is_some_and(|profile| profile.request_reply.is_some());
        (requests || !operation.sends) && operation.reply_channel() == Some(channel)
    })
}

fn check_filters(
    contract: &Contract<'_>,
    name: &str,
    channel: &Channel<'_>,
    findings: &mut Findings,
) {
    let (Some(profile), Some(Ok(pattern))) =
        (contract.profile.channels.get(name), &channel.pattern)
    else {
        return;
    };

    for (filter, text) in &profile.filters {
        let at = contract.at(format_args!("/channels/{name}/filters/{filter}"));
        match contract.filter(name, text) {
            Err(error) => findings.add(CHANNEL_FILTER, at, format!("Invalid filter: {error}.")),
            Ok(filter) if !filter.meets(pattern) => {
                let reason = format!("The filter never matches {pattern}; correct or remove it.");
                findings.add(CHANNEL_FILTER, at, reason);
            }
            Ok(_) => {}
        }
    }
}

impl Contract<'_> {
    /// Parses a subscription filter, whose placeholders are the channel's parameters.
    pub(crate) fn filter(&self, channel: &str, text: &str) -> Result<Pattern, PatternError> {
        let parameters = self.profile.channels.get(channel).map(|channel| &channel.parameters);
        Pattern::parse(text, |name| {
            let kind = parameters?.get(name)?;
            self.domains.get(kind.as_str())?.clone().ok()
        })
    }
}

fn check_overlap_within_contract(contract: &Contract<'_>, findings: &mut Findings) {
    let mut index = Index::default();
    for (name, channel) in &contract.channels {
        let Some(Ok(pattern)) = &channel.pattern else {
            continue;
        };
        if let Some(other) = index.meeting(pattern).into_iter().min() {
            let reason =
                format!("The channel shares subjects with `{other}`; change one of the addresses.");
            let at = (contract.file, format!("/channels/{name}"));
            findings.add(CHANNEL_OVERLAP, at, reason);
        }
        index.insert(pattern, *name);
    }
}

/// Channels of two contracts may share subjects only if they are linked, directly or transitively.
/// The LINK phase checks that their subjects are equal.
fn check_overlap_between_contracts(model: &Model<'_>, findings: &mut Findings) {
    let mut groups = Groups::default();
    for Link { send, receive, .. } in model.links() {
        let [one, other] = [send, receive].map(|end| end.contract.file);
        groups.join((one, send.operation.channel), (other, receive.operation.channel));

        // The link also covers the channels of the two replies.
        let replies = [send, receive].map(|end| end.operation.reply_channel());
        if let [Some(expected), Some(declared)] = replies {
            groups.join((one, expected), (other, declared));
        }
    }

    // The channels seen so far in each binding, which is a NATS deployment.
    let mut bindings: HashMap<&str, Index<ChannelId<'_>>> = HashMap::new();
    for contract in &model.contracts {
        let index = bindings.entry(&contract.profile.deployment.binding).or_default();
        for (name, channel) in &contract.channels {
            let Some(Ok(pattern)) = &channel.pattern else {
                continue;
            };

            let here = (contract.file, *name);
            let group = groups.representative(here);
            let mut others =
                index.meeting(pattern).into_iter().filter(|(file, _)| *file != contract.file);
            if let Some((file, other)) = others.find(|other| groups.representative(*other) != group)
            {
                let reason = format!(
                    "The channel shares subjects with `{other}` in {file}; link their operations, or change one of \
                     the addresses."
                );
                findings.add(CHANNEL_FOREIGN, (contract.file, format!("/channels/{name}")), reason);
            }
        }

        for (name, channel) in &contract.channels {
            if let Some(Ok(pattern)) = &channel.pattern {
                index.insert(pattern, (contract.file, *name));
            }
        }
    }
}

/// A contract's file and a channel's name.
type ChannelId<'m> = (&'m str, &'m str);

/// A union-find structure of linked channels. It maps a channel to its parent.
#[derive(Default)]
struct Groups<'m>(HashMap<ChannelId<'m>, ChannelId<'m>>);

impl<'m> Groups<'m> {
    fn representative(&self, mut member: ChannelId<'m>) -> ChannelId<'m> {
        while let Some(next) = self.0.get(&member) {
            member = *next;
        }
        member
    }

    fn join(&mut self, one: ChannelId<'m>, other: ChannelId<'m>) {
        let one = self.representative(one);
        let other = self.representative(other);
        if one != other {
            // The smallest member is the representative, so the order of links does not matter.
            self.0.insert(one.max(other), one.min(other));
        }
    }
}
