//! Reports on a bundle: compatible operations, changes between versions, and the topology.
//!
//! Invariant: a report checks only the parts that it shows, so it also works on unfinished
//! contracts.

use crate::bundle::{Bundle, Refused};
use crate::code::READ_SYNTAX;
use crate::finding::Findings;
use crate::model::{Contract, Model, OperationRef};
use crate::profile::Source;
use crate::rules::{links, native};
use domain_core::subject::Index;
use serde::Serialize;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The number of pairs can grow with the square of a bundle's size.
const MAX_PAIRS: usize = 200_000;

/// A sending and a receiving operation that share subjects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Pair {
    /// The sending operation, as its contract's id and its name.
    pub send: String,
    /// The receiving operation, in the same form.
    pub receive: String,
    /// Whether a link ties them together.
    pub linked: bool,
    /// Why they are incompatible, if they are.
    pub differs: Option<String>,
}

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let linked = if self.linked { "linked" } else { "not linked" };
        write!(f, "{} -> {}: {linked}, ", self.send, self.receive)?;
        match &self.differs {
            None => write!(f, "fits"),
            Some(reason) => write!(f, "differs: {reason}"),
        }
    }
}

/// A difference between two bundles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Change {
    /// Whether the change breaks a linked counterpart.
    pub breaks: bool,
    /// Contract, and operation if it is about one.
    pub subject: String,
    /// A description of the change.
    pub text: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let breaks = if self.breaks { "breaks: " } else { "" };
        write!(f, "{breaks}{}: {}", self.subject, self.text)
    }
}

fn title(of: &OperationRef<'_, '_>) -> String {
    format!("{} {}", of.contract.id, of.name)
}

fn operations<'m, 'a>(contract: &'m Contract<'a>) -> impl Iterator<Item = OperationRef<'m, 'a>> {
    contract.operations.keys().filter_map(|name| contract.own(name))
}

type End<'m> = (&'m str, &'m str);

/// Both ends of every link, as file and operation.
fn linked<'m>(model: &'m Model<'_>) -> BTreeSet<(End<'m>, End<'m>)> {
    let mut linked = BTreeSet::new();
    for contract in &model.contracts {
        for link in &contract.profile.links {
            let ends = [&link.send, &link.receive].map(|end| model.operation(contract, end));
            if let [Some(send), Some(receive)] = ends {
                linked.insert((
                    (send.contract.file, send.name),
                    (receive.contract.file, receive.name),
                ));
            }
        }
    }
    linked
}

impl Bundle {
    /// Lists the operations of different contracts that share subjects, and whether they are
    /// compatible.
    pub fn pairs(&self) -> Result<Vec<Pair>, Refused> {
        let model = self.draft()?;
        let mut receivers = Index::default();
        for of in model.contracts.iter().flat_map(operations) {
            if let (false, Some(pattern)) = (of.operation.sends, of.pattern()) {
                receivers.insert(pattern, of);
            }
        }

        let linked = linked(&model);
        let mut pairs = Vec::new();
        for send in model.contracts.iter().flat_map(operations) {
            let (true, Some(pattern)) = (send.operation.sends, send.pattern()) else {
                continue;
            };

            for receive in receivers.meeting(pattern) {
                if receive.contract.file == send.contract.file {
                    continue;
                }

                if pairs.len() == MAX_PAIRS {
                    let mut findings = Findings::default();
                    let reason = format!(
                        "More than {MAX_PAIRS} pairs of operations share subjects; split the bundle."
                    );
                    findings.add(READ_SYNTAX, (send.contract.file, ""), reason);
                    return Err(Refused::Findings(findings.located(|_| None)));
                }

                let ends = ((send.contract.file, send.name), (receive.contract.file, receive.name));
                let payloads = || match links::payloads(&model, &send, &receive) {
                    Ok(differs) => differs,
                    Err(crate::schema::Recursive) => {
                        Some("recursive schemas cannot be compared.".to_owned())
                    }
                };

                pairs.push(Pair {
                    send: title(&send),
                    receive: title(&receive),
                    linked: linked.contains(&ends),
                    differs: links::subjects(&send, &receive).or_else(payloads),
                });
            }
        }

        pairs.sort();
        Ok(pairs)
    }

    /// Lists the changes in a newer bundle.
    pub fn changes(&self, newer: &Self) -> Result<Vec<Change>, Refused> {
        let old = self.draft()?;
        let new = newer.draft()?;
        // A bundle may hold several versions of a contract. Those are matched by version too.
        let mut several = BTreeSet::new();
        for model in [&old, &new] {
            let mut seen = BTreeSet::new();
            let ids = model.contracts.iter().map(|contract| contract.id);
            several.extend(ids.filter(|id| !seen.insert(*id)));
        }

        let named = |contract: &Contract<'_>| {
            if several.contains(contract.id) {
                format!("{} {}", contract.id, contract.version)
            } else {
                contract.id.to_owned()
            }
        };

        let [before, after] = [&old, &new].map(|model| {
            model
                .contracts
                .iter()
                .map(|contract| (named(contract), contract))
                .collect::<BTreeMap<_, _>>()
        });

        let mut changes = Vec::new();
        let mut add = |breaks, subject: &str, text: String| {
            changes.push(Change { breaks, subject: subject.to_owned(), text });
        };

        for id in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            let (Some(one), Some(other)) = (before.get(id), after.get(id)) else {
                let gone = before.contains_key(id);
                add(gone, id, if gone { "removed" } else { "added" }.to_owned());
                continue;
            };

            if one.version != other.version {
                add(
                    false,
                    id,
                    format!("version changed from {} to {}", one.version, other.version),
                );
            } else if one.sha256 != other.sha256 {
                add(true, id, format!("content changed, but the version is still {}", one.version));
            }

            for name in
                one.operations.keys().chain(other.operations.keys()).collect::<BTreeSet<_>>()
            {
                let subject = format!("{id} {name}");
                match (one.own(name), other.own(name)) {
                    (Some(one), Some(other)) => {
                        for text in differences((&old, &one), (&new, &other)) {
                            add(true, &subject, text);
                        }
                    }
                    (Some(_), None) => add(true, &subject, "removed".to_owned()),
                    _ => add(false, &subject, "added".to_owned()),
                }
            }

            let one = settings(&old, one);
            let other = settings(&new, other);
            for resource in one.keys().chain(other.keys()).collect::<BTreeSet<_>>() {
                let texts = match (one.get(resource), other.get(resource)) {
                    (Some(one), Some(other)) => changed_fields(one, other),
                    (Some(_), None) => vec!["removed".to_owned()],
                    _ => vec!["added".to_owned()],
                };
                for text in texts {
                    add(false, &format!("{id} {resource}"), text);
                }
            }
        }
        Ok(changes)
    }

    /// A Mermaid flowchart of the applications and the subjects between them.
    pub fn topology(&self) -> Result<String, Refused> {
        let model = self.draft()?;
        let mut lines = vec!["flowchart LR".to_owned()];
        let names: BTreeMap<&str, String> = model
            .contracts
            .iter()
            .enumerate()
            .map(|(position, contract)| (contract.file, format!("app{position}")))
            .collect();

        for contract in &model.contracts {
            let name = &names[contract.file];
            let id = contract.id;
            let version = contract.version;
            lines.push(format!("  {name}[\"{} {version}\"]", quoted(id)));
        }

        let linked = linked(&model);
        for send in model.contracts.iter().flat_map(operations).filter(|of| of.operation.sends) {
            let from = &names[send.contract.file];
            let address = send.channel.address.unwrap_or("an inbox");
            let stream = native::published(&model, &send);
            let via = stream.map(|stream| format!(" by {}", stream.text("name")));
            let text = quoted(&format!("{address}{}", via.unwrap_or_default()));
            let end = (send.contract.file, send.name);
            let receivers: Vec<_> = linked
                .iter()
                .filter(|(sends, _)| *sends == end)
                .map(|(_, (file, _))| file)
                .collect();

            for file in &receivers {
                lines.push(format!("  {from} -- \"{text}\" --> {}", names[*file]));
            }

            if receivers.is_empty() {
                lines.push(format!("  {from} -- \"{text}\" --> anyone((anyone))"));
            }
        }
        Ok(lines.join("\n"))
    }
}

fn differences(
    old: (&Model<'_>, &OperationRef<'_, '_>),
    new: (&Model<'_>, &OperationRef<'_, '_>),
) -> Vec<String> {
    let (before, one) = old;
    let (after, other) = new;
    let mut texts = Vec::new();
    if one.operation.sends != other.operation.sends {
        texts.push("direction changed".to_owned());
    }

    match (one.pattern(), other.pattern()) {
        (Some(one), Some(other)) => {
            let lost =
                one.example_outside(other).map(|subject| format!("no longer matches {subject}"));
            let won =
                other.example_outside(one).map(|subject| format!("now also matches {subject}"));
            texts.extend(lost.into_iter().chain(won));
        }
        (None, None) => {}
        _ => texts.push("address changed between null and a subject".to_owned()),
    }

    let messages = |model: &Model<'_>, of: &OperationRef<'_, '_>| -> BTreeSet<_> {
        of.operation.messages.iter().map(|message| model.message(message).ok()).collect()
    };
    if messages(before, one) != messages(after, other) {
        texts.push("messages changed".to_owned());
    }
    texts
}

/// The settings of each stream and consumer of a contract, by kind and name.
fn settings<'a>(
    model: &Model<'a>,
    contract: &Contract<'a>,
) -> BTreeMap<String, Map<String, Value>> {
    let profile = contract.profile;
    let mut all = BTreeMap::new();
    for (kind, resources) in [("stream", &profile.streams), ("consumer", &profile.consumers)] {
        for (name, resource) in resources {
            let config = native::config(model, resource).and_then(Value::as_object);
            let mut fields = config.cloned().unwrap_or_default();
            let authority = match resource.source {
                Source::Contract { .. } => "contract",
                Source::External { .. } => "external",
            };
            fields.insert("authority".to_owned(), authority.into());
            if let Some(stream) = &resource.stream {
                fields.insert("stream".to_owned(), stream.as_str().into());
            }
            all.insert(format!("{kind} {name}"), fields);
        }
    }
    all
}

fn changed_fields(old: &Map<String, Value>, new: &Map<String, Value>) -> Vec<String> {
    let fields: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let changed = fields.into_iter().filter(|field| old.get(*field) != new.get(*field));
    let describe = |field: &String| {
        let [from, to] =
            [old, new].map(|it| it.get(field).map_or("unset".to_owned(), Value::to_string));
        format!("{} changed from {from} to {to}", field.escape_debug())
    };
    changed.map(describe).collect()
}

/// Mermaid's own escape.
fn quoted(text: &str) -> String {
    text.replace('"', "#quot;")
}
