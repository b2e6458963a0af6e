//! Converts a contract's names to Rust and TypeScript identifiers.
//! A contract is an AsyncAPI document. [`check`] reports the names whose identifiers collide.

use crate::code::GENERATE_NAME;
use crate::finding::Findings;
use crate::model::{Contract, Model};
use std::collections::BTreeMap;

/// The type names that generated code already uses or defines.
const TAKEN: &str = "\
    Err FromStr Interaction Mismatch None Ok Option Result Self Some String Vec Array Object";

/// The reserved words of either language. The last line has names that the generated code uses
/// itself, for a module, a variable or a member, and that every JavaScript object has.
const RESERVED: &str = "\
    abstract arguments as async await become box break case catch class const continue crate debugger \
    default delete do dyn else enum eval export extends extern false final finally fn for function gen \
    if impl implements import in instanceof interface let loop macro match mod move mut new null \
    override package priv private protected pub public ref return self static struct super switch this \
    throw trait true try type typeof union unsafe unsized use var virtual void where while with yield \
    cases address text tokens constructor toString undefined";

/// `peerId`, `peer-id` and `peer_id` are the same words.
fn words(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut before = ' ';
    for next in name.chars() {
        let starts = before.is_ascii_lowercase() && next.is_ascii_uppercase();
        if starts || !next.is_ascii_alphanumeric() {
            words.push(String::new());
        }
        if next.is_ascii_alphanumeric()
            && let Some(word) = words.last_mut()
        {
            word.push(next.to_ascii_lowercase());
        }
        before = next;
    }

    words.retain(|word| !word.is_empty());
    words
}

fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at(word.len().min(1));
    first.to_ascii_uppercase() + rest
}

/// Joins `ask` and `subject` to `AskSubject`.
pub(super) fn type_name(parts: &[&str]) -> String {
    let words = parts.iter().flat_map(|part| words(part));
    capitalized(&starting_with_a_letter(words.map(|word| capitalized(&word)).collect()))
}

/// `peer_id`
pub(super) fn snake(name: &str) -> String {
    escaped(words(name).join("_"))
}

/// `peerId`
pub(super) fn camel(name: &str) -> String {
    let mut words = words(name).into_iter();
    let first = words.next().unwrap_or_default();
    escaped(first + &words.map(|word| capitalized(&word)).collect::<String>())
}

/// Makes a valid identifier of a name. A reserved word gets a trailing underscore.
fn escaped(name: String) -> String {
    let is_reserved = RESERVED.split(' ').any(|word| word == name);
    if is_reserved { name + "_" } else { starting_with_a_letter(name) }
}

fn starting_with_a_letter(name: String) -> String {
    if name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        name
    } else {
        format!("c{name}")
    }
}

/// A module is named after its contract's directory or, at the root, after the last part of its id.
pub(super) fn module(contract: &Contract<'_>) -> String {
    // In `planner/asyncapi/asyncapi.yaml`, only `planner` tells one contract from another.
    let folders = contract.file.split('/').filter(|part| !part.starts_with("asyncapi"));
    let name = folders.collect::<Vec<_>>().join("_");
    snake(match name.as_str() {
        "" => contract.id.rsplit([':', '/']).next().unwrap_or_default(),
        name => name,
    })
}

/// Reports two modules, types or fields that would get the same identifier. It must name the types
/// as the generators do, with the suffixes `subject`, `filter` and `interaction`.
pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    let mut modules = BTreeMap::new();
    for contract in &model.contracts {
        if let Some(other) = modules.insert(module(contract), contract.file) {
            let reason =
                format!("{other} generates the same module name; rename one of the directories.");
            findings.add(GENERATE_NAME, (contract.file, ""), reason);
        }

        let mut types: BTreeMap<String, String> =
            TAKEN.split(' ').map(|name| (name.to_owned(), "a built-in type".to_owned())).collect();
        let mut claim = |identifier: String, pointer: String| {
            let other = types.insert(identifier.clone(), pointer.clone());
            if let Some(other) = other {
                let reason = format!(
                    "The generated identifier `{identifier}` collides with {other}; choose another name."
                );
                findings.add(GENERATE_NAME, (contract.file, pointer), reason);
            }
        };

        let profile = contract.profile;
        for name in profile.token_types.keys() {
            claim(type_name(&[name]), format!("/x-nats-contract/tokenTypes/{name}"));
        }

        for (name, channel) in &profile.channels {
            claim(type_name(&[name, "subject"]), format!("/channels/{name}"));
            for filter in channel.filters.keys() {
                let at = format!("/x-nats-contract/channels/{name}/filters/{filter}");
                claim(type_name(&[name, filter, "filter"]), at);
            }
            for parameter in channel.parameters.keys() {
                // Each type has its own namespace for fields. Names that are equal in snake case are
                // also equal in camel case, but not the reverse: `line_1` and `line1`.
                let at = format!("/channels/{name}/parameters/{parameter}");
                claim(format!("{name}.{}", camel(parameter)), at);
            }
        }

        for name in profile.interactions.keys() {
            let at = format!("/x-nats-contract/interactions/{name}");
            claim(type_name(&[name, "interaction"]), at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_starts_with_a_digit_becomes_an_identifier() {
        assert_eq!(type_name(&["2fa", "subject"]), "C2faSubject");
        assert_eq!(snake("2fa-code"), "c2fa_code");
        assert_eq!(camel("2fa-code"), "c2faCode");
    }
}
