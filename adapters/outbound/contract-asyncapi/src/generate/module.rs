//! Collects one contract's token types, subjects, filters and interactions for the Rust and
//! TypeScript generators.
//!
//! A *token type* restricts the values of a parameter in a NATS subject, such as `peer` in
//! `crew.{peer}.ask`. Its *domain* is the set of those values.

use super::names::{module, type_name};
use crate::model::Contract;
use crate::profile::{Interaction, TokenType};
use nats_core::subject::Domain;

/// The input of both languages' generators for one contract.
pub(super) struct Module<'m> {
    pub(super) name: String,
    /// The source contract's id, version and digest.
    pub(super) source: String,
    pub(super) file: &'m str,
    pub(super) tokens: Vec<Token<'m>>,
    pub(super) templates: Vec<Template<'m>>,
    pub(super) interactions: Vec<(&'m str, &'m Interaction)>,
}

/// A token type.
pub(super) struct Token<'m> {
    pub(super) type_name: String,
    /// The JSON pointer of its declaration, for the generated documentation.
    pub(super) pointer: String,
    pub(super) kind: &'m TokenType,
    pub(super) domain: &'m Domain,
}

/// A subject or a filter.
pub(super) struct Template<'m> {
    pub(super) type_name: String,
    /// The JSON pointer of its declaration, for the generated documentation.
    pub(super) pointer: String,
    pub(super) text: &'m str,
    pub(super) parts: Vec<Part<'m>>,
}

/// One dot-separated token of a template.
pub(super) enum Part<'m> {
    /// A literal token, or a filter's wildcard.
    Literal(&'m str),
    Parameter {
        name: &'m str,
        type_name: String,
        domain: &'m Domain,
    },
}

impl<'m> Module<'m> {
    pub(super) fn of(contract: &'m Contract<'_>) -> Self {
        let profile = contract.profile;
        let tokens = profile.token_types.iter().filter_map(|(name, kind)| {
            Some(Token {
                type_name: type_name(&[name]),
                pointer: format!("/x-nats-contract/tokenTypes/{name}"),
                kind,
                domain: contract.domains.get(name.as_str())?.as_ref().ok()?,
            })
        });

        let mut templates = Vec::new();
        for (name, channel) in &contract.channels {
            let Some(address) = channel.address else {
                continue;
            };

            templates.push(Template {
                type_name: type_name(&[name, "subject"]),
                pointer: format!("/channels/{name}"),
                text: address,
                parts: parts(contract, name, address),
            });

            let filters = profile.channels.get(*name).map(|channel| &channel.filters);
            for (filter, text) in filters.into_iter().flatten() {
                templates.push(Template {
                    type_name: type_name(&[name, filter, "filter"]),
                    pointer: format!("/x-nats-contract/channels/{name}/filters/{filter}"),
                    text,
                    parts: parts(contract, name, text),
                });
            }
        }

        Self {
            name: module(contract),
            source: format!("{} {}, sha256 {}", contract.id, contract.version, contract.sha256),
            file: contract.file,
            tokens: tokens.collect(),
            templates,
            interactions: profile
                .interactions
                .iter()
                .map(|(name, it)| (name.as_str(), it))
                .collect(),
        }
    }
}

/// Splits a channel's address or filter into literals and the channel's parameters.
fn parts<'m>(contract: &'m Contract<'_>, channel: &str, text: &'m str) -> Vec<Part<'m>> {
    let parameters = contract.profile.channels.get(channel).map(|channel| &channel.parameters);
    let parameter = |token: &'m str| {
        let name = token.strip_prefix('{')?.strip_suffix('}')?;
        let kind = parameters?.get(name)?;
        let domain = contract.domains.get(kind.as_str())?.as_ref().ok()?;
        Some(Part::Parameter { name, type_name: type_name(&[kind]), domain })
    };
    text.split('.').map(|token| parameter(token).unwrap_or(Part::Literal(token))).collect()
}
