//! Reports on a bundle of AsyncAPI contracts for NATS: its compatible operations and its topology.
//! A *link* declares that one contract's operation sends to another's.
//!
//! Invariant: a report checks only the parts that it shows, so it also works on unfinished
//! contracts. For that it uses the `draft` model, which has passed only the checks of names,
//! references and token types.

use crate::bundle::{Bundle, Refused};
use crate::code::READ_SYNTAX;
use crate::finding::Findings;
use crate::model::{Contract, Model, OperationRef};
use crate::rules::replies::Replies;
use crate::rules::{links, native};
use nats_core::subject::Index;
use serde::Serialize;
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

fn title(endpoint: &OperationRef<'_, '_>) -> String {
    format!("{} {}", endpoint.contract.id, endpoint.name)
}

fn operations<'m, 'a>(contract: &'m Contract<'a>) -> impl Iterator<Item = OperationRef<'m, 'a>> {
    contract.operations.keys().filter_map(|name| contract.own(name))
}

/// One end of a link: a contract's file and an operation's name.
type End<'m> = (&'m str, &'m str);

/// Both ends of every link, as file and operation.
fn linked<'m>(model: &'m Model<'_>) -> BTreeSet<(End<'m>, End<'m>)> {
    let end = |endpoint: OperationRef<'m, '_>| (endpoint.contract.file, endpoint.name);
    model.links().map(|link| (end(link.send), end(link.receive))).collect()
}

impl Bundle {
    /// Lists the operations of different contracts that share subjects, and whether they are
    /// compatible.
    pub fn pairs(&self) -> Result<Vec<Pair>, Refused> {
        let model = self.draft()?;
        // `meeting` returns the receivers that share a subject with a pattern.
        let mut receivers = Index::default();
        for endpoint in model.contracts.iter().flat_map(operations) {
            if let (false, Some(pattern)) = (endpoint.operation.sends, endpoint.pattern()) {
                receivers.insert(pattern, endpoint);
            }
        }

        let linked = linked(&model);
        let replies = Replies::of(&model);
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
                let reply = || replies.compare(&send, &receive).err().map(|it| it.reason);

                pairs.push(Pair {
                    send: title(&send),
                    receive: title(&receive),
                    linked: linked.contains(&ends),
                    differs: links::subjects(&send, &receive).or_else(payloads).or_else(reply),
                });
            }
        }

        pairs.sort();
        Ok(pairs)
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
        for send in
            model.contracts.iter().flat_map(operations).filter(|endpoint| endpoint.operation.sends)
        {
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

/// Escapes the double quotes in a Mermaid label.
fn quoted(text: &str) -> String {
    text.replace('"', "#quot;")
}
