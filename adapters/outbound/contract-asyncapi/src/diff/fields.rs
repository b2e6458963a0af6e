//! Says for each field of the profile (the `x-nats-contract` extension) whether a caller or a peer
//! relies on it. A *caller* is code that uses the contract's operations and interactions, and a
//! *peer* is another application that exchanges messages with it. `bundle diff` reports a change to
//! such a field as breaking. Each constant below describes the profile's object of that name.
//!
//! Invariant: the fields are exactly those of `schemas/contract.schema.json`.

use Field::{Breaking, Compatible, Each, Ignored, Indirect, Named, Object, Reference};

/// How `bundle diff` treats a field.
pub(super) enum Field {
    /// A caller or a peer relies on this value.
    Breaking,
    /// A change is listed, but concerns only the application and its operators.
    Compatible,
    /// A change is not listed.
    Ignored,
    /// The name of something that a caller or a peer relies on.
    Reference(Target),
    /// An object with these fields. Adding or removing it is breaking.
    Object(&'static [(&'static str, Field)]),
    /// A map or a list. Adding or removing a member is breaking.
    Each(&'static Field),
    /// A map of things that the contract offers, with the word for one of them in reports. Adding
    /// one is compatible.
    Named(&'static str, &'static Field),
    /// A map or a list whose members are compared only through their effect on other parts.
    Indirect(
        #[cfg_attr(not(test), expect(dead_code, reason = "a test holds it against the schema"))]
        &'static Field,
    ),
}

/// The kinds of things that a field can name.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Schema,
    TokenType,
    Import,
    Adapter,
}

const SCHEMA: Field = Reference(Target::Schema);
const USED_ADAPTER: Field = Reference(Target::Adapter);

pub(super) const PROFILE: Field = Object(&[
    ("version", Breaking),
    ("deployment", Object(&[("binding", Breaking), ("minimumServerVersion", Compatible)])),
    ("imports", Indirect(&IMPORT)),
    ("links", Indirect(&Object(&[("send", LINK_END), ("receive", LINK_END)]))),
    ("tokenTypes", Indirect(&TOKEN_TYPE)),
    ("channels", Indirect(&CHANNEL)),
    ("operations", Indirect(&OPERATION)),
    ("streams", Indirect(&STREAM)),
    ("consumers", Indirect(&CONSUMER)),
    ("adapters", Indirect(&ADAPTER)),
    ("interactions", Named("interaction", &INTERACTION)),
    ("pipelines", Named("pipeline", &PIPELINE)),
    ("workflows", Named("workflow", &WORKFLOW)),
]);

/// The imported contract is compared by itself.
const IMPORT: Field =
    Object(&[("contract", Breaking), ("version", Ignored), ("path", Ignored), ("sha256", Ignored)]);

/// A link only asks for a check. The operations at its ends are compared by themselves.
const LINK_END: Field = Object(&[("contract", Ignored), ("operation", Ignored)]);

/// A token type is compared as the set of values that it allows.
const TOKEN_TYPE: Field = Object(&[
    ("kind", Breaking),
    ("values", Breaking),
    ("alphabet", Breaking),
    ("first", Breaking),
    ("minLength", Breaking),
    ("maxLength", Breaking),
    ("prefix", Breaking),
]);

pub(super) const CHANNEL: Field = Object(&[
    // The token types are compared as the channel's subjects.
    ("parameters", Indirect(&Breaking)),
    ("filters", Named("filter", &Breaking)),
    ("publisherIdentity", Object(&[("kind", Breaking), ("peerParameter", Breaking)])),
]);

pub(super) const OPERATION: Field = Object(&[
    ("publish", Object(&[("api", Breaking), ("confirmation", Breaking), ("stream", Compatible)])),
    ("subscribe", Object(&[("api", Breaking), ("consumer", Compatible)])),
    (
        "requestReply",
        Object(&[("routing", Breaking), ("completion", Breaking), ("timeoutMs", Breaking)]),
    ),
]);

/// A stream or a consumer is compared as its settings, whichever file has them.
const STREAM: Field = Object(&[
    ("authority", Compatible),
    ("config", Compatible),
    ("artifact", Object(&[("path", Ignored), ("sha256", Ignored)])),
    ("pointer", Ignored),
]);

const CONSUMER: Field = Object(&[
    ("authority", Compatible),
    ("stream", Compatible),
    ("config", Compatible),
    ("artifact", Object(&[("path", Ignored), ("sha256", Ignored)])),
    ("pointer", Ignored),
]);

pub(super) const ADAPTER: Field = Object(&[
    ("kind", Breaking),
    ("version", Breaking),
    ("inputSchema", SCHEMA),
    ("outputSchema", SCHEMA),
    ("description", Ignored),
]);

const INTERACTION: Field = Object(&[
    ("requestOperation", Breaking),
    ("receiverOperation", IMPORTED_OPERATION),
    ("resultOperation", Breaking),
    ("senderOperation", IMPORTED_OPERATION),
    ("inputs", Each(&INPUT)),
    ("bindings", Object(&[("subject", Each(&SOURCE)), ("payload", Each(&SOURCE))])),
    ("audience", AUDIENCE),
    ("dispatch", DISPATCH),
    ("delivery", DELIVERY),
    ("correlation", CORRELATION),
    ("completion", COMPLETION),
    ("aggregation", USED_ADAPTER),
]);

const IMPORTED_OPERATION: Field =
    Object(&[("contract", Reference(Target::Import)), ("operation", Breaking)]);

const INPUT: Field = Object(&[
    ("source", Breaking),
    ("tokenType", Reference(Target::TokenType)),
    ("schema", SCHEMA),
]);

const SOURCE: Field = Object(&[
    ("input", Breaking),
    ("context", Breaking),
    ("branch", Breaking),
    ("literal", Breaking),
]);

const AUDIENCE: Field = Object(&[
    ("kind", Breaking),
    ("input", Breaking),
    ("scopeInput", Breaking),
    ("resolver", USED_ADAPTER),
    ("authorization", USED_ADAPTER),
    ("membership", Breaking),
    ("includeSender", Breaking),
    ("offline", Breaking),
    ("lateJoiners", Breaking),
    ("onRevocation", Breaking),
]);

const DISPATCH: Field = Object(&[
    ("mode", Breaking),
    ("branchKey", Breaking),
    ("targetParameter", Breaking),
    ("branchesInput", Breaking),
    ("selector", USED_ADAPTER),
]);

const DELIVERY: Field = Object(&[
    ("mode", Breaking),
    ("state", Breaking),
    ("restart", Breaking),
    ("maxAttempts", Breaking),
    ("retryBackoffMs", Breaking),
    ("recoveryGraceMs", Breaking),
    ("settlementGraceMs", Breaking),
    ("adapter", USED_ADAPTER),
    ("stateStore", USED_ADAPTER),
    ("ownership", OWNERSHIP),
]);

const OWNERSHIP: Field = Object(&[
    ("adapter", USED_ADAPTER),
    ("leaseMs", Breaking),
    // The executor renews the lease, not the peer.
    ("renewEveryMs", Compatible),
    ("onLoss", Breaking),
]);

const CORRELATION: Field = Object(&[
    ("operation", Breaking),
    ("branch", Breaking),
    ("attempt", Breaking),
    ("peer", Breaking),
    ("fence", Breaking),
    ("verifier", USED_ADAPTER),
]);

const COMPLETION: Field = Object(&[
    ("mode", Breaking),
    ("unit", Breaking),
    ("success", Object(&[("field", Breaking), ("equals", Breaking)])),
    ("quorum", QUORUM),
    ("deadlineMs", Breaking),
    ("onTimeout", Breaking),
    ("onImpossible", Breaking),
    ("lateResults", Breaking),
    ("remaining", Breaking),
    ("waitFor", Breaking),
    ("cancelOperation", Breaking),
    ("cancelResultOperation", Breaking),
    ("cancelTimeoutMs", Breaking),
]);

const QUORUM: Field = Object(&[
    ("count", Breaking),
    ("fraction", Object(&[("numerator", Breaking), ("denominator", Breaking)])),
]);

const PIPELINE: Field = Object(&[("onFailure", Breaking), ("steps", Each(&STEP))]);

const STEP: Field = Object(&[
    ("interaction", Breaking),
    ("operation", Breaking),
    ("inputAdapter", USED_ADAPTER),
    ("bindings", Object(&[("subject", Each(&STAGE_SOURCE)), ("payload", Each(&STAGE_SOURCE))])),
]);

const STAGE_SOURCE: Field =
    Object(&[("stageInput", Breaking), ("context", Breaking), ("literal", Breaking)]);

const WORKFLOW: Field = Object(&[
    // Any edit changes the digest, even one of a comment. Callers rely on the two schemas.
    ("artifact", Object(&[("path", Ignored), ("sha256", Compatible)])),
    ("adapter", USED_ADAPTER),
    ("inputSchema", SCHEMA),
    ("outputSchema", SCHEMA),
]);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::BTreeSet;

    /// Collects the paths of a field's descendants. `*` stands for any key or position.
    fn classified(field: &Field, path: &str, paths: &mut BTreeSet<String>) {
        match field {
            Object(members) => {
                for (key, member) in *members {
                    let path = format!("{path}/{key}");
                    classified(member, &path, paths);
                    paths.insert(path);
                }
            }
            Each(member) | Named(_, member) | Indirect(member) => {
                classified(member, &format!("{path}/*"), paths);
            }
            Breaking | Compatible | Ignored | Reference(_) => {}
        }
    }

    /// Collects the paths of the properties that a part of a JSON Schema declares.
    fn declared(root: &Value, schema: &Value, path: &str, paths: &mut BTreeSet<String>) {
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            match (keyword.as_str(), value) {
                ("$ref", Value::String(pointer)) => {
                    declared(root, root.pointer(&pointer[1..]).unwrap(), path, paths);
                }
                ("properties", Value::Object(properties)) => {
                    for (key, property) in properties {
                        let path = format!("{path}/{key}");
                        declared(root, property, &path, paths);
                        paths.insert(path);
                    }
                }
                ("additionalProperties" | "items", _) => {
                    declared(root, value, &format!("{path}/*"), paths);
                }
                ("then" | "else", _) => declared(root, value, path, paths),
                ("allOf" | "anyOf" | "oneOf", Value::Array(parts)) => {
                    parts.iter().for_each(|part| declared(root, part, path, paths));
                }
                _ => {}
            }
        }
    }

    #[test]
    fn classifies_every_field_of_the_profile() {
        let schema: Value = serde_json::from_str(crate::validate::CONTRACT_SCHEMA).unwrap();
        let mut in_schema = BTreeSet::new();
        declared(&schema, &schema, "", &mut in_schema);

        let mut in_table = BTreeSet::new();
        classified(&PROFILE, "", &mut in_table);

        let differences = Vec::from_iter(in_schema.symmetric_difference(&in_table));
        assert!(differences.is_empty(), "only in the schema or in this file: {differences:#?}");
    }
}
