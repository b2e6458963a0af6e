//! Finds the parts of an AsyncAPI document that belong to other protocols, such as WebSocket.
//!
//! Invariant: a channel is ignored only if each of its servers has a protocol that is known not to
//! be NATS, and the profile (the `x-nats-contract` extension) lists neither the channel nor any of
//! its operations.

use crate::documents::{Node, reference};
use serde_json::Value;
use std::collections::{BTreeSet, HashMap, HashSet};

/// A server with any other protocol, such as `tls`, may be a NATS server.
const OTHER_PROTOCOLS: &str = "\
    amqp amqp1 amqps anypointmq googlepubsub http https ibmmq jms kafka kafka-secure mercure mqtt \
    mqtt5 mqtts pulsar redis ros2 secure-mqtt sns solace sqs stomp stomps websocket websockets ws wss";

/// The parts of one application's document that `bundle init` and `bundle check` leave alone.
#[derive(Debug, Default)]
pub(crate) struct Ignored<'a> {
    file: &'a str,
    /// The JSON pointers of those channels, their operations, and the components that they use.
    pointers: BTreeSet<String>,
    /// The number of ignored channels.
    pub(crate) channels: usize,
}

impl<'a> Ignored<'a> {
    pub(crate) fn of(root: &Node<'a>) -> Self {
        let profile = &root.value["x-nats-contract"];
        let is_listed = |section: &str, name: &str| profile[section].get(name).is_some();

        // The operations of each channel.
        let mut operations: HashMap<_, Vec<_>> = HashMap::new();
        for (name, operation) in root.get("operations").iter().flat_map(Node::members) {
            if let Some(channel) =
                operation.resolved().ok().and_then(|operation| operation.get("channel"))
            {
                operations.entry(location(&channel)).or_default().push((name, operation));
            }
        }

        // The ignored channels and their operations.
        let mut parts = Vec::new();
        let mut channels = 0;
        for (name, channel, target) in channels_without_nats(root) {
            let operations = operations.remove(&location(&target)).unwrap_or_default();
            let is_used = operations.iter().any(|(name, _)| is_listed("operations", name));
            if !is_used && !is_listed("channels", name) {
                channels += 1;
                parts.push(channel);
                parts.extend(operations.into_iter().map(|(_, operation)| operation));
            }
        }

        let mut pointers = components(root, parts.clone());
        pointers.extend(parts.into_iter().map(|part| part.pointer));
        // A schema that the profile itself points to is checked after all.
        for pointer in strings_in(profile).filter_map(|text| text.strip_prefix('#')) {
            pointers.remove(pointer);
        }
        Self { file: root.file, pointers, channels }
    }

    /// Whether a check skips this channel, operation or component. It still follows a reference to
    /// it from any other part.
    pub(crate) fn contains(&self, node: &Node<'_>) -> bool {
        node.file == self.file && self.pointers.contains(&node.pointer)
    }

    /// The members of the map at `key` that are not ignored, without following their references.
    pub(crate) fn other_members<'n>(&self, node: &Node<'n>, key: &str) -> Vec<(&'n str, Node<'n>)> {
        let map = node.get(key);
        map.iter().flat_map(Node::members).filter(|(_, member)| !self.contains(member)).collect()
    }
}

/// The name of each channel that has only servers of other protocols, with its entry in `channels`
/// and the object that this entry refers to.
fn channels_without_nats<'a>(root: &Node<'a>) -> Vec<(&'a str, Node<'a>, Node<'a>)> {
    let servers = root.get("servers");
    let all_servers = servers.iter().flat_map(Node::members).map(|(_, server)| server);
    // A channel that lists no servers is available on all of them.
    let default = have_other_protocols(all_servers).unwrap_or(false);

    // Several entries may refer to one channel object, so its result is cached by location.
    let mut known = HashMap::new();
    let mut found = Vec::new();
    for (name, channel) in root.get("channels").iter().flat_map(Node::members) {
        let Ok(target) = channel.resolved() else {
            continue;
        };

        let lacks_nats = known.entry(location(&target)).or_insert_with(|| {
            let listed = target.get("servers");
            have_other_protocols(listed.iter().flat_map(Node::items)).unwrap_or(default)
        });
        if *lacks_nats {
            found.push((name, channel, target));
        }
    }
    found
}

/// Whether none of these is a NATS server; `None` if there are no servers.
fn have_other_protocols<'a>(servers: impl Iterator<Item = Node<'a>>) -> Option<bool> {
    let is_other = |server: Node<'_>| {
        let protocol = server.resolved().ok().and_then(|server| server.text("protocol"));
        let protocol = protocol.unwrap_or_default();
        OTHER_PROTOCOLS.split(' ').any(|other| other.eq_ignore_ascii_case(protocol))
    };
    servers.map(is_other).reduce(|all, next| all && next)
}

/// The pointers of the document's components that these parts refer to, directly or indirectly.
fn components<'a>(root: &Node<'a>, mut unvisited: Vec<Node<'a>>) -> BTreeSet<String> {
    let mut targets = HashSet::new();
    while let Some(node) = unvisited.pop() {
        if let Some(reference) = reference(node.value) {
            unvisited
                .extend(node.target(reference).ok().filter(|node| targets.insert(location(node))));
        } else {
            let children = node.members().map(|(_, member)| member).chain(node.items());
            unvisited
                .extend(children.filter(|node| node.value.is_object() || node.value.is_array()));
        }
    }

    // A whole component has a pointer of the form `/components/KIND/NAME`.
    let is_component =
        |pointer: &String| pointer.starts_with("/components/") && pointer.matches('/').count() == 3;
    let local = targets.into_iter().filter(|(file, _)| *file == root.file);
    local.map(|(_, pointer)| pointer).filter(is_component).collect()
}

/// Every string in a value. In a profile, these include the pointers to its schemas.
fn strings_in(value: &Value) -> impl Iterator<Item = &str> {
    let mut unvisited = vec![value];
    let values = std::iter::from_fn(move || {
        let value = unvisited.pop()?;
        unvisited.extend(value.as_object().into_iter().flat_map(|members| members.values()));
        unvisited.extend(value.as_array().into_iter().flatten());
        Some(value)
    });
    values.filter_map(Value::as_str)
}

fn location<'a>(node: &Node<'a>) -> (&'a str, String) {
    (node.file, node.pointer.clone())
}
