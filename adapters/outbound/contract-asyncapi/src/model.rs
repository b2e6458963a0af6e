//! Joins each AsyncAPI document with its profile into the model that the rules check.
//!
//! Invariant: building the model never fails. A missing or invalid part is omitted or stored as an
//! error, for the relevant rule to report.

use crate::documents::{Documents, Node, is_application};
use crate::files::Files;
use crate::profile::{self, Profile, Reference};
use crate::protocols::Ignored;
use crate::schema::{self, Identity, Recursive, Schemas};
use nats_core::subject::{Alphabet, Domain, DomainError, First, Pattern, PatternError, Shape};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Model<'a> {
    pub(crate) documents: &'a Documents,
    pub(crate) contracts: Vec<Contract<'a>>,
    pub(crate) schemas: Schemas,
    /// Whether sources that cannot be proved compatible are checked at run time instead.
    pub(crate) runtime_schema_check: bool,
    files: &'a Files,
    positions: BTreeMap<&'a str, usize>,
}

pub(crate) struct Contract<'a> {
    pub(crate) file: &'a str,
    pub(crate) sha256: String,
    pub(crate) id: &'a str,
    pub(crate) version: &'a str,
    pub(crate) root: Node<'a>,
    pub(crate) profile: &'a Profile,
    /// The values that each of the profile's token types allows in a subject parameter.
    pub(crate) domains: BTreeMap<&'a str, Result<Domain, DomainError>>,
    pub(crate) channels: BTreeMap<&'a str, Channel<'a>>,
    pub(crate) operations: BTreeMap<&'a str, Operation<'a>>,
    /// The parts that belong to other protocols. `channels` and `operations` leave them out.
    pub(crate) ignored: Ignored<'a>,
}

pub(crate) struct Channel<'a> {
    /// `None` for a reply channel, whose address comes with the request.
    pub(crate) address: Option<&'a str>,
    /// The parameters that the AsyncAPI document declares.
    pub(crate) parameters: BTreeSet<&'a str>,
    pub(crate) pattern: Option<Result<Pattern, PatternError>>,
    pub(crate) messages: BTreeMap<&'a str, Node<'a>>,
}

pub(crate) struct Operation<'a> {
    pub(crate) sends: bool,
    pub(crate) channel: &'a str,
    pub(crate) messages: Vec<Node<'a>>,
    pub(crate) node: Node<'a>,
}

/// The reply that a sending operation expects, or that a receiving one sends.
pub(crate) struct Reply<'m, 'a> {
    /// The name of that operation.
    pub(crate) operation: &'m str,
    /// `None` if the address comes with the request.
    pub(crate) address: Option<&'a str>,
    pub(crate) pattern: Option<&'m Pattern>,
    /// Where the request carries that address, such as `$message.header#/replyTo`.
    pub(crate) location: Option<&'a str>,
    /// Without any, every payload is allowed.
    pub(crate) messages: Vec<Node<'a>>,
}

/// A link whose two operations exist.
pub(crate) struct Link<'m, 'a> {
    pub(crate) send: OperationRef<'m, 'a>,
    pub(crate) receive: OperationRef<'m, 'a>,
    declared_by: &'m Contract<'a>,
    position: usize,
}

impl<'a> Model<'a> {
    pub(crate) fn new(
        files: &'a Files,
        documents: &'a Documents,
        profiles: &'a BTreeMap<String, Profile>,
        runtime_schema_check: bool,
    ) -> Self {
        let applications = documents.0.keys().filter(|path| is_application(path));
        let contracts: Vec<_> = applications
            .filter_map(|path| {
                let sha256 = files.sha256(path)?;
                Contract::new(documents.node(path, "")?, sha256, profiles.get(path)?)
            })
            .collect();

        let positions = contracts.iter().enumerate();
        Self {
            documents,
            files,
            runtime_schema_check,
            positions: positions.map(|(position, contract)| (contract.file, position)).collect(),
            contracts,
            schemas: Schemas::default(),
        }
    }

    /// The contract that a file describes.
    pub(crate) fn contract(&self, file: &str) -> Option<&Contract<'a>> {
        self.contracts.get(*self.positions.get(file)?)
    }

    /// Hex SHA-256 of any file of the bundle.
    pub(crate) fn sha256(&self, file: &str) -> Option<String> {
        self.files.sha256(file)
    }

    /// Resolves a reference to a local or imported operation.
    pub(crate) fn operation<'m>(
        &'m self,
        contract: &'m Contract<'a>,
        reference: &'m Reference,
    ) -> Option<OperationRef<'m, 'a>> {
        let (contract, name) = match reference {
            Reference::Local(name) => (contract, name),
            Reference::Imported { contract: alias, operation } => {
                let path = &contract.profile.imports.get(alias)?.path;
                (self.contract(path)?, operation)
            }
        };
        contract.own(name)
    }

    /// The links of all contracts. The OPERATION phase reports operations that a profile lacks.
    pub(crate) fn links<'m>(&'m self) -> impl Iterator<Item = Link<'m, 'a>> {
        self.contracts.iter().flat_map(move |contract| {
            contract.profile.links.iter().enumerate().filter_map(move |(position, link)| {
                Some(Link {
                    send: self.operation(contract, &link.send)?,
                    receive: self.operation(contract, &link.receive)?,
                    declared_by: contract,
                    position,
                })
            })
        })
    }

    /// A message's identity. Messages with equal identities are interchangeable for a receiver.
    pub(crate) fn message(&self, message: &Node<'a>) -> Result<Vec<Identity>, Recursive> {
        schema::parts(message).iter().map(|part| self.schemas.identity(part)).collect()
    }
}

impl<'a> Link<'_, 'a> {
    /// The file and JSON pointer of the link's declaration.
    pub(crate) fn place(&self) -> (&'a str, String) {
        self.declared_by.at(format_args!("/links/{}", self.position))
    }
}

/// An operation with its name, channel and contract.
#[derive(Clone, Copy)]
pub(crate) struct OperationRef<'m, 'a> {
    pub(crate) contract: &'m Contract<'a>,
    pub(crate) name: &'m str,
    pub(crate) operation: &'m Operation<'a>,
    pub(crate) channel: &'m Channel<'a>,
    pub(crate) profile: &'a profile::Operation,
}

impl<'m, 'a> OperationRef<'m, 'a> {
    pub(crate) fn pattern(&self) -> Option<&'m Pattern> {
        self.channel.pattern.as_ref()?.as_ref().ok()
    }

    pub(crate) fn reply(&self) -> Option<Reply<'m, 'a>> {
        let reply = self.operation.node.get("reply")?;
        let channel = reply.get("channel");
        let known = self.operation.reply_channel().and_then(|it| self.contract.channels.get(it));

        let mut messages: Vec<_> = reply.get("messages").iter().flat_map(Node::items).collect();
        if messages.is_empty() {
            let all = channel.as_ref().and_then(|channel| channel.get("messages"));
            messages.extend(all.iter().flat_map(Node::members).map(|(_, message)| message));
        }

        Some(Reply {
            operation: self.name,
            address: channel.and_then(|channel| channel.text("address")),
            pattern: known.and_then(|channel| channel.pattern.as_ref()?.as_ref().ok()),
            location: reply.get("address").and_then(|address| address.text("location")),
            messages: messages.iter().filter_map(|message| message.resolved().ok()).collect(),
        })
    }

    /// Whether the reply goes to an address that comes with the request.
    pub(crate) fn has_native_reply(&self) -> bool {
        let channel =
            self.operation.reply_channel().and_then(|name| self.contract.channels.get(name));
        channel.is_some_and(|channel| channel.address.is_none())
    }
}

impl<'a> Contract<'a> {
    fn new(root: Node<'a>, sha256: String, profile: &'a Profile) -> Option<Self> {
        let domains: BTreeMap<_, _> =
            profile.token_types.iter().map(|(name, kind)| (name.as_str(), domain(kind))).collect();
        let ignored = Ignored::of(&root);
        let of = |key| ignored.other_members(&root, key).into_iter();
        let channels: BTreeMap<_, _> = of("channels")
            .filter_map(|(name, channel)| {
                let known = profile.channels.get(name);
                Some((name, Channel::new(&channel.resolved().ok()?, known, &domains)))
            })
            .collect();

        let operations = of("operations")
            .filter_map(|(name, operation)| {
                Some((name, Operation::new(operation.resolved().ok()?, &channels)?))
            })
            .collect();

        Some(Self {
            file: root.file,
            sha256,
            id: root.text("id")?,
            version: root.value.pointer("/info/version")?.as_str()?,
            root,
            profile,
            domains,
            channels,
            operations,
            ignored,
        })
    }

    /// The file and JSON pointer of a location in the profile.
    pub(crate) fn at(&self, pointer: impl std::fmt::Display) -> (&'a str, String) {
        (self.file, format!("/x-nats-contract{pointer}"))
    }

    /// A member of one of the profile's maps, as it is written.
    pub(crate) fn setting(&self, section: &str, name: &str) -> Option<&'a Value> {
        self.root.value["x-nats-contract"][section].get(name)
    }

    /// An operation of this contract, if the profile also declares it.
    pub(crate) fn own<'m>(&'m self, name: &str) -> Option<OperationRef<'m, 'a>> {
        let (name, operation) = self.operations.get_key_value(name)?;
        Some(OperationRef {
            contract: self,
            name,
            operation,
            channel: self.channels.get(operation.channel)?,
            profile: self.profile.operations.get(*name)?,
        })
    }

    /// A schema that the profile points to, such as `#/components/schemas/Ask`.
    pub(crate) fn schema(&self, pointer: &str) -> Option<Node<'a>> {
        self.root.target(pointer).ok()?.resolved().ok()
    }
}

impl<'a> Channel<'a> {
    fn new(
        node: &Node<'a>,
        profile: Option<&profile::Channel>,
        domains: &BTreeMap<&str, Result<Domain, DomainError>>,
    ) -> Self {
        let domain_of = |name: &str| {
            let kind = profile?.parameters.get(name)?;
            domains.get(kind.as_str())?.clone().ok()
        };

        let address = node.text("address");
        Self {
            address,
            parameters: node
                .get("parameters")
                .map(|all| all.members().map(|(name, _)| name).collect())
                .unwrap_or_default(),
            pattern: address.map(|address| Pattern::parse(address, domain_of)),
            messages: node
                .get("messages")
                .iter()
                .flat_map(Node::members)
                .filter_map(|(name, message)| Some((name, message.resolved().ok()?)))
                .collect(),
        }
    }
}

/// The last part of a reference such as `#/channels/ask`.
fn named(value: &Value) -> Option<&str> {
    let (_, name) = crate::documents::reference(value)?.rsplit_once('/')?;
    Some(name)
}

impl<'a> Operation<'a> {
    /// The channel of the standard reply.
    pub(crate) fn reply_channel(&self) -> Option<&'a str> {
        named(self.node.get("reply")?.value.get("channel")?)
    }

    /// The standard NATS binding, which may name a queue group.
    pub(crate) fn nats_binding(&self) -> Option<Node<'a>> {
        self.node.get("bindings")?.get("nats")
    }

    fn new(node: Node<'a>, channels: &BTreeMap<&'a str, Channel<'a>>) -> Option<Self> {
        let channel = named(node.value.get("channel")?)?;
        let all = &channels.get(channel)?.messages;
        let messages = match node.value.get("messages").and_then(|some| some.as_array()) {
            // The OPERATION phase reports messages that are not the channel's.
            Some(_) => node
                .get("messages")
                .iter()
                .flat_map(Node::items)
                .filter_map(|message| {
                    let target = message.resolved().ok()?;
                    let same = |node: &&Node<'a>| node.place() == target.place();
                    all.values().find(same).cloned()
                })
                .collect(),
            None => all.values().cloned().collect(),
        };
        Some(Self { sends: node.text("action") == Some("send"), channel, messages, node })
    }
}

fn domain(kind: &profile::TokenType) -> Result<Domain, DomainError> {
    match kind {
        profile::TokenType::Enum { values } => Domain::values(values.iter().map(String::as_str)),
        profile::TokenType::Token { alphabet, first, min_length, max_length, prefix } => {
            Domain::tokens(&Shape {
                prefix,
                alphabet: match alphabet {
                    profile::Alphabet::Lower => Alphabet::Lower,
                    profile::Alphabet::Ascii => Alphabet::Ascii,
                    profile::Alphabet::Hex => Alphabet::Hex,
                },
                first: match first {
                    profile::First::Letter => First::Letter,
                    profile::First::Any => First::Any,
                },
                length: *min_length..=*max_length,
            })
        }
    }
}
