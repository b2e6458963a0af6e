//! Bounds the expanded size of contracts.
//! References let a small file describe many channels and messages.

use crate::code::READ_SYNTAX;
use crate::documents::{Documents, Node, is_application};
use crate::finding::Findings;
use serde_json::Value;

/// The limit on parts in a bundle.
/// Each channel, operation, subject token, parameter and message is a part.
const MAX_PARTS: usize = 400_000;

/// A member costs one more part for each such length of its JSON pointer.
const POINTER_BYTES_PER_PART: usize = 512;

/// A token type (the values that a subject parameter allows) can be expanded to 256 values, which
/// take as much memory as this many parts.
const PARTS_PER_TOKEN_TYPE: usize = 40;

/// Adds a finding and returns `false` if the contracts are too large to check.
pub(crate) fn check(documents: &Documents, findings: &mut Findings) -> bool {
    let mut parts = 0;
    let applications = documents.0.keys().filter(|path| is_application(path));

    for root in applications.filter_map(|path| documents.node(path, "")) {
        let profile = &root.value["x-nats-contract"];
        parts +=
            PARTS_PER_TOKEN_TYPE * profile["tokenTypes"].as_object().map_or(0, |all| all.len());

        // A stream's configuration is either in the contract, or in a file that it points to.
        let streams = profile["streams"].as_object().into_iter().flatten();
        for (_, stream) in streams {
            let artifact = stream["artifact"]["path"].as_str().zip(stream["pointer"].as_str());
            let external = artifact.and_then(|(path, pointer)| documents.node(path, pointer));
            let config = external.map_or(&stream["config"], |node| node.value);
            parts +=
                config["subjects"].as_array().into_iter().flatten().map(token_count).sum::<usize>();
        }

        for section in ["channels", "operations"].into_iter().filter_map(|key| root.get(key)) {
            for member in section.members().filter_map(|(_, member)| member.resolved().ok()) {
                parts += 1 + token_count(&member.value["address"]) + count(&member, "parameters");
                // An operation that lists no messages has all those of its channel.
                parts += match member.get("channel") {
                    Some(channel) if member.value.get("messages").is_none() => {
                        count(&channel, "messages")
                    }
                    _ => count(&member, "messages"),
                };
                if parts > MAX_PARTS {
                    break;
                }
            }
        }

        if parts > MAX_PARTS {
            let reason = format!(
                "With references followed, the contracts have more than {MAX_PARTS} channels, operations, subject \
                 tokens and messages; split the bundle, or list each operation's `messages`."
            );
            findings.add(READ_SYNTAX, (root.file, ""), reason);
            return false;
        }
    }
    true
}

/// The number of dot-separated tokens in a NATS subject.
fn token_count(subject: &Value) -> usize {
    subject.as_str().map_or(0, |text| text.split('.').count())
}

/// The parts in the map or list at `key`: one for each member or item.
/// One with a long JSON pointer counts for more, since each copy holds that pointer.
fn count(node: &Node<'_>, key: &str) -> usize {
    let Some(holder) = node.get(key) else {
        return 0;
    };

    let mut count = 0;
    for entry in
        holder.members().map(|(_, member)| member).chain(holder.items()).take(MAX_PARTS + 1)
    {
        let pointer_bytes =
            entry.resolved().map_or(0, |target| target.pointer.len().max(entry.pointer.len()));
        count += 1 + pointer_bytes / POINTER_BYTES_PER_PART;
    }
    count
}
